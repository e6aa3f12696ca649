// SPDX-License-Identifier: Apache-2.0
//! A user's rights in one namespace, and their precedence.
//!
//! Owns: the answer for each kind of resource. Must not know: how rights are stored or changed.
//!
//! 1. A superuser may do anything. An administrator may do anything to the node and to the namespace itself.
//! 2. A rule that denies wins over everything else, and also covers the broker's copies (`sources.rs`, [`Original`]).
//! 3. A denial by default does the same, unless a rule allows a narrower name or the name is [`Resource::Attached`].
//!    For reading, the whole name of a copy counts as such a narrower name.
//! 4. A rule that allows, a matching expression of the user's grant, a role or a scope of the login allows.
//! 5. Everything else is denied.
//!
//! Sources: Kafka's `StandardAuthorizer` for rules, RabbitMQ's access control guide for expressions, RocketMQ's ACL 2.0
//! for denials by default.

use super::entitlements::{self, Entitlements, Permission};
use super::entries::Grant;
use super::key_filter::{self, Variables, Wanted};
use super::pattern::{Pattern, PatternError};
use super::roles::Role;
use super::rule::{Action, AuthDecision, Kind, Names, Rule};
use super::rule_set::{ALLOWED_BY_NAME, RuleSet, Strength};
use super::sources::{Copies, NoSources};
use crate::api::topic_settings::ANY_SOURCE;
use borsh::{BorshDeserialize, BorshSerialize};
use core::fmt;
use core::net::IpAddr;
use core::ops::ControlFlow;
use model::NamespaceId;
use std::borrow::Cow;
use std::sync::Arc;

