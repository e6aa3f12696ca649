// SPDX-License-Identifier: Apache-2.0
//! The coordinator on the meta shard that changes namespaces, users and grants.
//!
//! Owns: validation of these changes, and the encoding of requests and replies.
//! Must not know: the HTTP API or CLI that requests a change, or how credentials are created and checked.
//!
//! A request lists entries to put or remove, plus preconditions: entries that must still equal what the caller saw. All
//! changes commit in one frame, or none does. The reply says for each change whether the entry existed before.
//!
//! The registry assigns namespace ids and never reuses them. The namespace `/` serves clients that name no namespace.
//! Removing a namespace or a user also removes its grants and rules, except for the rules that deny the user a topic.
//!
//! Bounds: `ENTRIES_MAX` entries of `ENTRY_BYTES_MAX` each.

use super::access::{Access, check_name, is_disabled};
use super::entitlements::is_external;
use super::entries::{AuthEntry, AuthEntryKey, Grant, Settings};
use super::rights::Expressions;
use super::{Action, AuthDecision, CopyOf, KeyWords, Kind, Names, OriginalOf, Pattern, Resource, Rule, audit};
use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, Properties, StateStore};
use crate::api::live_state::HandoverState;
use crate::api::system;
use crate::catalog::pools::{self, Fill, ShardTable};
use crate::format::v1::fields::{Fields, put_text};
use crate::limits::capacity::Capacity;
use bytes::Bytes;
use model::{NamespaceId, ShardId, varint};
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

pub use crate::auth::ACCESS;
/// The namespace of clients that specify no namespace.
pub const DEFAULT_NAMESPACE: &str = "/";

const ENTRIES_MAX: usize = 1_000_000;
const ENTRY_BYTES_MAX: usize = 64 * 1024;
/// Further rules of one user in one namespace are refused, because each change rebuilds the user's index.
const RULES_PER_USER_MAX: usize = 10_000;
/// The estimated memory of a rule beside its texts: 400 bytes for rule, tree node and index entry, and its user's set.
const RULE_BYTES: u64 = 1024;
/// The estimated memory of a user, a namespace or a grant beside its texts.
const ROW_BYTES: u64 = 384;
/// The estimated memory of a short compiled expression.
const EXPRESSION_BYTES: u64 = 6 * 1024;

/// The new value of one entry. `None` removes the entry.
pub type Change = (AuthEntryKey, Option<AuthEntry>);

/// The result of one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The entry did not exist before.
    Made,
    /// The entry existed before.
    Replaced,
    Removed,
    /// The entry to remove did not exist.
    Missing,
}

/// The coordinator that owns the access tables.
#[derive(Clone, Debug)]
pub struct Registry {
    access: Arc<Access>,
    entries: usize,
    /// The prices of all entries, which count as declared memory.
    bytes: u64,
    shards: Arc<ShardTable>,
    /// The number of namespaces on each shard, without the default namespace.
    home_shard_counts: RedBlackTreeMapSync<ShardId, u64>,
    key_words: Arc<[KeyWords]>,
}

/// Encodes a request that applies `changes` if every entry in `seen` is unchanged.
pub fn ask(seen: &[Change], changes: &[Change]) -> Bytes {
    let mut out = Vec::new();
    put_changes(&mut out, seen);
    put_changes(&mut out, changes);
    out.into()
}

fn put_changes(out: &mut Vec<u8>, changes: &[Change]) {
    varint::write_u64(out, changes.len() as u64);
    for (key, entry) in changes {
        put_bytes(out, &key.encode());
        out.push(u8::from(entry.is_some()));
        if let Some(entry) = entry {
            put_bytes(out, &entry.encode());
        }
    }
}

