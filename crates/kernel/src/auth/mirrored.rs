// SPDX-License-Identifier: Apache-2.0
//! Brings a namespace's users, grants, rules, quotas and settings from its home site to a mirror.
//!
//! Owns: the pieces, and which facts of the mirror a piece may change. Must not know: the wire, or a site's role.
//!
//! A piece holds everything about a range of names, so a name that the piece lacks has left the namespace. Both
//! functions only read the access tables. The registry makes each change, under the rights of the link's user.
//!
//! An account that a link has carried has the setting [`FIRST_SITE`]: the site that made the account. Two accounts of
//! one name are the same user only if their first sites agree. A change after a switch therefore finds its way back.
//!
//! Invariants:
//! 1. A piece changes nothing of an administrator, or of another user who only has the same name.
//! 2. No account gains the tag `administrator` or `superuser`.
//! 3. An account stays at its first site. That site also keeps the credentials while other namespaces rely on them.
//!
//! ```text
//! piece: version u8 | first name text | 0, or 1 and the last name text | the namespace's name text
//!        | facts to the end, each { key, value }, both as varint length and bytes of `entries.rs`, with namespace id 0
//! ```
//! The namespace's own facts belong to the empty name, like the rules for everyone.

use super::access::{ADMINISTRATOR, Access, SUPERUSER, is_administrator};
use super::entries::{Account, Fact, FactKey, Namespace};
use super::quotas::{Party, Subject};
use super::registry::{self, Change, DEFAULT_NAMESPACE};
use super::{Action, EVERYONE, Resource};
use crate::api::command::Ctx;
use crate::format::v1::fields::{Fields, put_text};
use bytes::Bytes;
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
/// A piece ends with the name that takes the piece beyond this size.
const PIECE_BYTES_TARGET: usize = 128 * 1024;
/// One user's 10,000 rules fit, unless they average more than 400 bytes. The export of a larger user fails.
const PIECE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The namespace id in a piece.
const ANYWHERE: NamespaceId = NamespaceId(0);

type Facts = BTreeMap<FactKey, Fact>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The link's user is no administrator.
    Denied,
    NoNamespace,
    TooLarge {
        user: Arc<str>,
    },
    /// The piece is malformed from this byte on, or holds a fact of a newer version.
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
                write!(out, "the rules of the user {user:?} exceed {PIECE_BYTES_MAX} bytes. Remove some rules")
            }
            Error::Malformed { at } => {
                write!(out, "this site cannot read the other site's users (byte {at}). Upgrade this site")
            }
        }
    }
}

/// One connection's progress at the home site. A new export sends every name once, and then the changed names.
#[derive(Debug, Default)]
pub struct Export {
    /// The tables whose changes are in `pass` and `changed`.
    seen: Option<Arc<Access>>,
    /// The running pass over all names goes on from this name.
    pass: Option<Arc<str>>,
    /// The trail of the tables bounds this set: a longer difference starts a pass.
    changed: BTreeSet<Arc<str>>,
}

/// One piece, with a change for the sender's own registry.
#[derive(Debug)]
pub struct Exported {
    pub piece: Bytes,
    /// The registry's input that gives the piece's accounts their [`FIRST_SITE`]. A refusal needs no handling, because
    /// the change that has caused the refusal exports the accounts again.
    pub marking: Option<Bytes>,
}

/// The effect of one piece at the mirror.
#[derive(Debug)]
pub struct Imported {
    /// The registry's input, or `None` if the mirror is up to date. After a refusal, import the piece again.
    pub input: Option<Bytes>,
    /// The mirror has users of its own under these names. Those users, their grants and their rules stay as they are.
    pub kept: Vec<Arc<str>>,
}

