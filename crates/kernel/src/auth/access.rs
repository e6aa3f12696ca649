// SPDX-License-Identifier: Apache-2.0
//! Namespaces, users and permissions: the access part of the catalog that heads see.
//!
//! Owns: namespaces and users by name, their grants and rules, and the principals made from these.
//! Must not know: how changes are decided (`registry.rs`) or stored (`entries.rs`).
//!
//! The tables are persistent maps, like the rest of the catalog, so a clone is O(1). A change applies to a connected
//! client from its next command.

use super::documents::Documents;
use super::entries::{AuthEntry, AuthEntryKey, Grant, Namespace, UserDefinition};
use super::home_shards::HomeShards;
use super::quotas::Quotas;
use super::rights::{Client, Expressions, User};
use super::rule_set::RuleSet;
use super::sources::{Copies, Sources};
use super::{AuthDecision, EVERYONE, Kind, Original, OriginalOf, Principal, Rule, Sender};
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
    pub quotas: Quotas,
    pub documents: Documents,
    home_shards: HomeShards,
    users: RedBlackTreeMapSync<Arc<str>, Arc<UserDefinition>>,
    rules: RuleSets,
    /// The rules that deny one named user a topic, from every address.
    denials: Arc<RuleSets>,
    pub(crate) originals: Arc<[OriginalOf]>,
    grants: RedBlackTreeMapSync<(NamespaceId, Arc<str>), Arc<CompiledGrant>>,
    /// A grant has had key expressions since these tables were loaded.
    has_key_grants: bool,
    /// The sources of copies, by home shard. Only [`Access::with_sources`] fills this field and the next one.
    sources: BTreeMap<ShardId, Sources>,
    /// These tables as the meta shard has published them.
    without_sources: Option<Arc<Access>>,
    namespace_next: u64,
    pub(crate) trail: Trail<AuthEntryKey>,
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

    /// Finds a namespace's name by a scan of all namespaces.
    pub fn namespace_name(&self, id: NamespaceId) -> Option<&Arc<str>> {
        self.namespaces().find(|(_, namespace)| namespace.id == id).map(|(name, _)| name)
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

    /// The user with its rights in this namespace. `None` if the user does not exist or has no access.
    pub fn principal(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.admit(namespace, name, Client::default())
    }

    /// Like `principal`, but admits a user without any right, for protocols that refuse each request instead.
    pub fn visitor(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.admit(namespace, name, Client { is_visitor: true, ..Client::default() })
    }

    /// Like `principal`, but admits a name without an account, under the rules for that name and for everyone.
    /// `None` also for a name that no account could have.
    pub fn certified(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        check_name(name).ok()?;
        self.admit(namespace, name, Client { needs_no_account: true, ..Client::default() })
    }

    /// Like `visitor`, for a monitoring tool, which may also describe every name that no rule denies.
    pub fn observer(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.admit(namespace, name, Client { is_visitor: true, is_observer: true, ..Client::default() })
    }

    /// The rights of an object's owner, who may have a certificate in place of an account. `None` for a disabled user.
    pub(crate) fn absent_owner(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        self.admit(namespace, name, Client { is_visitor: true, needs_no_account: true, ..Client::default() })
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
        let (name, account) = match self.users.get_key_value(name) {
            Some((_, account)) if is_disabled(account) => return None,
            Some((name, account)) => (name.clone(), Some(&**account)),
            None if client.needs_no_account => (Arc::from(name), None),
            None => return None,
        };
        if namespace == system::NAMESPACE {
            let reader = User { name, expressions: Arc::new(Expressions::reading()), client, ..User::default() };
            return account.is_some_and(is_administrator).then(|| Principal::User(Arc::new(reader)));
        }
        let granted = self.grants.get(&(namespace, name.clone()));
        let user = User {
            name: name.clone(),
            is_administrator: account.is_some_and(is_administrator),
            is_superuser: account.is_some_and(is_superuser),
            is_unchecked: false,
            no_sources: None,
            expressions: granted.map(|granted| granted.expressions.clone()).unwrap_or_default(),
            rules: self.rule_sets(namespace, &name),
            originals: self.originals.clone(),
            copies: self.copies_in(namespace),
            client,
        };
        let has_rights = granted.is_some_and(|granted| granted.grant.names.is_some()) || user.has_allowing_rule();
        let needs_none = (user.is_superuser || user.client.is_visitor) && self.home_shards.get(namespace).is_some();
        (has_rights || needs_none).then(|| Principal::User(Arc::new(user)))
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
                }
                self.home_shards.insert(namespace.id, namespace.shard);
                self.namespaces.insert_mut(name, Arc::new(namespace));
            }
            (AuthEntryKey::User(name), Some(AuthEntry::User(account))) => {
                self.users.insert_mut(name, Arc::new(account));
            }
            (AuthEntryKey::Grant(namespace, user), Some(AuthEntry::Grant(grant))) => {
                self.has_key_grants |= !grant.keys.is_empty();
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
                self.documents.put(kind, name, text)
            }
            (AuthEntryKey::Document(kind, name), None) => self.documents.remove(kind, name),
            (AuthEntryKey::Namespace(name), None) => {
                if let Some(namespace) = self.namespaces.get(&name) {
                    self.home_shards.remove(namespace.id);
                }
                self.namespaces.remove_mut(&name);
            }
            (AuthEntryKey::User(name), None) => drop(self.users.remove_mut(&name)),
            (AuthEntryKey::Grant(namespace, user), None) => drop(self.grants.remove_mut(&(namespace, user))),
            _ => {}
        }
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
    account.tags.iter().any(|tag| [ADMINISTRATOR, SUPERUSER].contains(&&**tag))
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