/// Decodes the registry's reply.
///
/// # Errors
/// A human-readable reason why nothing was changed.
pub fn read_answer(answer: &[u8]) -> Result<Vec<Changed>, String> {
    let mut fields = Fields::of(answer);
    if fields.u8() != 0 {
        return Err(fields.text().to_string());
    }
    let changed = |number| match number {
        0 => Changed::Made,
        1 => Changed::Replaced,
        2 => Changed::Removed,
        _ => Changed::Missing,
    };
    Ok((0..fields.count(1)).map(|_| changed(fields.u8())).collect())
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::write_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn read_ask(input: &[u8]) -> Option<(Vec<Change>, Vec<Change>)> {
    let mut fields = Fields::of(input);
    let seen = read_changes(&mut fields)?;
    let changes = read_changes(&mut fields)?;
    fields.end().ok().map(|()| (seen, changes))
}

fn read_changes(fields: &mut Fields<'_>) -> Option<Vec<Change>> {
    let mut changes = Vec::new();
    for _ in 0..fields.count(2) {
        let length = fields.count(1);
        let key = AuthEntryKey::decode(fields.bytes(length))?;
        let entry = match fields.u8() {
            0 => None,
            _ => {
                let length = fields.count(1);
                Some(AuthEntry::decode(&key, fields.bytes(length))?)
            }
        };
        changes.push((key, entry));
    }
    Some(changes)
}

impl Registry {
    /// Creates an empty registry that places each new namespace on the emptiest of `shard_count` shards.
    pub fn new(shard_count: u32) -> Registry {
        let shards = Arc::new(ShardTable::new(shard_count.max(1)));
        Registry {
            access: Default::default(),
            entries: 0,
            bytes: 0,
            shards,
            home_shard_counts: Default::default(),
            key_words: Default::default(),
        }
    }

    pub(crate) fn set_shards(&mut self, shards: ShardTable) {
        self.shards = Arc::new(shards);
    }

    /// Adds the heads' knowledge of their copies to every principal.
    #[must_use]
    pub fn with_originals(mut self, originals: Arc<[OriginalOf]>) -> Registry {
        Arc::make_mut(&mut self.access).originals = originals;
        self
    }

    /// Adds the heads' words for their keys to the audit lines.
    #[must_use]
    pub fn with_key_words(self, key_words: Arc<[KeyWords]>) -> Registry {
        Registry { key_words, ..self }
    }

    /// Decides changes in order; each change sees the effects of the earlier ones.
    fn decide(
        &self,
        ctx: &Ctx,
        capacity: &Capacity,
        changes: Vec<Change>,
    ) -> Result<(Vec<KvPair>, Vec<Changed>), String> {
        let mut after = self.clone();
        let mut pairs = Vec::new();
        let mut outcomes = Vec::new();
        let mut audit_lines = Vec::new();
        for (key, entry) in changes {
            let before = after.access.entry(&key);
            outcomes.push(match (&before, &entry) {
                (None, Some(_)) => Changed::Made,
                (Some(_), Some(_)) => Changed::Replaced,
                (Some(_), None) => Changed::Removed,
                (None, None) => Changed::Missing,
            });
            let entry = match entry {
                Some(entry) => Some(after.checked(&key, before.as_ref(), entry)?),
                None => {
                    after.check_removal(&key)?;
                    None
                }
            };
            if before == entry {
                continue;
            }
            // Only a document's writer knows what the text means, so that writer logs the change.
            if !matches!(key, AuthEntryKey::Document(..)) {
                audit_lines.push(audit::describe(&after.access, &self.key_words, &key, entry.as_ref()));
            }
            if entry.is_none() {
                let denials = after.denials_replacing(&key);
                for grant in after.grants_of(&key) {
                    pairs.push(after.pair_of(grant, None));
                }
                for (rule, entry) in denials {
                    audit_lines.push(audit::describe(&after.access, &self.key_words, &rule, entry.as_ref()));
                    pairs.push(after.pair_of(rule, entry));
                }
            }
            if let Some(AuthEntry::Namespace(namespace)) = &entry
                && namespace.id.0 >= after.access.namespace_next()
            {
                pairs.push(
                    after.pair_of(AuthEntryKey::NamespaceNext, Some(AuthEntry::NamespaceNext(namespace.id.0 + 1))),
                );
            }
            pairs.push(after.pair_of(key, entry));
        }
        // A full node still takes a new password or a narrower grant.
        if after.entries > self.entries
            && after.bytes > self.bytes
            && capacity.check("users and grants", after.bytes.saturating_sub(self.bytes)).is_err()
        {
            return Err("the node has no memory for more users, namespaces, grants or rules".to_owned());
        }
        if after.entries > ENTRIES_MAX && after.entries > self.entries {
            return Err(format!("the limit of {ENTRIES_MAX} users, namespaces and grants is reached"));
        }
        for (object, change, values) in audit_lines {
            ctx.principal.requester().changed_values(object, change, &values);
        }
        Ok((pairs, outcomes))
    }

    /// Applies a change to this working copy and returns its key-value pair.
    fn pair_of(&mut self, key: AuthEntryKey, entry: Option<AuthEntry>) -> KvPair {
        let pair = KvPair { key: key.encode(), value: entry.as_ref().map(AuthEntry::encode) };
        self.take(key, entry);
        pair
    }

    fn take(&mut self, key: AuthEntryKey, entry: Option<AuthEntry>) {
        let before = self.access.entry(&key);
        self.entries = self.entries + usize::from(entry.is_some()) - usize::from(before.is_some());
        self.bytes = self.bytes + memory_bytes(&key, entry.as_ref()) - memory_bytes(&key, before.as_ref());
        for (row, change) in [(&before, -1), (&entry, 1)] {
            if let Some(AuthEntry::Namespace(row)) = row
                && row.id != NamespaceId::DEFAULT
            {
                self.home_shard_counts
                    .insert_mut(row.shard, self.home_shard_count(row.shard).saturating_add_signed(change));
            }
        }
        Arc::make_mut(&mut self.access).apply(key, entry);
    }

    fn home_shard_count(&self, shard: ShardId) -> u64 {
        self.home_shard_counts.get(&shard).copied().unwrap_or(0)
    }

    /// Returns the id and the home shard of a row, and removes the placement constraints for a shard and a pool
    /// from the row's settings.
    fn settle(
        &self,
        fixed: Option<(NamespaceId, ShardId)>,
        settings: &mut Settings,
    ) -> Result<(NamespaceId, ShardId), String> {
        let number = settings.remove(pools::SHARD);
        let pool = settings.remove(pools::POOL);
        let shard_count = self.shards.layout().shard_count();
        let wished = number.map(|number| {
            let shard = number.parse().ok().filter(|shard| *shard < shard_count).map(ShardId);
            shard.ok_or_else(|| format!("there is no shard {number}: the shards are 0 to {}", shard_count - 1))
        });
        let wished = wished.transpose()?;
        let id = fixed.map_or(NamespaceId(self.access.namespace_next()), |(id, _)| id);
        let home_shard = match fixed.map(|(_, home_shard)| home_shard).or(wished) {
            Some(home_shard) => home_shard,
            None => self.emptiest_home_shard(pool.as_deref(), id)?,
        };
        let is_in_pool = pool.is_none() || pool.as_deref() == self.shards.pool_of(home_shard);
        if fixed.is_some() && (!is_in_pool || wished.is_some_and(|wished| wished != home_shard)) {
            return Err(format!(
                "the namespace lives on shard {home_shard} and cannot move. Only its shard can change the pool"
            ));
        }
        if !is_in_pool {
            return Err(format!("shard {home_shard} does not belong to the pool {:?}", pool.unwrap_or_default()));
        }
        Ok((id, home_shard))
    }

    fn emptiest_home_shard(&self, pool: Option<&str>, id: NamespaceId) -> Result<ShardId, String> {
        // The default namespace counts with or without its row.
        let fill =
            |shard| Fill { of_topic: 0, in_all: self.home_shard_count(shard) + u64::from(shard == ShardId::META) };
        pools::emptiest(&self.shards.members(pool), id.0, fill).next().ok_or_else(|| match pool {
            Some(pool) => {
                format!("no shard belongs to the pool {pool:?}. Run `polylog shard add N --pool {pool}` first")
            }
            None => "every shard belongs to a pool. Name a pool, or run `polylog shard add N` first".to_owned(),
        })
    }

    /// Validates an entry and returns its normalized form.
    fn checked(
        &self,
        key: &AuthEntryKey,
        before: Option<&AuthEntry>,
        mut entry: AuthEntry,
    ) -> Result<AuthEntry, String> {
        match (key, &mut entry) {
            (AuthEntryKey::Namespace(name), AuthEntry::Namespace(namespace)) => {
                check_name(name)?;
                let fixed = match before {
                    Some(AuthEntry::Namespace(before)) => Some((before.id, before.shard)),
                    _ if **name == *system::NAME => return Err(format!("the name {name:?} belongs to the broker")),
                    _ if **name == *DEFAULT_NAMESPACE => Some((NamespaceId::DEFAULT, ShardId::META)),
                    _ => None,
                };
                (namespace.id, namespace.shard) = self.settle(fixed, &mut namespace.settings)?;
            }
            (AuthEntryKey::Quota(subject, measure), AuthEntry::Quota(amount)) => {
                subject.check(*measure, *amount).map_err(|error| error.to_string())?;
            }
            (AuthEntryKey::Document(kind, name), AuthEntry::Document(text)) => {
                self.access.documents.check(kind, name, text)?
            }
            (AuthEntryKey::User(name), AuthEntry::User(account))
                if is_external(name) && !account.credentials.is_empty() =>
            {
                return Err(format!("{name:?} names an external user, who can have no password, key or token here"));
            }
            (AuthEntryKey::User(name), AuthEntry::User(_)) => check_name(name)?,
            (AuthEntryKey::Grant(namespace, user), AuthEntry::Grant(grant)) => {
                if !self.access.namespaces().any(|(_, there)| there.id == *namespace) {
                    return Err("there is no such namespace".to_owned());
                }
                if self.access.user(user).is_none() {
                    return Err(format!("there is no user {user:?}"));
                }
                grant.keys.sort_by(|one, other| one.topic.cmp(&other.topic));
                check_grant(user, grant)?;
            }
            (AuthEntryKey::Rule(..), AuthEntry::Rule) if before.is_some() => {}
            (AuthEntryKey::Rule(namespace, rule), AuthEntry::Rule) => self.check_new_rule(*namespace, rule)?,
            _ => return Err("the value does not match the kind of its key".to_owned()),
        }
        match entry.encode().len() > ENTRY_BYTES_MAX {
            true => Err(format!("more than {ENTRY_BYTES_MAX} bytes in one user, namespace, grant or document")),
            false => Ok(entry),
        }
    }

    fn check_new_rule(&self, namespace: NamespaceId, rule: &Rule) -> Result<(), String> {
        self.access
            .home_shards()
            .get(namespace)
            .filter(|_| namespace != system::NAMESPACE)
            .ok_or("there is no such namespace")?;
        // No shares: the limit belongs to one user.
        if self.access.rule_set(namespace, &rule.user).is_some_and(|set| set.count() >= RULES_PER_USER_MAX) {
            return Err(format!("the limit of {RULES_PER_USER_MAX} rules for one user is reached"));
        }
        rule.check()
    }

    fn check_removal(&self, key: &AuthEntryKey) -> Result<(), String> {
        match key {
            AuthEntryKey::NamespaceNext => Err("the namespace counter is read-only".to_owned()),
            AuthEntryKey::Namespace(name) if **name == *DEFAULT_NAMESPACE => {
                Err(format!("{DEFAULT_NAMESPACE:?} cannot be removed: clients of other protocols use it"))
            }
            _ => Ok(()),
        }
    }

    /// The rules that keep the delayed messages and wills of a disabled user stopped, once `key` has removed that user.
    /// They deny by default, because such a rule cuts no binding, and neither did the tag.
    fn denials_replacing(&self, key: &AuthEntryKey) -> Vec<Change> {
        let AuthEntryKey::User(name) = key else { return Vec::new() };
        if !self.access.user(name).is_some_and(|account| is_disabled(account)) {
            return Vec::new();
        }
        let rule =
            Rule { verdict: AuthDecision::DenyByDefault, ..Rule::allow(name, Action::Write, Kind::Topic, Names::Any) };
        let is_member =
            |id: &NamespaceId| self.access.grant(*id, name).is_some() || self.access.rule_set(*id, name).is_some();
        self.access.namespaces().map(|(_, namespace)| namespace.id).filter(is_member).map(|id| rule.put(id)).collect()
    }

    /// The grants and rules that must be removed together with `key`.
    fn grants_of(&self, key: &AuthEntryKey) -> Vec<AuthEntryKey> {
        let (namespace, name) = match key {
            AuthEntryKey::Namespace(name) => (self.access.namespace(name).map(|namespace| namespace.id), None),
            AuthEntryKey::User(name) => (None, Some(name)),
            _ => return Vec::new(),
        };
        let goes = |there: NamespaceId, user: &Arc<str>| namespace == Some(there) || name == Some(user);
        let grants = self.access.grants().filter(|(there, user, _)| goes(*there, user));
        // A user's delayed messages, wills and dead-letter routes outlast the user. If the denials that stop them went
        // with the user, the deletion would set them going again.
        let stays = |rule: &Rule| name.is_some() && (rule.verdict, rule.kind) == (AuthDecision::Deny, Kind::Topic);
        let rules = self.access.all_rules().filter(|(there, rule)| goes(*there, &rule.user) && !stays(rule));
        let grants = grants.map(|(there, user, _)| AuthEntryKey::Grant(there, user.clone()));
        grants.chain(rules.map(|(there, rule)| AuthEntryKey::Rule(there, rule.clone()))).collect()
    }

    /// The users and rules, which the catalog publishes.
    pub fn access(&self) -> Arc<Access> {
        self.access.clone()
    }
}

/// The estimated memory of an entry. Quotas and documents are free, because an operator needs them most when the memory
/// is full. Documents have a bound of their own.
fn memory_bytes(key: &AuthEntryKey, entry: Option<&AuthEntry>) -> u64 {
    let fixed_bytes = match entry {
        None | Some(AuthEntry::Quota(_) | AuthEntry::NamespaceNext(_) | AuthEntry::Document(_)) => return 0,
        Some(AuthEntry::Rule) => RULE_BYTES,
        Some(AuthEntry::User(_) | AuthEntry::Namespace(_)) => ROW_BYTES,
        Some(AuthEntry::Grant(grant)) => {
            ROW_BYTES + EXPRESSION_BYTES * expressions(grant).filter(|text| Pattern::is_compiled(text)).count() as u64
        }
    };
    fixed_bytes + (key.encode().len() + entry.map_or(0, |entry| entry.encode().len())) as u64
}

fn expressions(grant: &Grant) -> impl Iterator<Item = &Arc<str>> {
    let names = grant.names.iter().flat_map(|names| [&names.change, &names.write, &names.read]);
    names.chain(grant.keys.iter().flat_map(|keys| [&keys.write, &keys.read]))
}

fn check_grant(user: &str, grant: &Grant) -> Result<(), String> {
    if expressions(grant).any(|expression| expression.contains(char::is_control)) {
        return Err("the expression contains a control character".to_owned());
    }
    Expressions::compile(user, grant).map(drop).map_err(|error| error.to_string())
}

impl Coordinator for Registry {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, ..Properties::default() }
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// The right to alter a namespace covers the rules of that namespace. Every other entry belongs to the node.
    fn permits(&self, ctx: &Ctx, input: &Bytes) -> bool {
        let is_own_rule = |(key, _): &Change| matches!(key, AuthEntryKey::Rule(there, _) if *there == ctx.namespace);
        let has_only_own_rules =
            || read_ask(input).is_some_and(|(seen, changes)| seen.iter().chain(&changes).all(is_own_rule));
        (ctx.allows(Resource::Namespace, Action::Alter) && has_only_own_rules())
            || ctx.may(Resource::Node, Action::Alter)
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let decided = match read_ask(call.input) {
            None => Err("malformed request".to_owned()),
            Some((seen, _)) if seen.iter().any(|(key, entry)| self.access.entry(key) != *entry) => {
                Err("a concurrent request changed the object".to_owned())
            }
            Some((_, changes)) => self.decide(call.ctx, call.capacity, changes),
        };
        let mut answer = vec![u8::from(decided.is_err())];
        let pairs = match decided {
            Ok((pairs, outcomes)) => {
                varint::write_u64(&mut answer, outcomes.len() as u64);
                answer.extend(outcomes.iter().map(|outcome| *outcome as u8));
                pairs
            }
            Err(why) => {
                put_text(&mut answer, &why);
                Vec::new()
            }
        };
        Decision { pairs, ..call.reply(answer.into()) }
    }
}