impl Export {
    /// The next piece about the caller's namespace, or `None` if nothing has changed. `site` is this site's id.
    ///
    /// # Errors
    /// The next call meets the same error, until the cause ends.
    pub fn next(&mut self, ctx: &Ctx, access: &Arc<Access>, site: &[u8]) -> Result<Option<Exported>, Error> {
        if self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, access)) && self.is_idle() {
            return Ok(None);
        }
        let view = View::of(ctx, access, site)?;
        self.note_changes(&view, access);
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

    fn note_changes(&mut self, view: &View<'_>, access: &Arc<Access>) {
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

/// Compares one piece with the tables of the caller's namespace. `site` is this site's id.
///
/// # Errors
/// The caller is no administrator, or the piece is malformed.
pub fn import(ctx: &Ctx, access: &Access, site: &[u8], piece: &[u8]) -> Result<Imported, Error> {
    let view = View::of(ctx, access, site)?;
    let Piece { first, last, mut by_name } = view.decode(piece)?;
    for name in view.names_from(&first).take_while(|name| last.as_ref().is_none_or(|last| name <= last)) {
        by_name.entry(name).or_default();
    }
    let mut changes = Vec::new();
    let mut kept = Vec::new();
    let mut shared_names = None;
    for (name, mut wanted) in by_name {
        let key = FactKey::User(name.clone());
        let mut present = view.facts_of(&name);
        let here = access.user(&name);
        let there = account_in(&wanted, &key);
        let is_same_user = |here: &Account| match there {
            Some(there) => there.settings.get(FIRST_SITE) == Some(view.first_site(here)),
            None => here.settings.contains_key(FIRST_SITE),
        };
        if here.is_some_and(|here| is_administrator(here) || !is_same_user(here)) {
            if !wanted.is_empty() {
                kept.push(name);
            }
            continue;
        }
        // An account that has left its first site stays there, and so does an account that other namespaces rely on.
        let is_own = here.is_some_and(|here| *view.first_site(here) == view.site);
        let mut is_shared = || shared_names.get_or_insert_with(|| view.names_elsewhere()).contains(&name);
        let stays = if there.is_none() { here.is_some() && (is_own || is_shared()) } else { is_own && is_shared() };
        if stays || (here.is_none() && there.is_none() && *name != *EVERYONE) {
            for facts in [&mut wanted, &mut present] {
                facts.retain(|key, _| matches!(key, FactKey::Grant(..) | FactKey::Rule(..)));
            }
        }
        // The removals come first, because the removal of an account takes all rules of its name along.
        let is_removed = present.contains_key(&key) && !wanted.contains_key(&key);
        changes.extend(present.keys().filter(|key| !wanted.contains_key(key)).map(|key| (key.clone(), None)));
        let differing = wanted.into_iter().filter(|(key, fact)| is_removed || present.get(key) != Some(fact));
        changes.extend(differing.map(|(key, fact)| (key, Some(fact))));
    }
    Ok(Imported { input: view.ask(&changes), kept })
}

fn account_in<'a>(facts: &'a Facts, key: &FactKey) -> Option<&'a Account> {
    if let Fact::User(account) = facts.get(key)? { Some(account) } else { None }
}

struct Piece {
    first: Arc<str>,
    last: Option<Arc<str>>,
    /// The facts as this site would store them.
    by_name: BTreeMap<Arc<str>, Facts>,
}

