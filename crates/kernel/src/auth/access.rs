// SPDX-License-Identifier: Apache-2.0
//! Namespaces, users and permissions: the access part of the catalog that heads see.
//!
//! Owns: namespaces and users by name, their grants and rules, and the principals made from these.
//! Must not know: how changes are decided (`registry.rs`) or stored (`entries.rs`).
//!
//! The tables are persistent maps, like the rest of the catalog, so a clone is O(1). A change applies to a connected
//! client from its next command.

use super::documents::Documents;
use super::entitlements::{self, Entitlement, Entitlements, is_external};
use super::entries::{AuthEntry, AuthEntryKey, Grant, Namespace, UserDefinition};
use super::home_shards::HomeShards;
use super::quotas::Quotas;
use super::rights::{Client, Expressions, Scope, User};
use super::roles::{Authority, Role, RoleBinding};
use super::rule_set::RuleSet;
use super::sources::{Copies, Sources};
use super::{AuthDecision, EVERYONE, Kind, Original, OriginalOf, Pattern, Principal, Rule, Sender};
use crate::api::system;
use crate::collections::trail::Trail;
use model::{NamespaceId, ShardId};
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

/// A user with this tag may do anything to the node, including managing users.
pub const ADMINISTRATOR: &str = "administrator";
/// A user with this tag is an administrator who may also do anything in every namespace, whatever the rules deny.
pub const SUPERUSER: &str = "superuser";
/// A user with this tag has no right at all, whatever the other tags, the grants and the rules allow.
pub const DISABLED: &str = "disabled";
const NAME_BYTES_MAX: usize = 255;

/// Rules by namespace and user. No set is empty.
type RuleSets = RedBlackTreeMapSync<(NamespaceId, Arc<str>), Arc<RuleSet>>;

/// A snapshot of all namespaces, users and grants.
#[derive(Clone, Debug, Default)]
pub struct Access {
    namespaces: RedBlackTreeMapSync<Arc<str>, Arc<Namespace>>,
    namespace_names: RedBlackTreeMapSync<NamespaceId, Arc<str>>,
    pub quotas: Quotas,
    pub documents: Documents,
    home_shards: HomeShards,
    users: RedBlackTreeMapSync<Arc<str>, Arc<UserDefinition>>,
    rules: RuleSets,
    /// The rules that deny one named user a topic, from every address.
    denials: Arc<RuleSets>,
    pub(crate) originals: Arc<[OriginalOf]>,
    grants: RedBlackTreeMapSync<(NamespaceId, Arc<str>), Arc<CompiledGrant>>,
    /// The roles in `grants`, by user.
    roles: RedBlackTreeMapSync<(Arc<str>, NamespaceId), Role>,
    /// A grant has had key expressions since these tables were loaded, or an external user has had a lease.
    has_key_grants: bool,
    /// The sources of copies, by home shard. Only [`Access::with_sources`] fills this field and the next one.
    sources: BTreeMap<ShardId, Sources>,
    /// These tables as the meta shard has published them.
    without_sources: Option<Arc<Access>>,
    namespace_next: u64,
    pub(crate) trail: Trail<AuthEntryKey>,
}

/// The rights that a client needs to enter a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Some right in the namespace.
    Member,
    /// No right, for protocols that refuse each request instead.
    Visitor,
    /// No right, for a monitoring tool, which may also describe every name that no rule denies.
    Observer,
    /// Some right by a rule for the name or for everyone, but no account: a certificate vouches for the name.
    Certified,
}

/// A grant and the rights compiled from it.
#[derive(Debug)]
pub struct CompiledGrant {
    pub grant: Grant,
    expressions: Arc<Expressions>,
}

impl Access {
    /// True if no namespace and no user exists.
    pub fn is_empty(&self) -> bool {
        self.namespaces.is_empty() && self.users.is_empty()
    }