impl StateStore for Registry {
    fn which(&self) -> u8 {
        ACCESS
    }

    /// Users belong to the site, and a mirror chooses which of them it takes.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        AuthEntryKey::decode(key).is_some_and(|key| value.is_none_or(|value| AuthEntry::decode(&key, value).is_some()))
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some(key) = AuthEntryKey::decode(&pair.key) else { return };
        let entry = pair.value.as_ref().and_then(|value| AuthEntry::decode(&key, value));
        self.take(key, entry);
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        let access = &self.access;
        for key in access.keys() {
            let value = access.entry(&key).map(|entry| entry.encode());
            emit(KvPair { key: key.encode(), value });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.access.entry(&AuthEntryKey::decode(key)?).map(|entry| entry.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::entries::{NameGrant, Namespace, UserDefinition};
    use crate::auth::{Principal, decide, documents};
    use crate::limits::capacity::Bound;
    use model::{ConnectionId, Now, RequestId};

    fn user(name: &str) -> AuthEntryKey {
        AuthEntryKey::User(name.into())
    }

    fn namespace(name: &str) -> Change {
        (AuthEntryKey::Namespace(name.into()), Some(AuthEntry::Namespace(Namespace::default())))
    }

    fn grant(namespace: u64, user: &str, write: &str) -> Change {
        let names = NameGrant { change: "".into(), write: write.into(), read: "".into(), nameless_topic: "".into() };
        let grant = Grant { names: Some(names), ..Grant::default() };
        (AuthEntryKey::Grant(NamespaceId(namespace), user.into()), Some(AuthEntry::Grant(grant)))
    }

    fn change_as(registry: &mut Registry, principal: Principal, changes: &[Change]) -> Result<Vec<Changed>, String> {
        change_within(registry, principal, &Capacity::default(), changes)
    }

    fn change_when_full(registry: &mut Registry, changes: &[Change]) -> Result<Vec<Changed>, String> {
        change_within(registry, Principal::System, &no_capacity(), changes)
    }

    fn change_within(
        registry: &mut Registry,
        principal: Principal,
        capacity: &Capacity,
        changes: &[Change],
    ) -> Result<Vec<Changed>, String> {
        let ctx = Ctx { principal, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };
        if !registry.permits(&ctx, &ask(&[], changes)) {
            return Err("not allowed".into());
        }
        let call = CoordinatorCall {
            now: Now::default(),
            ctx: &ctx,
            request_id: RequestId(1),
            input: &ask(&[], changes),
            capacity,
        };
        let decision = registry.handle(call);
        decision.pairs.iter().for_each(|pair| registry.apply(pair));
        read_answer(&decision.replies[0].2)
    }

    fn change(registry: &mut Registry, changes: &[Change]) -> Result<Vec<Changed>, String> {
        change_as(registry, Principal::System, changes)
    }

    fn snapshot(registry: &Registry) -> Vec<(Bytes, Option<Bytes>)> {
        let mut pairs = Vec::new();
        registry.snapshot(&mut |pair| pairs.push((pair.key, pair.value)));
        pairs
    }

    fn no_capacity() -> Capacity {
        Capacity::default().within(Bound { setting: "", bytes_max: 0, used_bytes: 0 })
    }

    #[test]
    fn namespace_ids_are_never_reused_even_after_a_restart() {
        let mut registry = Registry::new(1);
        let made = change(&mut registry, &[namespace("/"), namespace("a"), namespace("b")]);
        assert_eq!(made, Ok(vec![Changed::Made; 3]));
        assert_eq!(change(&mut registry, &[(AuthEntryKey::Namespace("b".into()), None)]), Ok(vec![Changed::Removed]));
        let mut again = Registry::new(1);
        snapshot(&registry).into_iter().for_each(|(key, value)| again.apply(&KvPair { key, value }));
        assert_eq!(snapshot(&again), snapshot(&registry));
        change(&mut again, &[namespace("b")]).unwrap();
        let ids: Vec<u64> = again.access.namespaces().map(|(_, namespace)| namespace.id.0).collect();
        assert_eq!(ids, [0, 1, 3]);
        assert!(change(&mut again, &[(AuthEntryKey::Namespace("/".into()), None)]).is_err());
    }

    #[test]
    fn a_grant_admits_a_user_and_is_removed_with_the_user() {
        let mut registry = Registry::new(1);
        let account = UserDefinition { credentials: vec!["secret".into()], ..UserDefinition::default() };
        let made = (user("ann"), Some(AuthEntry::User(account)));
        assert_eq!(
            change(&mut registry, &[namespace("/"), grant(0, "ann", ".*")]),
            Err("there is no user \"ann\"".into())
        );
        assert!(registry.access.is_empty(), "all or nothing");
        change(&mut registry, &[namespace("/"), namespace("a"), made.clone(), grant(0, "ann", "^mail")]).unwrap();
        let Some(Principal::User(ann)) = registry.access.principal(NamespaceId(0), "ann") else { panic!() };
        let queue = |name| Resource::Queue { namespace: NamespaceId(0), name };
        let may = |name, action| decide(&Principal::User(ann.clone()), NamespaceId(0), queue(name), action);
        assert_eq!((may("mail", Action::Write), may("mail", Action::Read)), (AuthDecision::Allow, AuthDecision::Deny));
        assert_eq!(registry.access.principal(NamespaceId(1), "ann"), None);
        assert_eq!(registry.access.principal(NamespaceId(0), "bob"), None);
        assert_eq!(
            change(&mut registry, &[(user("ann"), None), (user("ann"), None)]),
            Ok(vec![Changed::Removed, Changed::Missing])
        );
        change(&mut registry, &[made]).unwrap();
        assert_eq!(registry.access.principal(NamespaceId(0), "ann"), None, "a recreated user has no grants");
    }

    #[test]
    fn a_namespace_keeps_its_shard_when_its_settings_or_the_shard_count_change() {
        let mut registry = Registry::new(3);
        change(&mut registry, &["/", "a", "b", "c"].map(namespace)).unwrap();
        let mut again = Registry::new(5);
        snapshot(&registry).into_iter().for_each(|(key, value)| again.apply(&KvPair { key, value }));
        change(&mut again, &["b", "c", "d"].map(namespace)).unwrap();
        change(&mut again, &[(AuthEntryKey::Namespace("a".into()), None)]).unwrap();
        let shards = [0, 1, 2, 3, 4].map(|id| again.access.home_shards().get(NamespaceId(id)).map(|shard| shard.0));
        assert_eq!(shards, [Some(0), None, Some(2), Some(0), Some(4)]);
    }

    #[test]
    fn only_administrators_change_anything() {
        let mut registry = Registry::new(1);
        let account = |tags: &[&str]| {
            Some(AuthEntry::User(UserDefinition {
                tags: tags.iter().map(|tag| Arc::from(*tag)).collect(),
                ..UserDefinition::default()
            }))
        };
        let users = [(user("ann"), account(&["administrator"])), (user("bob"), account(&["management"]))];
        change(&mut registry, &[namespace("/"), users[0].clone(), users[1].clone()]).unwrap();
        change(&mut registry, &[grant(0, "ann", ""), grant(0, "bob", ".*")]).unwrap();
        let access = registry.access.clone();
        let who = |name| access.principal(NamespaceId(0), name).unwrap();
        assert_eq!(change_as(&mut registry, who("bob"), &[namespace("x")]), Err("not allowed".into()));
        assert_eq!(change_as(&mut registry, who("ann"), &[namespace("x")]), Ok(vec![Changed::Made]));
    }

    #[test]
    fn the_right_to_alter_a_namespace_covers_only_its_rules_and_ends_with_the_user() {
        let mut registry = Registry::new(1);
        let here = NamespaceId::DEFAULT;
        let rule = Rule::allow("ann", Action::Alter, Kind::Namespace, Names::Any);
        let made = (user("ann"), Some(AuthEntry::User(UserDefinition::default())));
        change(&mut registry, &[namespace("/"), namespace("a"), rule.put(here), made.clone()]).unwrap();
        let mut again = Registry::new(1);
        snapshot(&registry).into_iter().for_each(|(key, value)| again.apply(&KvPair { key, value }));
        let ann = again.access.principal(here, "ann").unwrap();
        assert_eq!(change_as(&mut again, ann.clone(), &[rule.put(here)]), Ok(vec![Changed::Replaced]));
        for foreign in [rule.put(NamespaceId(1)), made, grant(0, "ann", ".*")] {
            assert_eq!(change_as(&mut again, ann.clone(), &[rule.put(here), foreign]), Err("not allowed".into()));
        }
        change(&mut again, &[(user("ann"), None)]).unwrap();
        assert_eq!(again.access.rules(here).count(), 0);
    }

    #[test]
    fn without_memory_a_rule_can_be_removed_but_not_added() {
        let mut registry = Registry::new(1);
        let here = NamespaceId::DEFAULT;
        let [first, second] = ["ann", "bob"].map(|user| Rule::allow(user, Action::Read, Kind::Topic, Names::Any));
        change(&mut registry, &[first.put(here)]).unwrap();
        assert!(change_when_full(&mut registry, &[second.put(here)]).unwrap_err().contains("no memory"));
        change_when_full(&mut registry, &[first.put(here), first.remove(here)]).unwrap();
        assert_eq!(registry.held_bytes(), 0);
    }

    #[test]
    fn without_memory_a_grant_can_be_narrowed_but_no_user_can_be_added() {
        let mut registry = Registry::new(1);
        let [ann, bob] = ["ann", "bob"].map(|name| (user(name), Some(AuthEntry::User(UserDefinition::default()))));
        change(&mut registry, &[namespace("/")]).unwrap();
        let bytes_before = registry.held_bytes();
        change(&mut registry, &[ann, grant(0, "ann", ".*")]).unwrap();
        assert!(change_when_full(&mut registry, &[bob]).unwrap_err().contains("no memory"));
        change_when_full(&mut registry, &[grant(0, "ann", "^mail")]).unwrap();
        assert!(registry.held_bytes() > EXPRESSION_BYTES);
        change_when_full(&mut registry, &[(user("ann"), None)]).unwrap();
        assert_eq!(registry.held_bytes(), bytes_before);
    }

    #[test]
    fn documents_need_no_capacity_but_each_kind_has_a_bound() {
        let mut registry = Registry::new(1);
        let put = |kind, number: usize| documents::change(kind, &number.to_string(), Some(&"x".repeat(60_000)));
        let stored =
            (0..100).take_while(|number| change_when_full(&mut registry, &[put("a", *number)]).is_ok()).count();
        assert_eq!(stored, 69);
        assert_eq!(
            change_when_full(&mut registry, &[put("a", 0), put("b", 0)]),
            Ok(vec![Changed::Replaced, Changed::Made])
        );
        let mut again = Registry::new(1);
        snapshot(&registry).into_iter().for_each(|(key, value)| again.apply(&KvPair { key, value }));
        assert_eq!(["a", "b", "c"].map(|kind| again.access.documents.of_kind(kind).count()), [69, 1, 0]);
    }

    #[test]
    fn an_invalid_expression_is_rejected() {
        let mut registry = Registry::new(1);
        change(&mut registry, &[namespace("/"), (user("ann"), Some(AuthEntry::User(UserDefinition::default())))])
            .unwrap();
        assert!(change(&mut registry, &[grant(0, "ann", "(")]).unwrap_err().contains('('));
        assert_eq!(registry.access.grant(NamespaceId(0), "ann"), None);
    }
}
