// SPDX-License-Identifier: Apache-2.0
//! Brings a namespace's users, grants, rules, quotas and settings from its primary site to a mirror.
//!
//! Owns: the chunks, and which entries of the mirror a chunk may change. Must not know: the wire, or a site's role.
//!
//! A chunk holds everything about a range of names, so a name that the chunk lacks has left the namespace. Both
//! functions only read the access tables. The registry makes each change, under the rights of the link's user.
//!
//! An account that a link has carried has the setting [`FIRST_SITE`]: the site that made the account. Two accounts of
//! one name are the same user only if their first sites agree. A change after a switch therefore finds its way back.
//!
//! Invariants:
//! 1. A chunk changes nothing of an administrator, or of another user who only has the same name.
//! 2. No account gains the tag `administrator` or `superuser`.
//! 3. An account stays at its first site. That site also keeps the credentials while other namespaces rely on them.
//!
//! ```text
//! chunk: version u8 | first name text | 0, or 1 and the last name text | the namespace's name text
//!        | entries to the end, each { key, value }, both as varint length and bytes of `entries.rs`,
//!          with namespace id 0
//! ```
//! The namespace's own entries belong to the empty name, like the rules for everyone.

use super::access::{ADMINISTRATOR, Access, SUPERUSER, is_administrator};
use super::entries::{AuthEntry, AuthEntryKey, Namespace, UserDefinition};
use super::quotas::{Party, Subject};
use super::registry::{self, Change, DEFAULT_NAMESPACE};
use super::{Action, EVERYONE, Resource, audit};
use crate::api::command::Ctx;
use crate::format::v1::change;
use crate::format::v1::fields::{Fields, put_text};
use bytes::Bytes;
use model::partitioner::stable_hash;
use model::{NamespaceId, base64, varint};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

/// The setting of an account that names the site which made the account.
pub const FIRST_SITE: &str = "first_site";
/// The setting of an account that names the namespace of a client that names none.
pub const NAMESPACE_SETTING: &str = "namespace";

const VERSION: u8 = 1;
/// A chunk ends with the name that takes the chunk beyond this size.
const CHUNK_BYTES_TARGET: usize = 128 * 1024;
/// One user's 10,000 rules fit, unless they average more than 400 bytes. The export of a larger user fails.
const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The namespace id in a chunk.
const ANYWHERE: NamespaceId = NamespaceId(0);

type AuthEntries = BTreeMap<AuthEntryKey, AuthEntry>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The link's user is no administrator.
    Denied,
    NoNamespace,
    TooLarge {
        user: Arc<str>,
    },
    /// The chunk is malformed from this byte on, or holds an entry of a newer version.
    Malformed {
        at: usize,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Denied => out.write_str("users are not mirrored. Give the link's user the tag administrator"),
            Error::NoNamespace => out.write_str("the link's namespace does not exist"),
            Error::TooLarge { user } => {
                write!(out, "the rules of the user {user:?} exceed {CHUNK_BYTES_MAX} bytes. Remove some rules")
            }
            Error::Malformed { at } => {
                write!(out, "this site cannot read the other site's users (byte {at}). Upgrade this site")
            }
        }
    }
}

/// One connection's progress at the primary site. A new export sends every name once, and then the changed names.
#[derive(Debug, Default)]
pub struct Export {
    /// The tables whose changes are in `pass` and `changed`.
    seen: Option<Arc<Access>>,
    /// The running pass over all names goes on from this name.
    pass: Option<Arc<str>>,
    /// The trail of the tables bounds this set: a longer difference starts a pass.
    changed: BTreeSet<Arc<str>>,
}

/// One chunk, with a change for the sender's own registry.
#[derive(Debug)]
pub struct Exported {
    pub chunk: Bytes,
    /// The registry's input that gives the chunk's accounts their [`FIRST_SITE`]. A refusal needs no handling, because
    /// the change that has caused the refusal exports the accounts again.
    pub marking: Option<Bytes>,
}