    /// Joins the meta shard's tables with the home shards' sources of copies, so that principals know both.
    ///
    /// New tables make every connection renew its rights. The result is therefore `before` if nothing has changed
    /// since that earlier result, and it leaves the sources out while no user has a limit that could follow them.
    pub(crate) fn with_sources<'a>(
        self: &Arc<Access>,
        sources: impl IntoIterator<Item = (ShardId, &'a Sources)>,
        before: &Arc<Access>,
    ) -> Arc<Access> {
        let tables = self.without_sources.as_ref().unwrap_or(self);
        let sources = sources.into_iter().filter(|(_, sources)| !sources.is_empty());
        let sources = BTreeMap::from_iter(sources.map(|(shard, sources)| (shard, sources.clone())));
        if sources.is_empty() || (tables.rules.is_empty() && !tables.has_key_grants) {
            return tables.clone();
        }
        let is_unchanged = before.without_sources.as_ref().is_some_and(|old| Arc::ptr_eq(old, tables))
            && sources.keys().eq(before.sources.keys())
            && sources.values().zip(before.sources.values()).all(|(new, old)| new.is_clone_of(old));
        if is_unchanged {
            return before.clone();
        }
        Arc::new(Access { sources, without_sources: Some(tables.clone()), ..Access::clone(tables) })
    }

    fn copies_in(&self, namespace: NamespaceId) -> Copies {
        let sources = self.home_shards.get(namespace).and_then(|shard| self.sources.get(&shard));
        sources.and_then(|sources| sources.copies_in(namespace)).cloned().unwrap_or_default()
    }