/// The object of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A topic with all its records. A user who is limited to some keys may neither read nor write the whole topic.
    Topic {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// An exchange, regardless of the key expressions in the user's grant. The default topic has the empty name.
    Route {
        namespace: NamespaceId,
        name: &'a str,
    },
    Queue {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// A queue that a publisher addresses through the default topic.
    QueueByKey {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// One routing key of a topic. The answer includes the rights on the topic itself.
    Key {
        namespace: NamespaceId,
        topic: &'a str,
        key: &'a [u8],
    },
    /// All keys that match a binding's filter.
    EveryKey {
        namespace: NamespaceId,
        topic: &'a str,
        filter: &'a [u8],
    },
    /// At least one key that matches a filter. The caller must still ask about each record's [`Resource::Key`].
    SomeKey {
        namespace: NamespaceId,
        topic: &'a str,
        filter: &'a [u8],
    },
    /// Like [`Resource::SomeKey`], where a head shows the topic's records as keys of `parent`, with the topic's name as
    /// their first word. A rule on `parent` that spells this word out also grants the records. A denial still wins.
    SomeKeyUnder {
        namespace: NamespaceId,
        topic: &'a str,
        filter: &'a [u8],
        parent: &'a str,
        parent_filter: &'a [u8],
    },
    /// A routing key under which a head shows a record that was published to another topic. The caller has asked about
    /// that other topic, so the alias needs no grant, but a denial or a key expression wins.
    Alias {
        namespace: NamespaceId,
        topic: &'a str,
        key: &'a [u8],
    },
    /// A topic that the broker keeps for a group or for another topic. The caller has asked about that owner, so the
    /// name needs no grant, but a denial of the name wins. A denial by default only withholds that grant. Under
    /// [`Original::Labelled`] the caller must still ask about each record's [`Resource::Copy`].
    Attached {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// At least one record of a name of [`Original::Labelled`]. The caller must still ask about each record's
    /// [`Resource::Copy`].
    SomeCopy {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// One record of `original` under another name. Either name must be granted, and neither may be denied.
    Copy {
        namespace: NamespaceId,
        name: &'a str,
        original: &'a str,
    },
    /// At least one topic of the caller's namespace.
    SomeTopic,
    Group {
        namespace: NamespaceId,
        name: &'a str,
    },
    Transaction {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// The caller's namespace, with its rules and settings.
    Namespace,
    /// Everything that all namespaces share, such as users. No rule reaches the node.
    Node,
}

/// The source of the records that a head copies to or from another name without asking. A wildcard grant matches that
/// name too, so the limits on the source must follow the copy.
///
/// This is only for names that a protocol reserves, such as `%DLQ%group`. Every other copy has stored sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Original<'a> {
    Topic(&'a str),
    /// A queue holds records of any topic and key, and its head asks about each delivery.
    Unfiltered,
    /// A topic holds records of any topic, and each record names that topic in a way that only its head can read.
    Labelled,
    /// The records show or describe the traffic of any topic. Writing such a record reaches no other topic.
    Traced,
}

/// The denials that count as limits.
#[derive(Clone, Copy)]
enum Denials {
    All,
    /// Leaves the denials by default out.
    Firm,
}

impl Denials {
    fn include(self, verdict: AuthDecision) -> bool {
        matches!((self, verdict), (_, AuthDecision::Deny) | (Denials::All, AuthDecision::DenyByDefault))
    }
}

/// A user with limits cannot use a copy of a copy at a greater depth.
const COPY_DEPTH_MAX: usize = 8;
/// Nor can that user read a copy with more direct and indirect sources. This bounds the work of one decision.
const COPY_SOURCES_MAX: usize = 1_024;

/// A search for a limit among the direct and indirect sources of one copy.
struct SourceSearch {
    action: Action,
    denials: Denials,
    sources_left: usize,
}

/// The reason why a [`SourceSearch`] has ended early.
enum SourceFound {
    Limited,
    /// The copy may hold records of any topic.
    Unknown,
}

/// Returns the source of a topic or queue that holds copies, and `None` for every other name.
pub type OriginalOf = fn(&str) -> Option<Original<'_>>;

impl<'a> Resource<'a> {
    /// The name of the topic or queue, unless the caller asks about single copies.
    fn topic(self) -> Option<&'a str> {
        use Resource::{EveryKey, Key, Queue, QueueByKey, Route, SomeKey, SomeKeyUnder, Topic};
        match self {
            Topic { name, .. } | Route { name, .. } | Queue { name, .. } | QueueByKey { name, .. } => Some(name),
            Key { topic, .. } | EveryKey { topic, .. } | SomeKey { topic, .. } | SomeKeyUnder { topic, .. } => {
                Some(topic)
            }
            _ => None,
        }
    }

    /// True if the action could change one of the broker's own topics. A record can reach a topic through any route.
    pub(super) fn touches_own_topic(self, action: Action) -> bool {
        let is_own = |name| crate::api::system::owns(crate::api::system::NAMESPACE, name);
        match (action, self) {
            (Action::Read | Action::Browse | Action::Describe | Action::DescribeSettings, _) => false,
            (_, Resource::Queue { name, .. }) => is_own(name),
            (Action::Write, _) => true,
            (_, Resource::Attached { name, .. }) => is_own(name),
            _ => self.topic().is_some_and(is_own),
        }
    }

    pub(super) fn namespace(self) -> Option<NamespaceId> {
        match self {
            Resource::Topic { namespace, .. }
            | Resource::Route { namespace, .. }
            | Resource::Queue { namespace, .. }
            | Resource::QueueByKey { namespace, .. }
            | Resource::Key { namespace, .. }
            | Resource::EveryKey { namespace, .. }
            | Resource::SomeKey { namespace, .. }
            | Resource::SomeKeyUnder { namespace, .. }
            | Resource::Alias { namespace, .. }
            | Resource::Attached { namespace, .. }
            | Resource::SomeCopy { namespace, .. }
            | Resource::Copy { namespace, .. }
            | Resource::Group { namespace, .. }
            | Resource::Transaction { namespace, .. } => Some(namespace),
            Resource::SomeTopic | Resource::Namespace | Resource::Node => None,
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Resource::Topic { name, .. }
            | Resource::Attached { name, .. }
            | Resource::SomeCopy { name, .. }
            | Resource::SomeKeyUnder { topic: name, .. } => write!(out, "topic {name}"),
            Resource::Copy { name, original, .. } => write!(out, "a message of topic {original} in topic {name}"),
            Resource::Route { name: "", .. } => write!(out, "the default exchange"),
            Resource::Route { name, .. } => write!(out, "exchange {name}"),
            Resource::Queue { name, .. } | Resource::QueueByKey { name, .. } => write!(out, "queue {name}"),
            Resource::Key { topic, key, .. }
            | Resource::Alias { topic, key, .. }
            | Resource::EveryKey { topic, filter: key, .. }
            | Resource::SomeKey { topic, filter: key, .. } => {
                write!(out, "exchange {topic}, key {}", String::from_utf8_lossy(key))
            }
            Resource::SomeTopic => write!(out, "any topic"),
            Resource::Group { name, .. } => write!(out, "group {name}"),
            Resource::Transaction { name, .. } => write!(out, "transactional id {name}"),
            Resource::Namespace => write!(out, "the vhost"),
            Resource::Node => write!(out, "the node"),
        }
    }
}

/// A user and its rights in the namespace of its connection.
#[derive(Clone, Debug, Default, Eq)]
pub struct User {
    pub name: Arc<str>,
    pub(super) is_administrator: bool,
    pub(super) is_superuser: bool,
    /// See [`super::Principal::unchecked`].
    pub(super) is_unchecked: bool,
    /// See [`super::Principal::declaring`].
    pub(super) no_sources: Option<NoSources>,
    pub(super) expressions: Arc<Expressions>,
    /// The user's own rules and the rules for everyone.
    pub(super) rules: Vec<Arc<RuleSet>>,
    pub(super) originals: Arc<[OriginalOf]>,
    pub(super) copies: Copies,
    pub(super) client: Client,
}

/// Equal users get the same verdicts, so their clients can share cached answers. Only rules look at the client.
impl PartialEq for User {
    fn eq(&self, other: &User) -> bool {
        let User {
            name,
            is_administrator,
            is_superuser,
            is_unchecked,
            no_sources,
            expressions,
            rules,
            originals: _,
            copies,
            client,
        } = self;
        (name, *is_administrator, *is_superuser) == (&other.name, other.is_administrator, other.is_superuser)
            && (expressions, rules) == (&other.expressions, &other.rules)
            && (*is_unchecked, *no_sources) == (other.is_unchecked, other.no_sources)
            && copies.ptr_eq(&other.copies)
            && client.is_observer == other.client.is_observer
            && (rules.is_empty() || *client == other.client)
    }
}

/// The properties of a connection, which outlast a change of rights.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Client {
    pub address: Option<IpAddr>,
    pub id: Option<Arc<str>>,
    /// The connection may stay in the namespace without any right.
    pub is_visitor: bool,
    /// A certificate vouches for the name, so the user needs no account.
    pub needs_no_account: bool,
    /// The connection may describe every name that no rule denies.
    pub is_observer: bool,
    /// The name serves only the log. The client's objects count against no user.
    pub owns_nothing: bool,
    /// The names of the protocol and of the vhost.
    pub labels: Option<(Cow<'static, str>, Arc<str>)>,
    /// [`super::Caller`] encodes this field apart, so that the other fields keep the encoding of link version 9.
    #[borsh(skip)]
    pub entitlements: Option<Entitlements>,
}

/// A compiled [`Grant`], together with the role and the scopes that a login adds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expressions {
    change: Pattern,
    write: Pattern,
    read: Pattern,
    /// The name under which the expressions match the default topic.
    pub nameless_topic: Arc<str>,
    keys: Vec<KeyExpressions>,
    pub role: Option<Role>,
    pub scopes: Vec<Scope>,
}

/// An [`entitlements::Entitlement::Scope`] that matches the user's namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scope {
    pub permission: Permission,
    pub name: Pattern,
    pub key: Pattern,
}

/// Key expressions only restrict. A topic without key expressions permits every key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyExpressions {
    topic: Arc<str>,
    write: Pattern,
    read: Pattern,
}

impl Expressions {
    /// # Errors
    /// The grant contains an invalid regular expression.
    pub fn compile(user: &str, grant: &Grant) -> Result<Expressions, PatternError> {
        let mut compiled = Expressions { role: grant.role, ..Expressions::default() };
        if let Some(names) = &grant.names {
            compiled.change = Pattern::expression(&names.change)?;
            compiled.write = Pattern::expression(&names.write)?;
            compiled.read = Pattern::expression(&names.read)?;
            compiled.nameless_topic = names.nameless_topic.clone();
        }
        let expand =
            |text: &str| Pattern::expression(&text.replace("{username}", &regex::escape(entitlements::username(user))));
        for key in &grant.keys {
            let write = expand(&key.write)?;
            let read = expand(&key.read)?;
            compiled.keys.push(KeyExpressions { topic: key.topic.clone(), write, read });
        }
        Ok(compiled)
    }

    pub fn everything() -> Expressions {
        Expressions { change: Pattern::Any, write: Pattern::Any, read: Pattern::Any, ..Expressions::default() }
    }

    pub fn reading() -> Expressions {
        Expressions { change: Pattern::None, write: Pattern::None, ..Expressions::everything() }
    }

    pub fn add_scope(&mut self, scope: Scope) {
        self.scopes.push(scope);
    }

    /// True if an expression that governs `action` passes `test`.
    fn any(&self, action: Action, test: impl Fn(&Pattern) -> bool) -> bool {
        self.any_stored(action, &test) || self.scopes_for(action).any(|scope| test(&scope.name))
    }

    #[inline]
    fn any_stored(&self, action: Action, test: &impl Fn(&Pattern) -> bool) -> bool {
        (Permission::Write.covers(action) && test(&self.write))
            || (Permission::Read.covers(action) && test(&self.read))
            || (Permission::Configure.covers(action) && test(&self.change))
            || (self.role.is_some_and(|role| role.allows(action)) && test(&Pattern::Any))
    }

    fn scopes_for(&self, action: Action) -> impl Iterator<Item = &Scope> {
        self.scopes.iter().filter(move |scope| scope.permission.covers(action))
    }

    fn allow(&self, name: &str, action: Action) -> bool {
        self.any(action, |pattern| pattern.matches(name.as_bytes()))
    }

    /// False if every topic permits every key.
    #[inline]
    fn may_limit_keys(&self) -> bool {
        !self.keys.is_empty() || self.scopes.iter().any(|scope| !is_any(&scope.key))
    }

    fn permits_key(&self, topic: &str, action: Action, key: &[u8]) -> bool {
        !self.may_limit_keys() || self.permits(topic, action, |pattern| pattern.matches(key))
    }

    fn permits_all_keys(&self, topic: &str, action: Action) -> bool {
        !self.may_limit_keys() || self.permits(topic, action, is_any)
    }

    /// The grant's key expression must pass `test`. Where only scopes allow the topic, so must the key of one of them.
    fn permits(&self, topic: &str, action: Action, test: impl Fn(&Pattern) -> bool) -> bool {
        if !action.reads() && action != Action::Write {
            return true;
        }
        let stored = self.keys.iter().find(|keys| *keys.topic == *topic);
        let names_topic = |pattern: &Pattern| pattern.matches(topic.as_bytes());
        let mut scopes = self.scopes_for(action).filter(|scope| names_topic(&scope.name)).peekable();
        stored.is_none_or(|keys| test(if action.reads() { &keys.read } else { &keys.write }))
            && (scopes.peek().is_none()
                || scopes.any(|scope| test(&scope.key))
                || self.any_stored(action, &names_topic))
    }
}

fn is_any(pattern: &Pattern) -> bool {
    matches!(pattern, Pattern::Any)
}

impl User {
    /// True for an external user, and for a user who entered through [`super::Access::certified`].
    pub fn needs_no_account(&self) -> bool {
        self.client.needs_no_account || entitlements::is_external(&self.name)
    }

    /// The caller has already checked the namespace.
    pub(super) fn may(&self, resource: Resource<'_>, action: Action) -> bool {
        if self.is_superuser || (self.is_unchecked && !matches!(resource, Resource::Alias { .. })) {
            return true;
        }
        let may_have_limits = !self.rules.is_empty() || self.expressions.may_limit_keys();
        if may_have_limits && resource.topic().is_some_and(|name| self.is_closed_copy(name, action)) {
            return false;
        }
        match resource {
            Resource::Topic { name: "", .. } | Resource::Route { name: "", .. } => self.may_use_default_topic(action),
            Resource::Topic { name, .. } => self.may_use_topic(name, action),
            Resource::Route { name, .. } => self.may_use_route(name, action),
            Resource::Queue { name, .. } => self.may_use(Kind::Topic, name, action),
            Resource::QueueByKey { name, .. } => {
                self.unless_ruled(Kind::Topic, name, action, &self.expressions.nameless_topic)
            }
            Resource::Key { topic, key, .. } => self.may_use_keys(topic, Wanted::Key(key), action),
            Resource::EveryKey { topic, filter, .. } => self.may_use_keys(topic, Wanted::Every(filter), action),
            Resource::SomeKey { topic, filter, .. } => self.may_use_keys(topic, Wanted::Some(filter), action),
            Resource::SomeKeyUnder { topic, filter, parent, parent_filter, .. } => {
                let is_granted = self.may_use_keys(topic, Wanted::Some(filter), action)
                    || (self.has_rule_for_first_word(parent, parent_filter, action)
                        && !self.withholds(topic, filter, action));
                is_granted && !self.withholds(parent, parent_filter, action)
            }
            Resource::Alias { topic, key, .. } => {
                self.strongest(Kind::Topic, topic, action).is_none_or(|(_, verdict)| verdict != AuthDecision::Deny)
                    && !self.has_key_rule(AuthDecision::Deny, topic, Wanted::Key(key), action)
                    && self.expressions.permits_key(topic, action, key)
            }
            Resource::Attached { name, .. } if action == Action::Create => self.may_create_by_use(name),
            Resource::Attached { name, .. } => self.may_filter(name, action),
            Resource::SomeCopy { name, .. } => self.may_filter(name, action) && self.may_use_topic(name, action),
            Resource::Copy { name, original, .. } => {
                self.may_filter(name, action)
                    && !self.is_limited_on(original, action, self.denials_behind(name, action))
                    && !self.is_closed_copy(original, action)
                    && (self.may_use_topic(original, action) || self.may_use_topic(name, action))
            }
            Resource::SomeTopic => self.may_use_some_topic(action),
            Resource::Group { name, .. } => self.may_use(Kind::Group, name, action),
            Resource::Transaction { name, .. } => self.may_use(Kind::Transaction, name, action),
            Resource::Namespace => self.is_administrator || self.has_namespace_rule(action),
            Resource::Node => self.is_administrator,
        }
    }

    /// True if the user's denials alone refuse the action, so that no further permission would help.
    pub(super) fn is_denied_by_rule(&self, resource: Resource<'_>, action: Action) -> bool {
        match resource {
            Resource::Namespace | Resource::Node => false,
            _ => !User { expressions: Arc::new(Expressions::everything()), ..self.clone() }.may(resource, action),
        }
    }

    /// True if the user may configure, write and read every name and key of its namespace.
    pub(super) fn has_every_right(&self) -> bool {
        let has_denial = self.rules.iter().flat_map(|set| set.iter()).any(|rule| rule.verdict != AuthDecision::Allow);
        let is_granted = [Action::Create, Action::Write, Action::Read]
            .into_iter()
            .all(|action| self.expressions.any(action, is_any))
            && !self.expressions.may_limit_keys();
        self.is_superuser || self.is_unchecked || (is_granted && !has_denial)
    }

    /// See [`super::Principal::may_use_all`].
    pub(super) fn may_use_all(&self, kind: Kind, action: Action) -> bool {
        let rules = || {
            let all = self.rules.iter().flat_map(|set| set.iter());
            all.filter(move |rule| rule.kind == kind && rule.applies(action, self.client.address))
        };
        let is_granted = self.expressions.any(action, is_any)
            || (action == Action::Describe && self.client.is_observer)
            || rules().any(|rule| rule.names == Names::Any);
        self.is_superuser || self.is_unchecked || (is_granted && rules().all(|it| it.verdict == AuthDecision::Allow))
    }

    /// See [`super::Principal::has_limits`].
    pub(super) fn has_limits(&self) -> bool {
        self.expressions.may_limit_keys() || self.rules.iter().any(|set| set.denies_some_topic())
    }

    /// True if a rule allows anything at all.
    pub(super) fn has_allowing_rule(&self) -> bool {
        self.rules.iter().flat_map(|set| set.iter()).any(|rule| rule.verdict == AuthDecision::Allow)
    }

    fn original_of<'a>(&self, name: &'a str) -> Option<Original<'a>> {
        self.originals.iter().find_map(|original_of| original_of(name))
    }

    /// True if the name may hold a record that the user's limits withhold under the record's first name.
    pub(super) fn is_closed_copy(&self, name: &str, action: Action) -> bool {
        matches!(action, Action::Read | Action::Browse | Action::Write)
            && self.has_limited_source(name, self.original_of(name), action)
    }

    fn has_limited_source(&self, name: &str, original: Option<Original<'_>>, action: Action) -> bool {
        if original.is_none() && self.stored_sources(name, action).next().is_none() {
            return false;
        }
        let denials = self.denials_behind(name, action);
        let mut search = SourceSearch { action, denials, sources_left: COPY_SOURCES_MAX };
        match self.search_sources(&mut search, name, original, 0) {
            ControlFlow::Continue(()) => false,
            ControlFlow::Break(SourceFound::Limited) => true,
            ControlFlow::Break(SourceFound::Unknown) => self.is_limited_anywhere(action, denials),
        }
    }

    /// Stored sources limit only readers, because a record that a client writes to such a copy reaches no source.
    fn stored_sources(&self, name: &str, action: Action) -> impl Iterator<Item = &str> {
        let sources = if action.reads() { self.copies.get(name) } else { None };
        sources.into_iter().flatten().map(|(source, _)| &**source)
    }

    fn search_sources(
        &self,
        search: &mut SourceSearch,
        name: &str,
        original: Option<Original<'_>>,
        depth: usize,
    ) -> ControlFlow<SourceFound> {
        let named = match original {
            None => None,
            Some(Original::Topic(topic)) => Some(topic),
            Some(Original::Traced) if search.action == Action::Write => None,
            Some(Original::Unfiltered | Original::Labelled | Original::Traced) => {
                return ControlFlow::Break(SourceFound::Unknown);
            }
        };
        for source in named.into_iter().chain(self.stored_sources(name, search.action)) {
            if source == ANY_SOURCE || depth == COPY_DEPTH_MAX || search.sources_left == 0 {
                return ControlFlow::Break(SourceFound::Unknown);
            }
            if self.is_limited_on(source, search.action, search.denials) {
                return ControlFlow::Break(SourceFound::Limited);
            }
            search.sources_left -= 1;
            self.search_sources(search, source, self.original_of(source), depth + 1)?;
        }
        ControlFlow::Continue(())
    }

    /// The denials of other topics that follow their records to the copy `name`.
    fn denials_behind(&self, name: &str, action: Action) -> Denials {
        let is_named = action.reads() && self.strongest(Kind::Topic, name, action) == Some(ALLOWED_BY_NAME);
        if is_named { Denials::Firm } else { Denials::All }
    }

    /// True if no limit closes the name to a head that asks about each labelled record.
    fn may_filter(&self, name: &str, action: Action) -> bool {
        let is_closed = match self.original_of(name) {
            // Records from stored sources have no label.
            Some(Original::Labelled) => self.has_limited_source(name, None, action),
            _ => self.is_closed_copy(name, action),
        };
        !is_closed && !self.is_limited_on(name, action, Denials::Firm)
    }

    /// A first use creates a topic, so a rule that allows the use outweighs a wider denial by default of the creation.
    fn may_create_by_use(&self, name: &str) -> bool {
        let Some((denied_rank, verdict)) = self.strongest(Kind::Topic, name, Action::Create) else { return true };
        let allowing =
            |action| self.strongest(Kind::Topic, name, action).filter(|(_, one)| *one == AuthDecision::Allow);
        let is_narrower = |action| allowing(action).is_some_and(|(rank, _)| rank > denied_rank);
        verdict == AuthDecision::Allow || is_narrower(Action::Write) || is_narrower(Action::Read)
    }

    fn is_limited_anywhere(&self, action: Action, denials: Denials) -> bool {
        let limits = |rule: &Rule| match (rule.verdict, &rule.names) {
            (AuthDecision::Deny | AuthDecision::DenyByDefault, _) => denials.include(rule.verdict),
            (AuthDecision::Allow, Names::Keys { topic, .. }) => !self.may_use_topic(topic, action),
            (AuthDecision::Allow, _) => false,
        };
        self.topic_rules(action).any(limits)
            || self.expressions.keys.iter().any(|keys| self.is_limited_on(&keys.topic, action, denials))
            || self.expressions.scopes_for(action).any(|scope| !is_any(&scope.key))
    }

    /// True if a denial or a key expression withholds any record of the topic.
    fn is_limited_on(&self, topic: &str, action: Action, denials: Denials) -> bool {
        self.strongest(Kind::Topic, topic, action).is_some_and(|(_, verdict)| denials.include(verdict))
            || self.has_key_rule(AuthDecision::Deny, topic, Wanted::Some(b"#"), action)
            || !self.expressions.permits_all_keys(topic, action)
    }

    /// Both kinds of denial yield [`AuthDecision::Deny`].
    fn ruled(&self, kind: Kind, name: &str, action: Action) -> Option<AuthDecision> {
        self.strongest(kind, name, action).map(|(_, verdict)| verdict.min(AuthDecision::Deny))
    }

    fn strongest(&self, kind: Kind, name: &str, action: Action) -> Option<Strength> {
        let applies = |rule: &Rule| rule.applies(action, self.client.address);
        self.rules.iter().filter_map(|set| set.strongest(kind, name, applies)).max()
    }

    /// Follows the rules for `name`. Without such a rule, the expressions decide about `matched_name`.
    fn unless_ruled(&self, kind: Kind, name: &str, action: Action, matched_name: &str) -> bool {
        match self.ruled(kind, name, action) {
            Some(verdict) => verdict == AuthDecision::Allow,
            None => {
                self.expressions.allow(matched_name, action) || (action == Action::Describe && self.client.is_observer)
            }
        }
    }

    fn may_use(&self, kind: Kind, name: &str, action: Action) -> bool {
        self.unless_ruled(kind, name, action, name)
    }

    fn has_namespace_rule(&self, action: Action) -> bool {
        self.ruled(Kind::Namespace, "", action) == Some(AuthDecision::Allow)
    }

    fn may_use_topic(&self, name: &str, action: Action) -> bool {
        let has_all_keys = self.expressions.permits_all_keys(name, action);
        (has_all_keys && self.may_use_route(name, action))
            || (action == Action::Create && self.has_namespace_rule(Action::Create))
    }

    fn may_use_route(&self, name: &str, action: Action) -> bool {
        let moves_records = matches!(action, Action::Read | Action::Browse | Action::Write);
        self.may_use(Kind::Topic, name, action)
            && !(moves_records && self.has_key_rule(AuthDecision::Deny, name, Wanted::Some(b"#"), action))
    }

    /// The default topic reaches every queue, so a rule that protects any name also protects the default topic.
    fn may_use_default_topic(&self, action: Action) -> bool {
        self.unless_ruled(Kind::Topic, "", action, &self.expressions.nameless_topic)
            && (action != Action::Write || self.topic_rules(action).all(|rule| rule.verdict == AuthDecision::Allow))
    }

    fn may_use_keys(&self, topic: &str, wanted: Wanted<'_>, action: Action) -> bool {
        // A denial of some keys refuses a wish for every key, and the reverse.
        let (text, refuted_by) = match wanted {
            Wanted::Key(key) => (key, wanted),
            Wanted::Every(filter) => (filter, Wanted::Some(filter)),
            Wanted::Some(filter) => (filter, Wanted::Every(filter)),
        };
        let whole_topic = self.strongest(Kind::Topic, topic, action).map(|(_, verdict)| verdict);
        if whole_topic == Some(AuthDecision::Deny) || self.has_key_rule(AuthDecision::Deny, topic, refuted_by, action) {
            return false;
        }
        let has_topic =
            whole_topic.map_or_else(|| self.expressions.allow(topic, action), |one| one == AuthDecision::Allow);
        (has_topic && self.expressions.permits_key(topic, action, text))
            || self.has_key_rule(AuthDecision::Allow, topic, wanted, action)
    }

    /// True if a denial or a key expression refuses every key that matches the filter.
    fn withholds(&self, topic: &str, filter: &[u8], action: Action) -> bool {
        self.ruled(Kind::Topic, topic, action) == Some(AuthDecision::Deny)
            || self.has_key_rule(AuthDecision::Deny, topic, Wanted::Every(filter), action)
            || !self.expressions.permits_key(topic, action, filter)
    }

    /// True if a rule allows some keys of `wanted`, and has neither a wildcard nor a variable as its first word.
    fn has_rule_for_first_word(&self, topic: &str, wanted: &[u8], action: Action) -> bool {
        let is_dot = |byte: &u8| *byte == b'.';
        self.matching_filters(AuthDecision::Allow, topic, Wanted::Some(wanted), action)
            .any(|filter| filter.as_bytes().split(is_dot).next() == wanted.split(is_dot).next())
    }

    fn has_key_rule(&self, verdict: AuthDecision, topic: &str, wanted: Wanted<'_>, action: Action) -> bool {
        self.matching_filters(verdict, topic, wanted, action).next().is_some()
    }

    /// The filters of the key rules that apply to the wanted keys.
    fn matching_filters(
        &self,
        verdict: AuthDecision,
        topic: &str,
        wanted: Wanted<'_>,
        action: Action,
    ) -> impl Iterator<Item = &str> {
        let client_id = self.client.id.as_deref();
        let variables = Variables {
            username: entitlements::username(&self.name),
            client_id,
            unknown_matches: verdict == AuthDecision::Deny,
        };
        self.rules.iter().flat_map(move |set| set.key_rules(topic)).filter_map(move |rule| {
            let Names::Keys { filter, .. } = &rule.names else { return None };
            let applies = rule.verdict == verdict && rule.applies(action, self.client.address);
            (applies && key_filter::matches(filter, wanted, variables)).then_some(&**filter)
        })
    }

    /// Source: KIP-679. An allowed name or prefix counts unless a denial covers all of its topics.
    fn may_use_some_topic(&self, action: Action) -> bool {
        // No rule contains a control character, so only prefixes and wildcards match this name.
        let is_open =
            |prefix: &str| self.ruled(Kind::Topic, &format!("{prefix}\0"), action) != Some(AuthDecision::Deny);
        let counts = |rule: &Rule| match &rule.names {
            Names::Any => is_open(""),
            Names::Prefix(prefix) => is_open(prefix),
            Names::Literal(name) => self.may_use(Kind::Topic, name, action),
            Names::Keys { .. } => false,
        };
        (self.expressions.any(action, |pattern| *pattern != Pattern::None) && is_open(""))
            || self.topic_rules(action).any(counts)
    }

    fn topic_rules(&self, action: Action) -> impl Iterator<Item = &Rule> {
        let rules = self.rules.iter().flat_map(|set| set.iter()).map(|rule| &**rule);
        rules.filter(move |rule| rule.kind == Kind::Topic && rule.applies(action, self.client.address))
    }
}