/// The effect of one chunk at the mirror.
#[derive(Debug)]
pub struct Imported {
    /// The registry's input, or `None` if the mirror is up to date. After a refusal, import the chunk again.
    pub input: Option<Bytes>,
    /// The mirror has users of its own under these names. Those users, their grants and their rules stay as they are.
    pub kept: Vec<Arc<str>>,
    /// The primary site has revoked a credential of these users, which stays valid here: see invariants 1 and 3.
    pub outdated: Vec<Arc<str>>,
    changes: Vec<Change>,
}

/// The effect of an orphaned user at the primary site.
#[derive(Debug)]
pub struct Restored {
    /// Empty if this site agrees with the orphan.
    pub changes: Vec<Change>,
    /// The changes in words, without any secret.
    pub summary: String,
    /// The reason why the changes must not be made.
    pub conflict: Option<&'static str>,
}

impl Export {
    /// The next chunk about the caller's namespace, or `None` if nothing has changed. `site` is this site's id.
    ///
    /// # Errors
    /// The next call meets the same error, until the cause ends.
    pub fn next(&mut self, ctx: &Ctx, access: &Arc<Access>, site: &[u8]) -> Result<Option<Exported>, Error> {
        if self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, access)) && self.is_idle() {
            return Ok(None);
        }
        let view = View::of(ctx, access, site)?;
        self.track_changes(&view, access);
        if let Some(first) = self.pass.clone() {
            let (exported, last) = view.export(&first, None)?;
            // No name lies between a name and that name with one more zero byte.
            self.pass = last.map(|last| format!("{last}\0").into());
            return Ok(Some(exported));
        }
        let Some(name) = self.changed.first().cloned() else { return Ok(None) };
        let (exported, _) = view.export(&name, Some(&name))?;
        self.changed.remove(&name);
        Ok(Some(exported))
    }

    fn is_idle(&self) -> bool {
        self.pass.is_none() && self.changed.is_empty()
    }

    fn track_changes(&mut self, view: &View<'_>, access: &Arc<Access>) {
        let before = self.seen.replace(access.clone());
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, access)) {
            return;
        }
        match before.and_then(|before| before.trail.difference(&access.trail)) {
            Some(keys) => self.changed.extend(keys.iter().filter_map(|key| view.concerned_name(key))),
            None => {
                self.changed.clear();
                self.pass = Some(EVERYONE.into());
            }
        }
    }
}

/// Compares one chunk with the tables of the caller's namespace. `site` is this site's id.
///
/// # Errors
/// The caller is no administrator, or the chunk is malformed.
pub fn import(ctx: &Ctx, access: &Access, site: &[u8], chunk: &[u8]) -> Result<Imported, Error> {
    let view = View::of(ctx, access, site)?;
    let AuthChunk { first, last, mut by_name } = view.decode(chunk)?;
    for name in view.names_from(&first).take_while(|name| last.as_ref().is_none_or(|last| name <= last)) {
        by_name.entry(name).or_default();
    }
    let mut changes = Vec::new();
    let mut kept = Vec::new();
    let mut outdated = Vec::new();
    let mut shared_names = None;
    for (name, mut wanted) in by_name {
        let key = AuthEntryKey::User(name.clone());
        let mut present = view.entries_of(&name);
        let here = access.user(&name);
        let there = account_in(&wanted, &key);
        let is_same_user = |here: &UserDefinition| match there {
            Some(there) => there.settings.get(FIRST_SITE) == Some(view.first_site(here)),
            None => here.settings.contains_key(FIRST_SITE),
        };
        let has_revoked = here.zip(there).is_some_and(|(here, there)| {
            is_same_user(here) && here.credentials.iter().any(|credential| !there.credentials.contains(credential))
        });
        if here.is_some_and(|here| is_administrator(here) || !is_same_user(here)) {
            if has_revoked {
                outdated.push(name.clone());
            }
            if !wanted.is_empty() {
                kept.push(name);
            }
            continue;
        }
        // An account that has left its first site stays there, and so does an account that other namespaces rely on.
        let is_own = here.is_some_and(|here| *view.first_site(here) == view.site);
        let mut is_shared = || shared_names.get_or_insert_with(|| view.names_elsewhere()).contains(&name);
        let stays = if there.is_none() { here.is_some() && (is_own || is_shared()) } else { is_own && is_shared() };
        if stays && has_revoked {
            outdated.push(name.clone());
        }
        if stays || (here.is_none() && there.is_none() && *name != *EVERYONE) {
            for entries in [&mut wanted, &mut present] {
                entries.retain(|key, _| matches!(key, AuthEntryKey::Grant(..) | AuthEntryKey::Rule(..)));
            }
        }
        // The removals come first, because the removal of an account takes most rules of its name along.
        let is_removed = present.contains_key(&key) && !wanted.contains_key(&key);
        changes.extend(present.keys().filter(|key| !wanted.contains_key(key)).map(|key| (key.clone(), None)));
        let differing = wanted.into_iter().filter(|(key, entry)| is_removed || present.get(key) != Some(entry));
        changes.extend(differing.map(|(key, entry)| (key, Some(entry))));
    }
    Ok(Imported { input: view.ask(&changes), kept, outdated, changes })
}