/// The access tables from the side of one namespace.
struct View<'a> {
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
        let default = || (ctx.namespace == NamespaceId::DEFAULT).then(|| DEFAULT_NAMESPACE.into());
        let name = access.namespace_name(ctx.namespace).cloned().or_else(default).ok_or(Error::NoNamespace)?;
        Ok(View { access, id: ctx.namespace, name, site: base64::write_id(site).into() })
    }

    fn first_site<'b>(&'b self, account: &'b Account) -> &'b Arc<str> {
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

    fn is_member(&self, name: &str) -> bool {
        name == EVERYONE || self.access.grant(self.id, name).is_some() || self.access.rule_set(self.id, name).is_some()
    }

    /// The names with a grant or a rule in any other namespace.
    fn names_elsewhere(&self) -> BTreeSet<Arc<str>> {
        let grants = self.access.grants().map(|(there, user, _)| (there, user));
        let all = grants.chain(self.access.all_rules().map(|(there, rule)| (there, &rule.user)));
        all.filter(|(there, _)| *there != self.id).map(|(_, user)| user.clone()).collect()
    }

    /// The name to which a fact belongs. `None` for a fact of the node or of another namespace.
    fn name_of(&self, key: &FactKey) -> Option<Arc<str>> {
        match key {
            FactKey::Namespace(name) => (*name == self.name).then(|| EVERYONE.into()),
            FactKey::Quota(subject, _) => match subject.parts().first()? {
                (Party::Namespace, Some(name)) if *name == self.name => Some(EVERYONE.into()),
                (Party::User, Some(name)) if **name != *EVERYONE => Some(name.clone()),
                _ => None,
            },
            FactKey::User(name) => Some(name.clone()),
            FactKey::Grant(there, user) => (*there == self.id).then(|| user.clone()),
            FactKey::Rule(there, rule) => (*there == self.id).then(|| rule.user.clone()),
            FactKey::NamespaceNext | FactKey::Document(..) => None,
        }
    }

    /// Like `name_of`, but keeps the names of other namespaces' users at this site.
    fn concerned_name(&self, key: &FactKey) -> Option<Arc<str>> {
        let is_of_namespace = matches!(key, FactKey::Grant(..) | FactKey::Rule(..));
        self.name_of(key).filter(|name| is_of_namespace || self.is_member(name))
    }

    fn facts_of(&self, name: &Arc<str>) -> Facts {
        let (own, subject) = match **name == *EVERYONE {
            true => (FactKey::Namespace(self.name.clone()), Subject::named(Party::Namespace, &self.name)),
            false => (FactKey::User(name.clone()), Subject::named(Party::User, name)),
        };
        let quotas = self.access.quotas.beginning_with(&subject).flat_map(|(subject, amounts)| {
            amounts.keys().map(move |measure| FactKey::Quota(subject.clone(), *measure))
        });
        let rules = self.access.rules_of(self.id, name).map(|rule| FactKey::Rule(self.id, rule.clone()));
        let keys = [own, FactKey::Grant(self.id, name.clone())].into_iter().chain(quotas).chain(rules);
        keys.filter_map(|key| self.access.fact(&key).map(|fact| (key, fact))).collect()
    }

    /// The registry's input for these changes, which fails if any of their facts has changed meanwhile.
    fn ask(&self, changes: &[Change]) -> Option<Bytes> {
        let seen: Vec<Change> = changes.iter().map(|(key, _)| (key.clone(), self.access.fact(key))).collect();
        (!changes.is_empty()).then(|| registry::ask(&seen, changes))
    }

    /// Encodes the names from `first` to `last`, as far as one piece goes. Also returns the last name of the piece.
    fn export(&self, first: &Arc<str>, last: Option<&Arc<str>>) -> Result<(Exported, Option<Arc<str>>), Error> {
        let mut body = Vec::new();
        let mut marks = Vec::new();
        let mut end = last.cloned();
        for name in self.names_from(first).take_while(|name| last.is_none_or(|last| name <= last)) {
            for (key, mut fact) in self.facts_of(&name) {
                if let Fact::User(account) = &mut fact {
                    let is_new = !account.settings.contains_key(FIRST_SITE);
                    account.settings.entry(FIRST_SITE.into()).or_insert_with(|| self.site.clone());
                    if is_new && !is_administrator(account) {
                        marks.push((key.clone(), Some(Fact::User(account.clone()))));
                    }
                }
                put_fact(&mut body, key, fact);
            }
            if body.len() > PIECE_BYTES_MAX {
                return Err(Error::TooLarge { user: name });
            }
            if body.len() > PIECE_BYTES_TARGET {
                end = Some(name);
                break;
            }
        }
        let mut piece = vec![VERSION];
        put_text(&mut piece, first);
        piece.push(u8::from(end.is_some()));
        end.iter().chain([&self.name]).for_each(|text| put_text(&mut piece, text));
        piece.append(&mut body);
        Ok((Exported { piece: piece.into(), marking: self.ask(&marks) }, end))
    }

    fn decode(&self, piece: &[u8]) -> Result<Piece, Error> {
        let mut fields = Fields::of(piece);
        let version = fields.u8();
        fields.require(version == VERSION);
        let first = fields.text();
        let last = (fields.u8() != 0).then(|| fields.text());
        let home_name = fields.text();
        let mut by_name = BTreeMap::<_, Facts>::new();
        while !fields.is_empty() {
            let [key, value] = [(); 2].map(|()| {
                let bytes = fields.count(1);
                fields.bytes(bytes)
            });
            let fact = FactKey::decode(key).and_then(|key| Some((Fact::decode(&key, value)?, key)));
            let fact = fact.and_then(|(fact, key)| self.translated(&home_name, key, fact));
            let named = fact.and_then(|fact| Some((self.name_of(&fact.0)?, fact)));
            match named.filter(|(name, _)| first <= *name && last.as_ref().is_none_or(|last| name <= last)) {
                Some((name, (key, fact))) => drop(by_name.entry(name).or_default().insert(key, fact)),
                None => fields.require(false),
            }
        }
        fields.end().map_err(|at| Error::Malformed { at })?;
        // The default namespace may lack its row at the home site, but no piece removes a namespace.
        let row = FactKey::Namespace(self.name.clone());
        if let Some(fact) = self.access.fact(&row).filter(|_| *first == *EVERYONE) {
            by_name.entry(first.clone()).or_default().entry(row).or_insert(fact);
        }
        Ok(Piece { first, last, by_name })
    }

    /// Moves a fact from the home site's namespace into this site's namespace. `None` for a fact that no piece holds.
    fn translated(&self, home_name: &str, key: FactKey, fact: Fact) -> Option<(FactKey, Fact)> {
        Some(match (key, fact) {
            (FactKey::Namespace(_), Fact::Namespace(Namespace { settings, .. })) => {
                let shard = self.access.cells().get(self.id).unwrap_or_default();
                (FactKey::Namespace(self.name.clone()), Fact::Namespace(Namespace { id: self.id, shard, settings }))
            }
            (FactKey::Quota(subject, measure), fact) if matches!(subject.parts(), [(Party::Namespace, _)]) => {
                (FactKey::Quota(Subject::named(Party::Namespace, &self.name), measure), fact)
            }
            (key @ FactKey::User(_), Fact::User(mut account)) => {
                account.settings.get(FIRST_SITE)?;
                account.tags.retain(|tag| ![ADMINISTRATOR, SUPERUSER].contains(&&**tag));
                let default = account.settings.get(NAMESPACE_SETTING).map_or(DEFAULT_NAMESPACE, |name| &**name);
                if default == home_name && *home_name != *self.name {
                    account.settings.insert(NAMESPACE_SETTING.into(), self.name.clone());
                }
                (key, Fact::User(account))
            }
            (FactKey::Grant(_, user), fact) => (FactKey::Grant(self.id, user), fact),
            (FactKey::Rule(_, rule), fact) => (FactKey::Rule(self.id, rule), fact),
            other => other,
        })
    }
}