    /// Also finds [`system::NAME`], unless an earlier version has created a namespace of that name.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        static SYSTEM: LazyLock<Arc<Namespace>> =
            LazyLock::new(|| Arc::new(Namespace { id: system::NAMESPACE, ..Namespace::default() }));
        self.namespaces.get(name).or_else(|| (name == system::NAME).then(|| &*SYSTEM))
    }

    pub fn namespace_name(&self, id: NamespaceId) -> Option<&Arc<str>> {
        self.namespace_names.get(&id)
    }

    /// All namespaces, sorted by name.
    pub fn namespaces(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Namespace>)> {
        self.namespaces.iter()
    }

    /// Returns the shard of every namespace, by namespace id.
    pub fn home_shards(&self) -> &HomeShards {
        &self.home_shards
    }

    pub fn user(&self, name: &str) -> Option<&Arc<UserDefinition>> {
        self.users.get(name)
    }

    /// All users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<UserDefinition>)> {
        self.users.iter()
    }

    pub fn grant(&self, namespace: NamespaceId, user: &str) -> Option<&Grant> {
        self.grants.get(&(namespace, Arc::from(user))).map(|granted| &granted.grant)
    }

    /// All grants, sorted by namespace, then by user.
    pub fn grants(&self) -> impl Iterator<Item = (NamespaceId, &Arc<str>, &Grant)> {
        self.grants.iter().map(|((namespace, user), granted)| (*namespace, user, &granted.grant))
    }

    /// The grants of a namespace, sorted by user.
    pub fn grants_in(&self, namespace: NamespaceId) -> impl Iterator<Item = (&Arc<str>, &Grant)> {
        let grants = self.grants.range((namespace, Arc::from(""))..);
        grants.map_while(move |((there, user), granted)| (*there == namespace).then_some((user, &granted.grant)))
    }

    /// The rules of a namespace, sorted by user.
    pub fn rules(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<Rule>> {
        let sets = self.rules.range((namespace, Arc::from(EVERYONE))..);
        sets.take_while(move |((there, _), _)| *there == namespace).flat_map(|(_, set)| set.iter())
    }

    /// The rules that name exactly this user, or [`EVERYONE`].
    pub fn rules_of<'a>(&'a self, namespace: NamespaceId, user: &str) -> impl Iterator<Item = &'a Arc<Rule>> + use<'a> {
        self.rule_set(namespace, user).into_iter().flat_map(|set| set.iter())
    }

    /// The first name from `from` on that has a grant or a rule in a namespace.
    pub(super) fn next_name(&self, namespace: NamespaceId, from: Bound<&Arc<str>>) -> Option<Arc<str>> {
        let range = (from.map(|name| (namespace, name.clone())), Bound::Unbounded);
        let granted = self.grants.range(range.clone()).next().map(|(key, _)| key);
        let (there, name) = granted.into_iter().chain(self.rules.range(range).next().map(|(key, _)| key)).min()?;
        (*there == namespace).then(|| name.clone())
    }

    /// The rules of all namespaces.
    pub(super) fn all_rules(&self) -> impl Iterator<Item = (NamespaceId, &Arc<Rule>)> {
        self.rules.iter().flat_map(|((namespace, _), set)| set.iter().map(|rule| (*namespace, rule)))
    }

    pub(super) fn rule_set(&self, namespace: NamespaceId, user: &str) -> Option<&Arc<RuleSet>> {
        self.rules.get(&(namespace, Arc::from(user)))
    }

    /// The roles that a user has in single namespaces through its grants.
    pub fn namespace_roles<'a>(&'a self, user: &'a str) -> impl Iterator<Item = RoleBinding> {
        let own = self.roles.range((Arc::from(user), NamespaceId(0))..).take_while(move |(key, _)| *key.0 == *user);
        own.filter_map(|((_, id), role)| {
            Some(RoleBinding { role: *role, namespace: Some(self.namespace_name(*id)?.to_string()) })
        })
    }

    /// The namespace for protocols that cannot name one, if the user's roles and entitlements reach exactly one
    /// namespace, and no grant or rule of the default namespace names the user.
    pub fn only_namespace(&self, user: &str, entitlements: Option<&Entitlements>) -> Option<String> {
        if entitlements.is_none() && self.roles.is_empty() {
            return None;
        }
        let entitled = entitlements.into_iter().flat_map(Entitlements::iter).filter_map(|it| match it {
            Entitlement::Role(binding) => Some(binding.namespace),
            Entitlement::Scope { namespace, .. } => Some(Some(namespace).filter(|pattern| !pattern.contains('*'))),
            Entitlement::Rule { namespace, .. } => Some(Some(namespace)),
            Entitlement::Tag(_)
            | Entitlement::Alias(_)
            | Entitlement::OnlyOwnRules(_)
            | Entitlement::DefaultTopic(_) => None,
        });
        let mut reached = entitled.chain(self.namespace_roles(user).map(|binding| binding.namespace));
        let first = reached.next()??;
        let uses_default = self.grant(NamespaceId::DEFAULT, user).is_some()
            || self.rules_of(NamespaceId::DEFAULT, user).any(|rule| rule.verdict == AuthDecision::Allow)
            || self.user(user).is_some_and(|account| Role::of(account).is_some());
        (!uses_default && reached.all(|other| other.as_ref() == Some(&first))).then_some(first)
    }

    /// The tags and roles of a login. An external user without `entitlements` has those of its leases.
    ///
    /// `None` for a disabled user, a local user without an account, and an external user whose leases have all ended.
    pub fn authority(&self, name: &str, entitlements: Option<&Entitlements>) -> Option<Authority<'_>> {
        let account = self.user(name).map(|account| &**account);
        let entitlements = match (is_external(name), entitlements) {
            _ if account.is_some_and(is_disabled) => return None,
            (true, None) => Some(Entitlements::of_leases(self.documents.get(entitlements::LEASES, name)?)),
            (false, _) if account.is_none() => return None,
            (_, own) => own.cloned(),
        };
        Some(Authority { account, entitlements })
    }

    /// The client of one login with its rights in this namespace. `None` if the client lacks what `admission` needs.
    pub fn enter(
        &self,
        namespace: NamespaceId,
        name: &str,
        entitlements: Option<&Entitlements>,
        admission: Admission,
    ) -> Option<Principal> {
        check_name(name).ok()?;
        let client = Client {
            is_visitor: matches!(admission, Admission::Visitor | Admission::Observer),
            is_observer: admission == Admission::Observer,
            needs_no_account: admission == Admission::Certified,
            entitlements: entitlements.cloned(),
            ..Client::default()
        };
        self.admit(namespace, name, client)
    }

    /// A user without a login, such as the owner of an object, as an [`Admission::Member`].
    pub fn principal(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.enter(namespace, name, None, Admission::Member)
    }

    /// Like `principal`, as an [`Admission::Visitor`].
    pub fn visitor(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.enter(namespace, name, None, Admission::Visitor)
    }

    /// The rights of an object's owner, who may have a certificate in place of an account. `None` for a disabled user.
    pub(crate) fn absent_owner(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        // An external owner whose logins have all expired keeps what this broker's own rules allow its name.
        let has_expired = is_external(name) && self.documents.get(entitlements::LEASES, name).is_none();
        let entitlements = has_expired.then(Entitlements::default);
        self.admit(
            namespace,
            name,
            Client { is_visitor: true, needs_no_account: true, entitlements, ..Client::default() },
        )
    }

    /// The same client with the rights that its user has now. `None` if the client must leave the namespace.
    pub fn renewed(&self, namespace: NamespaceId, principal: &Principal) -> Option<Principal> {
        match principal {
            Principal::User(user) => self.admit(namespace, &user.name, user.client.clone()),
            Principal::Anonymous | Principal::System => Some(principal.clone()),
        }
    }

    /// A principal with every right on topics, except for the denials that name the user. `None` without such denials.
    pub fn under_denials(&self, namespace: NamespaceId, name: &Arc<str>) -> Option<Principal> {
        let denials = self.denials.get(&(namespace, name.clone()))?;
        Some(self.under_rules(namespace, name, vec![denials.clone()], Client::default()))
    }

    /// A principal with every right on topics, except for the denials that the sender would meet on a connection now.
    /// `None` if no rule concerns the sender. The user need not exist any longer. A disabled user has no right.
    pub(crate) fn of_sender(&self, namespace: NamespaceId, sender: &Sender) -> Option<Principal> {
        if self.user(&sender.user).is_some_and(|account| is_disabled(account)) {
            return Some(Principal::User(Arc::new(User { name: sender.user.clone(), ..User::default() })));
        }
        let rules = self.rule_sets(namespace, &sender.user);
        (!rules.is_empty()).then(|| self.under_rules(namespace, &sender.user, rules, sender.client()))
    }

    /// The user's own rules and the rules for everyone.
    fn rule_sets(&self, namespace: NamespaceId, user: &str) -> Vec<Arc<RuleSet>> {
        if self.rules.is_empty() {
            return Vec::new();
        }
        [user, EVERYONE].iter().filter_map(|user| self.rule_set(namespace, user).cloned()).collect()
    }

    fn under_rules(
        &self,
        namespace: NamespaceId,
        name: &Arc<str>,
        rules: Vec<Arc<RuleSet>>,
        client: Client,
    ) -> Principal {
        Principal::User(Arc::new(User {
            name: name.clone(),
            is_superuser: self.user(name).is_some_and(|account| is_superuser(account)),
            expressions: Arc::new(Expressions::everything()),
            rules,
            originals: self.originals.clone(),
            copies: self.copies_in(namespace),
            client,
            ..User::default()
        }))
    }

    /// The namespaces in which [`Access::under_denials`] may have become stricter.
    pub(crate) fn namespaces_with_new_denials(&self, before: &Access) -> BTreeSet<NamespaceId> {
        if Arc::ptr_eq(&self.denials, &before.denials) && self.sources.is_empty() {
            return BTreeSet::new();
        }
        let changed = self.denials.iter().filter(|(key, set)| {
            !before.denials.get(*key).is_some_and(|old| Arc::ptr_eq(old, set))
                || !self.copies_in(key.0).ptr_eq(&before.copies_in(key.0))
        });
        changed.map(|((namespace, _), _)| *namespace).collect()
    }

    /// True for the name of an [`Original::Unfiltered`] queue.
    pub(crate) fn is_unfiltered(&self, name: &str) -> bool {
        self.originals.iter().any(|original_of| original_of(name) == Some(Original::Unfiltered))
    }

    pub(super) fn admit(&self, namespace: NamespaceId, name: &str, client: Client) -> Option<Principal> {
        let stored_name = self.users.get_key_value(name).map(|(name, _)| name.clone());
        let authority = match stored_name {
            None if client.needs_no_account && !is_external(name) => {
                Authority { account: None, entitlements: client.entitlements.clone() }
            }
            _ => self.authority(name, client.entitlements.as_ref())?,
        };
        let name = stored_name.unwrap_or_else(|| name.into());
        if namespace == system::NAMESPACE {
            let reader = User { name, expressions: Arc::new(Expressions::reading()), client, ..User::default() };
            return authority.is_administrator().then(|| Principal::User(Arc::new(reader)));
        }
        let granted = self.grants.get(&(namespace, name.clone()));
        let mut user = User {
            name: name.clone(),
            is_administrator: authority.is_administrator(),
            is_superuser: authority.account.is_some_and(is_superuser),
            is_unchecked: false,
            no_sources: None,
            expressions: granted.map(|granted| granted.expressions.clone()).unwrap_or_default(),
            rules: self.rule_sets(namespace, &name),
            originals: self.originals.clone(),
            copies: self.copies_in(namespace),
            client,
        };
        self.add_roles_and_entitlements(&mut user, namespace, &authority);
        let has_rights = granted.is_some_and(|granted| granted.grant.names.is_some())
            || user.expressions.role.is_some()
            || !user.expressions.scopes.is_empty()
            || user.has_allowing_rule();
        let needs_none = (user.is_superuser || user.client.is_visitor) && self.home_shards.get(namespace).is_some();
        (has_rights || needs_none).then(|| Principal::User(Arc::new(user)))
    }

    fn add_roles_and_entitlements(&self, user: &mut User, id: NamespaceId, authority: &Authority<'_>) {
        let Some(here) = self.namespace_name(id).map(|name| &**name) else { return };
        let roles = authority.bindings().filter(|binding| binding.namespace.as_ref().is_none_or(|only| only == here));
        let role = roles.map(|binding| binding.role).max();
        if role > user.expressions.role {
            Arc::make_mut(&mut user.expressions).role = role;
        }
        let mut own_rules = RuleSet::default();
        for entitlement in authority.entitled() {
            match entitlement {
                Entitlement::Scope { permission, namespace, name, key } if model::glob::matches(&namespace, here) => {
                    let [name, key] = [name, key].map(|pattern| Pattern::glob(&pattern.replace("{vhost}", here)));
                    Arc::make_mut(&mut user.expressions).add_scope(Scope { permission, name, key });
                }
                Entitlement::Rule { namespace, rule } if namespace == here => {
                    own_rules = own_rules.with(Arc::new(rule))
                }
                Entitlement::OnlyOwnRules(action) => {
                    let widens = |rule: &Rule| {
                        rule.verdict == AuthDecision::Allow
                            && rule.kind == Kind::Topic
                            && rule.action.is_none_or(|own| own == action)
                    };
                    for set in user.rules.iter_mut().filter(|set| set.iter().any(|rule| widens(rule))) {
                        let kept = set.iter().filter(|rule| !widens(rule));
                        *set = Arc::new(kept.fold(RuleSet::default(), |all, rule| all.with(rule.clone())));
                    }
                }
                Entitlement::DefaultTopic(name) => Arc::make_mut(&mut user.expressions).nameless_topic = name.into(),
                Entitlement::Alias(name) => user.rules.extend(self.rule_set(id, &name).cloned()),
                Entitlement::Scope { .. } | Entitlement::Rule { .. } | Entitlement::Tag(_) | Entitlement::Role(_) => {}
            }
        }
        if own_rules.count() > 0 {
            user.rules.push(Arc::new(own_rules));
        }
    }

    fn apply_rule(&mut self, namespace: NamespaceId, rule: Arc<Rule>, exists: bool) {
        if (rule.verdict, rule.kind) == (AuthDecision::Deny, Kind::Topic)
            && rule.source.is_none()
            && *rule.user != *EVERYONE
        {
            change_set(Arc::make_mut(&mut self.denials), namespace, rule.clone(), exists);
        }
        change_set(&mut self.rules, namespace, rule, exists);
    }

    /// Stores or removes an entry. Never fails: an entry that does not match its key is ignored.
    pub fn apply(&mut self, key: AuthEntryKey, entry: Option<AuthEntry>) {
        self.trail.push(key.clone());
        self.without_sources = None;
        match (key, entry) {
            (AuthEntryKey::Namespace(name), Some(AuthEntry::Namespace(namespace))) => {
                // A replica may see the removal and the new creation of a name as one change.
                if let Some(before) = self.namespaces.get(&name).filter(|before| before.id != namespace.id) {
                    self.home_shards.remove(before.id);
                    self.namespace_names.remove_mut(&before.id);
                }
                self.home_shards.insert(namespace.id, namespace.shard);
                self.namespace_names.insert_mut(namespace.id, name.clone());
                self.namespaces.insert_mut(name, Arc::new(namespace));
            }
            (AuthEntryKey::User(name), Some(AuthEntry::User(account))) => {
                self.users.insert_mut(name, Arc::new(account));
            }
            (AuthEntryKey::Grant(namespace, user), Some(AuthEntry::Grant(grant))) => {
                self.has_key_grants |= !grant.keys.is_empty();
                match grant.role {
                    Some(role) => self.roles.insert_mut((user.clone(), namespace), role),
                    None => drop(self.roles.remove_mut(&(user.clone(), namespace))),
                }
                // The registry validated the grant. A pattern that only a newer version accepts grants nothing.
                let expressions = Arc::new(Expressions::compile(&user, &grant).unwrap_or_default());
                self.grants.insert_mut((namespace, user), Arc::new(CompiledGrant { grant, expressions }));
            }
            (AuthEntryKey::Rule(namespace, rule), entry) => self.apply_rule(namespace, rule, entry.is_some()),
            (AuthEntryKey::NamespaceNext, Some(AuthEntry::NamespaceNext(id))) => self.namespace_next = id,
            (AuthEntryKey::Quota(subject, measure), Some(AuthEntry::Quota(amount))) => {
                self.quotas.set(subject, measure, Some(amount))
            }
            (AuthEntryKey::Quota(subject, measure), None) => self.quotas.set(subject, measure, None),
            (AuthEntryKey::Document(kind, name), Some(AuthEntry::Document(text))) => {
                self.has_key_grants |= *kind == *entitlements::LEASES;
                self.documents.put(kind, name, text)
            }
            (AuthEntryKey::Document(kind, name), None) => self.documents.remove(kind, name),
            (AuthEntryKey::Namespace(name), None) => {
                if let Some(namespace) = self.namespaces.get(&name) {
                    self.home_shards.remove(namespace.id);
                    self.namespace_names.remove_mut(&namespace.id);
                }
                self.namespaces.remove_mut(&name);
            }
            (AuthEntryKey::User(name), None) => drop(self.users.remove_mut(&name)),
            (AuthEntryKey::Grant(namespace, user), None) => {
                self.roles.remove_mut(&(user.clone(), namespace));
                self.grants.remove_mut(&(namespace, user));
            }
            _ => {}
        }
    }

    /// A namespace may be missing from the tables just because it is newer than they are. It counts as deleted only if
    /// the tables have already issued its id.
    pub fn is_namespace_deleted(&self, namespace: NamespaceId) -> bool {
        namespace.0 < self.namespace_next() && self.home_shards().get(namespace).is_none()
    }

    /// The lowest namespace id that was never assigned.
    pub fn namespace_next(&self) -> u64 {
        self.namespace_next.max(NamespaceId::DEFAULT.0 + 1)
    }

    /// The keys of all entries.
    pub(crate) fn keys(&self) -> impl Iterator<Item = AuthEntryKey> {
        let keys = self.entry(&AuthEntryKey::NamespaceNext).map(|_| AuthEntryKey::NamespaceNext).into_iter();
        let keys = keys.chain(self.namespaces().map(|(name, _)| AuthEntryKey::Namespace(name.clone())));
        let keys = keys.chain(self.quotas.all().flat_map(|(subject, amounts)| {
            amounts.keys().map(|measure| AuthEntryKey::Quota(subject.clone(), *measure))
        }));
        let keys = keys.chain(self.documents.keys());
        let keys = keys.chain(self.users().map(|(name, _)| AuthEntryKey::User(name.clone())));
        let keys = keys.chain(self.all_rules().map(|(there, rule)| AuthEntryKey::Rule(there, rule.clone())));
        keys.chain(self.grants().map(|(there, user, _)| AuthEntryKey::Grant(there, user.clone())))
    }

    pub fn entry(&self, key: &AuthEntryKey) -> Option<AuthEntry> {
        match key {
            AuthEntryKey::NamespaceNext => {
                (self.namespace_next > 0).then_some(AuthEntry::NamespaceNext(self.namespace_next))
            }
            AuthEntryKey::Quota(subject, measure) => self.quotas.get(subject, *measure).map(AuthEntry::Quota),
            AuthEntryKey::Document(kind, name) => self.documents.get(kind, name).cloned().map(AuthEntry::Document),
            AuthEntryKey::Namespace(name) => {
                self.namespaces.get(name).map(|found| AuthEntry::Namespace((**found).clone()))
            }
            AuthEntryKey::User(name) => self.users.get(name).map(|found| AuthEntry::User((**found).clone())),
            AuthEntryKey::Rule(namespace, rule) => {
                self.rule_set(*namespace, &rule.user)?.contains(rule).then_some(AuthEntry::Rule)
            }
            AuthEntryKey::Grant(namespace, user) => {
                self.grants.get(&(*namespace, user.clone())).map(|found| AuthEntry::Grant(found.grant.clone()))
            }
        }
    }
}

/// Checks the name of a user or a namespace.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    match name.len() {
        0 => Err("the name must not be empty".to_owned()),
        bytes if bytes > NAME_BYTES_MAX => Err(format!("the name exceeds {NAME_BYTES_MAX} bytes")),
        _ => Ok(()),
    }
}

pub fn is_administrator(account: &UserDefinition) -> bool {
    Authority { account: Some(account), entitlements: None }.is_administrator()
}

pub fn is_disabled(account: &UserDefinition) -> bool {
    account.tags.iter().any(|tag| **tag == *DISABLED)
}

fn is_superuser(account: &UserDefinition) -> bool {
    account.tags.iter().any(|tag| **tag == *SUPERUSER)
}

fn change_set(sets: &mut RuleSets, namespace: NamespaceId, rule: Arc<Rule>, exists: bool) {
    let key = (namespace, rule.user.clone());
    let before = sets.get(&key).cloned().unwrap_or_default();
    let after = if exists { before.with(rule) } else { before.without(&rule) };
    if after.count() == 0 {
        sets.remove_mut(&key);
    } else {
        sets.insert_mut(key, Arc::new(after));
    }
}