/// Compares an orphaned definition with this site's tables, under the rules of [`import`]. `None` if it is no user.
///
/// # Errors
/// As for [`import`].
pub fn restore(ctx: &Ctx, access: &Access, site: &[u8], orphan: &Bytes) -> Result<Option<Restored>, Error> {
    let Ok(orphan) = change::Change::decode(orphan) else { return Ok(None) };
    let Some(change::Change::User { name, chunk }) = orphan.unwrapped() else { return Ok(None) };
    let Imported { changes, kept, outdated, .. } = import(ctx, access, site, &chunk)?;
    let own = View::of(ctx, access, site)?.digest(&name);
    let is_unchanged = match orphan {
        change::Change::Changed { base, .. } => base.is_some() && base == own,
        _ => own.is_none(),
    };
    let conflict = if !kept.is_empty() || !outdated.is_empty() {
        Some("the account of that name belongs to this site, and no link may change it")
    } else {
        (!is_unchanged && !changes.is_empty()).then_some("both sites have changed it")
    };
    let words = changes.iter().map(|(key, entry)| {
        let (object, change, values) = audit::describe(access, &[], key, entry.as_ref());
        format!("{object} {change}{}", values.new.map(|new| format!(" ({new})")).unwrap_or_default())
    });
    Ok(Some(Restored { summary: Vec::from_iter(words).join("; "), changes, conflict }))
}

fn account_in<'a>(entries: &'a AuthEntries, key: &AuthEntryKey) -> Option<&'a UserDefinition> {
    if let AuthEntry::User(account) = entries.get(key)? { Some(account) } else { None }
}

struct AuthChunk {
    first: Arc<str>,
    last: Option<Arc<str>>,
    /// The entries as this site would store them.
    by_name: BTreeMap<Arc<str>, AuthEntries>,
}

/// The access tables from the side of one namespace.
pub(crate) struct View<'a> {
    access: &'a Access,
    id: NamespaceId,
    name: Arc<str>,
    site: Arc<str>,
}