/// Appends a fact without the ids that only this site knows.
fn put_fact(out: &mut Vec<u8>, key: FactKey, fact: Fact) {
    let key = match key {
        FactKey::Grant(_, user) => FactKey::Grant(ANYWHERE, user),
        FactKey::Rule(_, rule) => FactKey::Rule(ANYWHERE, rule),
        key => key,
    };
    let fact = match fact {
        Fact::Namespace(Namespace { settings, .. }) => Fact::Namespace(Namespace { settings, ..Namespace::default() }),
        fact => fact,
    };
    for bytes in [key.encode(), fact.encode()] {
        varint::write_u64(out, bytes.len() as u64);
        out.extend_from_slice(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::coordinator::Coordinator;
    use crate::auth::entries::{Grant, NameGrant};
    use crate::auth::quotas::{Amount, Measure};
    use crate::auth::registry::{Registry, read_answer};
    use crate::auth::{Kind, Names, Principal, Rule};
    use model::{HolderId, Now, Ticket};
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
            let ctx = Ctx { principal: Principal::System, namespace, holder: HolderId(1) };
            let mut site = Site { id: [id], registry: Registry::new(2), ctx, export: Export::default() };
            let row = |name: &&str| (FactKey::Namespace((*name).into()), Some(Fact::Namespace(Namespace::default())));
            site.change(namespaces.iter().map(row));
            site
        }

        fn access(&self) -> Arc<Access> {
            self.registry.access().unwrap()
        }

        fn submit(&mut self, input: &Bytes) {
            let decision = self.registry.handle(Now::default(), &self.ctx, Ticket(1), input);
            decision.notes.iter().for_each(|note| self.registry.apply(note));
            read_answer(&decision.replies[0].2).unwrap();
        }

        fn change(&mut self, changes: impl IntoIterator<Item = Change>) {
            self.submit(&registry::ask(&[], &changes.into_iter().collect::<Vec<_>>()));
        }

        fn add(&mut self, name: &str, password: &str, tags: &[&str]) {
            let tags = tags.iter().map(|tag| Arc::from(*tag)).collect();
            let before = self.access().user(name).map(|account| (**account).clone()).unwrap_or_default();
            let account = Account { credentials: vec![password.into()], tags, ..before };
            self.change([(FactKey::User(name.into()), Some(Fact::User(account))), grant(self.ctx.namespace, name)]);
        }

        fn password(&self, name: &str) -> Option<String> {
            self.access().user(name).map(|account| account.credentials[0].to_string())
        }

        fn admits(&self, name: &str) -> bool {
            self.access().principal(self.ctx.namespace, name).is_some()
        }

        /// Returns the number of pieces, and the names that the mirror has kept.
        fn send_to(&mut self, mirror: &mut Site) -> (usize, BTreeSet<Arc<str>>) {
            let mut count = 0;
            let mut kept = BTreeSet::new();
            while let Some(exported) = self.export.next(&self.ctx, &self.access(), &self.id).unwrap() {
                exported.marking.iter().for_each(|input| self.submit(input));
                let imported = import(&mirror.ctx, &mirror.access(), &mirror.id, &exported.piece).unwrap();
                imported.input.iter().for_each(|input| mirror.submit(input));
                assert!(import(&mirror.ctx, &mirror.access(), &mirror.id, &exported.piece).unwrap().input.is_none());
                kept.extend(imported.kept);
                count += 1;
            }
            (count, kept)
        }
    }

    fn grant(namespace: NamespaceId, user: &str) -> Change {
        let names = NameGrant { change: "".into(), write: ".*".into(), read: "".into(), nameless_topic: "".into() };
        (FactKey::Grant(namespace, user.into()), Some(Fact::Grant(Grant { names: Some(names), keys: Vec::new() })))
    }

    fn quota(party: Party, name: &str) -> Change {
        (FactKey::Quota(Subject::named(party, name), Measure::BytesIn), Some(Fact::Quota(Amount::of(5.0))))
    }

    fn removal(name: &str) -> Change {
        (FactKey::User(name.into()), None)
    }

    fn pair() -> (Site, Site) {
        (Site::new(1, &["/", "shop"]), Site::new(2, &["/", "other", "standby"]))
    }

    #[test]
    fn users_rules_quotas_and_policies_follow_into_a_namespace_of_another_name() {
        let (mut home, mut mirror) = pair();
        let rule = Rule::allow(EVERYONE, Action::Read, Kind::Topic, Names::Any);
        let row = Namespace { settings: [("policy".into(), "x".into())].into(), ..Namespace::default() };
        let settings = [(NAMESPACE_SETTING.into(), "shop".into())].into();
        home.change([(FactKey::User("ann".into()), Some(Fact::User(Account { settings, ..Account::default() })))]);
        home.add("ann", "1", &["administrator", "management", "superuser"]);
        home.change([(FactKey::User("stranger".into()), Some(Fact::User(Account::default())))]);
        home.change([rule.put(home.ctx.namespace), quota(Party::User, "ann"), quota(Party::Namespace, "shop")]);
        home.change([(FactKey::Namespace("shop".into()), Some(Fact::Namespace(row.clone())))]);
        home.send_to(&mut mirror);
        let access = mirror.access();
        let ann = access.user("ann").unwrap();
        assert_eq!((&ann.tags[..], &*ann.settings[NAMESPACE_SETTING]), (&["management".into()][..], "standby"));
        assert_eq!(access.namespace("standby").unwrap().settings, row.settings);
        assert!(access.user("stranger").is_none());
        for (key, fact) in [rule.put(NamespaceId(2)), quota(Party::User, "ann"), quota(Party::Namespace, "standby")] {
            assert_eq!(access.fact(&key), fact, "{key:?}");
        }
        home.change([removal("stranger")]);
        assert_eq!(home.send_to(&mut mirror).0, 0, "the mirror learns no foreign name");
        home.change([removal("ann"), rule.remove(home.ctx.namespace)]);
        assert_eq!(home.send_to(&mut mirror).0, 2);
        let access = mirror.access();
        assert_eq!((access.user("ann"), access.rules(NamespaceId(2)).count()), (None, 0));
        assert_eq!(access.fact(&quota(Party::User, "ann").0), None);
    }

    #[test]
    fn a_local_user_is_neither_overwritten_nor_granted_nor_removed() {
        let (mut home, mut mirror) = pair();
        home.add("ann", "home", &[]);
        mirror.add("ann", "local", &[]);
        mirror.change([(grant(mirror.ctx.namespace, "ann").0, None)]);
        mirror.add("monitor", "local", &[]);
        assert_eq!(home.send_to(&mut mirror).1, ["ann".into()].into());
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
    fn a_pass_of_several_pieces_removes_the_users_that_left_while_the_link_was_down() {
        let (mut home, mut mirror) = pair();
        let names: Vec<String> = (0..40).map(|number| format!("device {number}")).collect();
        names.iter().for_each(|name| home.add(name, &"x".repeat(10_000), &[]));
        home.send_to(&mut mirror);
        home.change(names.iter().step_by(3).map(|name| removal(name)));
        home.export = Export::default();
        assert_eq!(home.send_to(&mut mirror).0, 2);
        assert!(names.iter().all(|name| mirror.password(name) == home.password(name)));
    }

    #[test]
    fn only_an_administrator_exports_or_imports() {
        let (mut home, _) = pair();
        home.add("ann", "1", &[]);
        let access = home.access();
        let principal = home.access().principal(home.ctx.namespace, "ann").unwrap();
        let ctx = Ctx { principal, ..home.ctx };
        assert_eq!(home.export.next(&ctx, &access, &[1]).unwrap_err(), Error::Denied);
        assert_eq!(import(&ctx, &access, &[1], &[]).unwrap_err(), Error::Denied);
    }

    proptest! {
        #[test]
        fn any_change_of_a_piece_is_read_or_refused(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let (mut home, mirror) = pair();
            home.add("ann", "1", &[]);
            let access = home.access();
            let mut piece = home.export.next(&home.ctx, &access, &[1]).unwrap().unwrap().piece.to_vec();
            let at = at.index(piece.len());
            piece[at] = byte;
            let _ = import(&mirror.ctx, &mirror.access(), &[2], &piece);
        }
    }
}