impl<'a> View<'a> {
    fn of(ctx: &Ctx, access: &'a Access, site: &[u8]) -> Result<View<'a>, Error> {
        if !ctx.allows(Resource::Node, Action::Alter) {
            return Err(Error::Denied);
        }
        Ok(View::new(access, ctx.namespace).ok_or(Error::NoNamespace)?.at(site))
    }

    /// `None` if the namespace does not exist. A chunk also needs [`View::at`].
    pub(crate) fn new(access: &'a Access, id: NamespaceId) -> Option<View<'a>> {
        let default = || (id == NamespaceId::DEFAULT).then(|| DEFAULT_NAMESPACE.into());
        Some(View { access, id, name: access.namespace_name(id).cloned().or_else(default)?, site: Arc::default() })
    }

    pub(crate) fn at(self, site: &[u8]) -> View<'a> {
        View { site: base64::write_id(site).into(), ..self }
    }

    /// The next of the names of [`View::names_from`].
    pub(crate) fn name_after(&self, name: Option<&Arc<str>>) -> Option<Arc<str>> {
        name.map_or_else(|| Some(EVERYONE.into()), |name| self.access.next_name(self.id, Bound::Excluded(name)))
    }

    pub(crate) fn is_administrator(&self, name: &str) -> bool {
        self.access.user(name).is_some_and(|account| is_administrator(account))
    }

    /// False for an account that has never left this site.
    pub(crate) fn is_mirrored(&self, name: &str) -> bool {
        self.access.user(name).is_none_or(|account| account.settings.contains_key(FIRST_SITE))
    }

    /// Covers a member's entries without the parts that a link translates, so it is equal at two level sites.
    pub(crate) fn digest(&self, name: &Arc<str>) -> Option<u64> {
        let anywhere = View { access: self.access, id: ANYWHERE, name: DEFAULT_NAMESPACE.into(), site: Arc::default() };
        let has_quotas = **name == *EVERYONE || self.access.user(name).is_some();
        let mut bytes = Vec::new();
        put_text(&mut bytes, name);
        for (key, mut entry) in self.entries_of(name) {
            match &mut entry {
                AuthEntry::Namespace(row) if row.settings.is_empty() => continue,
                AuthEntry::Quota(_) if !has_quotas => continue,
                AuthEntry::User(account) => {
                    account.settings.extend([FIRST_SITE, NAMESPACE_SETTING].map(|it| (it.into(), "".into())))
                }
                _ => {}
            }
            let (key, entry) = anywhere.translated(&self.name, key, entry)?;
            put_entry(&mut bytes, key, entry);
        }
        self.is_member(name).then(|| stable_hash(&bytes))
    }

    /// The chunk about one name. `None` for a user that is too large for a link, of which the link warns.
    pub(crate) fn chunk_of(&self, name: &Arc<str>) -> Option<Bytes> {
        self.export(name, Some(name)).ok().map(|(exported, _)| exported.chunk)
    }

    fn first_site<'b>(&'b self, account: &'b UserDefinition) -> &'b Arc<str> {
        account.settings.get(FIRST_SITE).unwrap_or(&self.site)
    }

    /// The names with a grant or a rule in the namespace, and the empty name, in order.
    fn names_from(&self, first: &Arc<str>) -> impl Iterator<Item = Arc<str>> {
        let start = match **first == *EVERYONE {
            true => Some(first.clone()),
            false => self.access.next_name(self.id, Bound::Included(first)),
        };
        std::iter::successors(start, |name| self.access.next_name(self.id, Bound::Excluded(name)))
    }

    pub(crate) fn is_member(&self, name: &str) -> bool {
        name == EVERYONE || self.access.grant(self.id, name).is_some() || self.access.rule_set(self.id, name).is_some()
    }

    /// The names with a grant or a rule in any other namespace.
    fn names_elsewhere(&self) -> BTreeSet<Arc<str>> {
        let grants = self.access.grants().map(|(there, user, _)| (there, user));
        let all = grants.chain(self.access.all_rules().map(|(there, rule)| (there, &rule.user)));
        all.filter(|(there, _)| *there != self.id).map(|(_, user)| user.clone()).collect()
    }

    /// The name to which an entry belongs. `None` for an entry of the node or of another namespace.
    fn name_of(&self, key: &AuthEntryKey) -> Option<Arc<str>> {
        match key {
            AuthEntryKey::Namespace(name) => (*name == self.name).then(|| EVERYONE.into()),
            AuthEntryKey::Quota(subject, _) => match subject.parts().first()? {
                (Party::Namespace, Some(name)) if *name == self.name => Some(EVERYONE.into()),
                (Party::User, Some(name)) if **name != *EVERYONE => Some(name.clone()),
                _ => None,
            },
            AuthEntryKey::User(name) => Some(name.clone()),
            AuthEntryKey::Grant(there, user) => (*there == self.id).then(|| user.clone()),
            AuthEntryKey::Rule(there, rule) => (*there == self.id).then(|| rule.user.clone()),
            AuthEntryKey::NamespaceNext | AuthEntryKey::Document(..) => None,
        }
    }

    /// Like `name_of`, but keeps the names of other namespaces' users at this site.
    fn concerned_name(&self, key: &AuthEntryKey) -> Option<Arc<str>> {
        let is_of_namespace = matches!(key, AuthEntryKey::Grant(..) | AuthEntryKey::Rule(..));
        self.name_of(key).filter(|name| is_of_namespace || self.is_member(name))
    }

    fn entries_of(&self, name: &Arc<str>) -> AuthEntries {
        let (own, subject) = match **name == *EVERYONE {
            true => (AuthEntryKey::Namespace(self.name.clone()), Subject::named(Party::Namespace, &self.name)),
            false => (AuthEntryKey::User(name.clone()), Subject::named(Party::User, name)),
        };
        let quotas = self.access.quotas.beginning_with(&subject).flat_map(|(subject, amounts)| {
            amounts.keys().map(move |measure| AuthEntryKey::Quota(subject.clone(), *measure))
        });
        let rules = self.access.rules_of(self.id, name).map(|rule| AuthEntryKey::Rule(self.id, rule.clone()));
        let keys = [own, AuthEntryKey::Grant(self.id, name.clone())].into_iter().chain(quotas).chain(rules);
        keys.filter_map(|key| self.access.entry(&key).map(|entry| (key, entry))).collect()
    }

    /// The registry's input for these changes, which fails if any of their entries has changed meanwhile.
    fn ask(&self, changes: &[Change]) -> Option<Bytes> {
        let seen: Vec<Change> = changes.iter().map(|(key, _)| (key.clone(), self.access.entry(key))).collect();
        (!changes.is_empty()).then(|| registry::ask(&seen, changes))
    }

    /// Encodes the names from `first` to `last`, as far as one chunk goes. Also returns the last name of the chunk.
    fn export(&self, first: &Arc<str>, last: Option<&Arc<str>>) -> Result<(Exported, Option<Arc<str>>), Error> {
        let mut body = Vec::new();
        let mut marks = Vec::new();
        let mut end = last.cloned();
        for name in self.names_from(first).take_while(|name| last.is_none_or(|last| name <= last)) {
            for (key, mut entry) in self.entries_of(&name) {
                if let AuthEntry::User(account) = &mut entry {
                    let is_new = !account.settings.contains_key(FIRST_SITE);
                    account.settings.entry(FIRST_SITE.into()).or_insert_with(|| self.site.clone());
                    if is_new && !is_administrator(account) {
                        marks.push((key.clone(), Some(AuthEntry::User(account.clone()))));
                    }
                }
                put_entry(&mut body, key, entry);
            }
            if body.len() > CHUNK_BYTES_MAX {
                return Err(Error::TooLarge { user: name });
            }
            if body.len() > CHUNK_BYTES_TARGET {
                end = Some(name);
                break;
            }
        }
        let mut chunk = vec![VERSION];
        put_text(&mut chunk, first);
        chunk.push(u8::from(end.is_some()));
        end.iter().chain([&self.name]).for_each(|text| put_text(&mut chunk, text));
        chunk.append(&mut body);
        Ok((Exported { chunk: chunk.into(), marking: self.ask(&marks) }, end))
    }

    fn decode(&self, chunk: &[u8]) -> Result<AuthChunk, Error> {
        let mut fields = Fields::of(chunk);
        let version = fields.u8();
        fields.require(version == VERSION);
        let first = fields.text();
        let last = (fields.u8() != 0).then(|| fields.text());
        let primary_name = fields.text();
        let mut by_name = BTreeMap::<_, AuthEntries>::new();
        while !fields.is_empty() {
            let [key, value] = [(); 2].map(|()| {
                let bytes = fields.count(1);
                fields.bytes(bytes)
            });
            let entry = AuthEntryKey::decode(key).and_then(|key| Some((AuthEntry::decode(&key, value)?, key)));
            let entry = entry.and_then(|(entry, key)| self.translated(&primary_name, key, entry));
            let named = entry.and_then(|entry| Some((self.name_of(&entry.0)?, entry)));
            match named.filter(|(name, _)| first <= *name && last.as_ref().is_none_or(|last| name <= last)) {
                Some((name, (key, entry))) => drop(by_name.entry(name).or_default().insert(key, entry)),
                None => fields.require(false),
            }
        }
        fields.end().map_err(|at| Error::Malformed { at })?;
        // The default namespace may lack its row at the primary site, but no chunk removes a namespace.
        let row = AuthEntryKey::Namespace(self.name.clone());
        if let Some(entry) = self.access.entry(&row).filter(|_| *first == *EVERYONE) {
            by_name.entry(first.clone()).or_default().entry(row).or_insert(entry);
        }
        Ok(AuthChunk { first, last, by_name })
    }

    /// Moves an entry from the primary site's namespace into this site's namespace.
    /// `None` for an entry that no chunk holds.
    fn translated(&self, primary_name: &str, key: AuthEntryKey, entry: AuthEntry) -> Option<(AuthEntryKey, AuthEntry)> {
        Some(match (key, entry) {
            (AuthEntryKey::Namespace(_), AuthEntry::Namespace(Namespace { settings, .. })) => {
                let shard = self.access.home_shards().get(self.id).unwrap_or_default();
                (
                    AuthEntryKey::Namespace(self.name.clone()),
                    AuthEntry::Namespace(Namespace { id: self.id, shard, settings }),
                )
            }
            (AuthEntryKey::Quota(subject, measure), entry) if matches!(subject.parts(), [(Party::Namespace, _)]) => {
                (AuthEntryKey::Quota(Subject::named(Party::Namespace, &self.name), measure), entry)
            }
            (key @ AuthEntryKey::User(_), AuthEntry::User(mut account)) => {
                account.settings.get(FIRST_SITE)?;
                account.settings.remove(super::roles::ROLE_SETTING);
                account.tags.retain(|tag| ![ADMINISTRATOR, SUPERUSER].contains(&&**tag));
                let default = account.settings.get(NAMESPACE_SETTING).map_or(DEFAULT_NAMESPACE, |name| &**name);
                if default == primary_name && *primary_name != *self.name {
                    account.settings.insert(NAMESPACE_SETTING.into(), self.name.clone());
                }
                (key, AuthEntry::User(account))
            }
            (AuthEntryKey::Grant(_, user), entry) => (AuthEntryKey::Grant(self.id, user), entry),
            (AuthEntryKey::Rule(_, rule), entry) => (AuthEntryKey::Rule(self.id, rule), entry),
            other => other,
        })
    }
}

/// Appends an entry without the ids that only this site knows.
fn put_entry(out: &mut Vec<u8>, key: AuthEntryKey, entry: AuthEntry) {
    let key = match key {
        AuthEntryKey::Grant(_, user) => AuthEntryKey::Grant(ANYWHERE, user),
        AuthEntryKey::Rule(_, rule) => AuthEntryKey::Rule(ANYWHERE, rule),
        key => key,
    };
    let entry = match entry {
        AuthEntry::Namespace(Namespace { settings, .. }) => {
            AuthEntry::Namespace(Namespace { settings, ..Namespace::default() })
        }
        entry => entry,
    };
    for bytes in [key.encode(), entry.encode()] {
        varint::write_u64(out, bytes.len() as u64);
        out.extend_from_slice(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::coordinator::{Coordinator, CoordinatorCall, StateStore};
    use crate::auth::entries::{Grant, NameGrant};
    use crate::auth::quotas::{Amount, Measure};
    use crate::auth::registry::{Registry, read_answer};
    use crate::auth::{Kind, Names, Principal, Rule};
    use model::{ConnectionId, Now, RequestId};
    use proptest::prelude::*;

    struct Site {
        id: [u8; 1],
        registry: Registry,
        ctx: Ctx,
        export: Export,
    }

    impl Site {
        /// The last namespace is the linked one.
        fn new(id: u8, namespaces: &[&str]) -> Site {
            let namespace = NamespaceId(namespaces.len() as u64 - 1);
            let ctx = Ctx { principal: Principal::System, namespace, connection: ConnectionId(1) };
            let mut site = Site { id: [id], registry: Registry::new(2), ctx, export: Export::default() };
            let row = |name: &&str| {
                (AuthEntryKey::Namespace((*name).into()), Some(AuthEntry::Namespace(Namespace::default())))
            };
            site.change(namespaces.iter().map(row));
            site
        }

        fn access(&self) -> Arc<Access> {
            self.registry.access()
        }

        fn submit(&mut self, input: &Bytes) {
            let call = CoordinatorCall {
                now: Now::default(),
                ctx: &self.ctx,
                request_id: RequestId(1),
                input,
                capacity: &Default::default(),
            };
            let decision = self.registry.handle(call);
            decision.pairs.iter().for_each(|pair| self.registry.apply(pair));
            read_answer(&decision.replies[0].2).unwrap();
        }

        fn change(&mut self, changes: impl IntoIterator<Item = Change>) {
            self.submit(&registry::ask(&[], &changes.into_iter().collect::<Vec<_>>()));
        }

        fn add(&mut self, name: &str, password: &str, tags: &[&str]) {
            let tags = tags.iter().map(|tag| Arc::from(*tag)).collect();
            let before = self.access().user(name).map(|account| (**account).clone()).unwrap_or_default();
            let account = UserDefinition { credentials: vec![password.into()], tags, ..before };
            self.change([
                (AuthEntryKey::User(name.into()), Some(AuthEntry::User(account))),
                grant(self.ctx.namespace, name),
            ]);
        }

        fn password(&self, name: &str) -> Option<String> {
            self.access().user(name).map(|account| account.credentials[0].to_string())
        }

        fn admits(&self, name: &str) -> bool {
            self.access().principal(self.ctx.namespace, name).is_some()
        }

        /// Returns the number of chunks, and the names that the mirror has kept.
        fn send_to(&mut self, mirror: &mut Site) -> (usize, BTreeSet<Arc<str>>) {
            let mut count = 0;
            let mut kept = BTreeSet::new();
            while let Some(exported) = self.export.next(&self.ctx, &self.access(), &self.id).unwrap() {
                exported.marking.iter().for_each(|input| self.submit(input));
                let imported = import(&mirror.ctx, &mirror.access(), &mirror.id, &exported.chunk).unwrap();
                imported.input.iter().for_each(|input| mirror.submit(input));
                assert!(import(&mirror.ctx, &mirror.access(), &mirror.id, &exported.chunk).unwrap().input.is_none());
                kept.extend(imported.kept);
                count += 1;
            }
            (count, kept)
        }
    }

    fn grant(namespace: NamespaceId, user: &str) -> Change {
        let names = NameGrant { change: "".into(), write: ".*".into(), read: "".into(), nameless_topic: "".into() };
        (
            AuthEntryKey::Grant(namespace, user.into()),
            Some(AuthEntry::Grant(Grant { names: Some(names), ..Grant::default() })),
        )
    }

    fn quota(party: Party, name: &str) -> Change {
        (AuthEntryKey::Quota(Subject::named(party, name), Measure::BytesIn), Some(AuthEntry::Quota(Amount::of(5.0))))
    }

    fn removal(name: &str) -> Change {
        (AuthEntryKey::User(name.into()), None)
    }

    fn pair() -> (Site, Site) {
        (Site::new(1, &["/", "shop"]), Site::new(2, &["/", "other", "standby"]))
    }

    #[test]
    fn users_rules_quotas_and_policies_follow_into_a_namespace_of_another_name() {
        let (mut primary, mut mirror) = pair();
        let rule = Rule::allow(EVERYONE, Action::Read, Kind::Topic, Names::Any);
        let row = Namespace { settings: [("policy".into(), "x".into())].into(), ..Namespace::default() };
        let settings = [(NAMESPACE_SETTING.into(), "shop".into())].into();
        primary.change([(
            AuthEntryKey::User("ann".into()),
            Some(AuthEntry::User(UserDefinition { settings, ..UserDefinition::default() })),
        )]);
        primary.add("ann", "1", &["administrator", "management", "superuser"]);
        primary.change([(AuthEntryKey::User("stranger".into()), Some(AuthEntry::User(UserDefinition::default())))]);
        primary.change([rule.put(primary.ctx.namespace), quota(Party::User, "ann"), quota(Party::Namespace, "shop")]);
        primary.change([(AuthEntryKey::Namespace("shop".into()), Some(AuthEntry::Namespace(row.clone())))]);
        primary.send_to(&mut mirror);
        let access = mirror.access();
        let ann = access.user("ann").unwrap();
        assert_eq!((&ann.tags[..], &*ann.settings[NAMESPACE_SETTING]), (&["management".into()][..], "standby"));
        assert_eq!(access.namespace("standby").unwrap().settings, row.settings);
        assert!(access.user("stranger").is_none());
        for (key, entry) in [rule.put(NamespaceId(2)), quota(Party::User, "ann"), quota(Party::Namespace, "standby")] {
            assert_eq!(access.entry(&key), entry, "{key:?}");
        }
        primary.change([removal("stranger")]);
        assert_eq!(primary.send_to(&mut mirror).0, 0, "the mirror learns no foreign name");
        primary.change([removal("ann"), rule.remove(primary.ctx.namespace)]);
        assert_eq!(primary.send_to(&mut mirror).0, 2);
        let access = mirror.access();
        assert_eq!((access.user("ann"), access.rules(NamespaceId(2)).count()), (None, 0));
        assert_eq!(access.entry(&quota(Party::User, "ann").0), None);
    }

    #[test]
    fn a_local_user_is_neither_overwritten_nor_granted_nor_removed() {
        let (mut primary, mut mirror) = pair();
        primary.add("ann", "home", &[]);
        mirror.add("ann", "local", &[]);
        mirror.change([(grant(mirror.ctx.namespace, "ann").0, None)]);
        mirror.add("monitor", "local", &[]);
        assert_eq!(primary.send_to(&mut mirror).1, ["ann".into()].into());
        assert_eq!((mirror.password("ann"), mirror.admits("ann")), (Some("local".into()), false));
        assert!(mirror.admits("monitor"));
    }

    #[test]
    fn changes_after_a_promotion_return_to_the_first_site_unless_other_namespaces_rely_on_the_account() {
        let (mut first, mut second) = pair();
        ["ann", "bob", "shared"].iter().for_each(|name| first.add(name, "old", &[]));
        first.change([grant(NamespaceId::DEFAULT, "shared")]);
        first.send_to(&mut second);
        ["ann", "shared", "newcomer"].iter().for_each(|name| second.add(name, "new", &[]));
        second.change([removal("bob")]);
        assert!(second.send_to(&mut first).1.is_empty());
        let passwords = ["ann", "bob", "shared", "newcomer"].map(|name| first.password(name).unwrap());
        assert_eq!(passwords, ["new", "old", "old", "new"]);
        assert!(!first.admits("bob") && first.admits("newcomer"));
    }

    #[test]
    fn a_pass_of_several_chunks_removes_the_users_that_left_while_the_link_was_down() {
        let (mut primary, mut mirror) = pair();
        let names: Vec<String> = (0..40).map(|number| format!("device {number}")).collect();
        names.iter().for_each(|name| primary.add(name, &"x".repeat(10_000), &[]));
        primary.send_to(&mut mirror);
        primary.change(names.iter().step_by(3).map(|name| removal(name)));
        primary.export = Export::default();
        assert_eq!(primary.send_to(&mut mirror).0, 2);
        assert!(names.iter().all(|name| mirror.password(name) == primary.password(name)));
    }

    #[test]
    fn only_an_administrator_exports_or_imports() {
        let (mut primary, _) = pair();
        primary.add("ann", "1", &[]);
        let access = primary.access();
        let principal = primary.access().principal(primary.ctx.namespace, "ann").unwrap();
        let ctx = Ctx { principal, ..primary.ctx };
        assert_eq!(primary.export.next(&ctx, &access, &[1]).unwrap_err(), Error::Denied);
        assert_eq!(import(&ctx, &access, &[1], &[]).unwrap_err(), Error::Denied);
    }

    proptest! {
        #[test]
        fn any_change_of_a_chunk_is_read_or_refused(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let (mut primary, mirror) = pair();
            primary.add("ann", "1", &[]);
            let access = primary.access();
            let mut chunk = primary.export.next(&primary.ctx, &access, &[1]).unwrap().unwrap().chunk.to_vec();
            let at = at.index(chunk.len());
            chunk[at] = byte;
            let _ = import(&mirror.ctx, &mirror.access(), &[2], &chunk);
        }
    }
}
