// SPDX-License-Identifier: Apache-2.0
//! Drives the registry as a shard does. After every request, a copy from a reversed snapshot must equal the registry.

use crate::RegistryError::{self, *};
use crate::requests::*;
use crate::shapes::*;
use crate::{Registry, Request};
use kernel::api::coordinator::Coordinator;
use kernel::auth::{Action, Kind, Names, Principal, Rule, Verdict};
use kernel::{Command, Ctx, Reply};
use model::{HolderId, NamespaceId, Now, Ticket};

struct Cell {
    registry: Registry,
    ctx: Ctx,
}

fn definition(text: &str, references: &[(&str, u32)]) -> Definition {
    let reference = |(subject, version): &(&str, u32)| Reference {
        name: format!("{subject}.proto"),
        subject: (*subject).to_owned(),
        version: *version,
    };
    let references = references.iter().map(reference).collect();
    Definition { format: Format::Protobuf, text: text.to_owned(), references, metadata: None, rule_set: None }
}

impl Cell {
    fn new() -> Cell {
        let ctx = Ctx { principal: Principal::System, namespace: NamespaceId(0), holder: HolderId(1) };
        Cell { registry: Registry::default(), ctx }
    }

    fn log_in(&mut self, user: &str, action: Action, topic: &str) {
        let names = Names::Literal(topic.into());
        let rule = Rule {
            user: user.into(),
            kind: Kind::Topic,
            names,
            action: Some(action),
            source: None,
            verdict: Verdict::Allow,
        };
        self.ctx.principal = Principal::with_rules(user, [rule]);
    }

    fn ask<R: Request>(&mut self, request: R) -> Result<R::Answer, RegistryError> {
        let Command::Coordinator { input, .. } = request.command() else { panic!() };
        let mut decision = self.registry.handle(Now::default(), &self.ctx, Ticket(1), &input);
        assert!(decision.notes.is_empty() || !self.registry.only_reads(&input));
        decision.notes.iter().for_each(|note| self.registry.apply(note));
        let mut notes = Vec::new();
        let mut copy = Registry::default();
        self.registry.snapshot(&mut |note| notes.push(note));
        for note in notes.iter().rev() {
            assert!(copy.knows(&note.key, note.value.as_deref()) && self.registry.note(&note.key) == note.value);
            copy.apply(note);
        }
        assert_eq!((&copy.spaces, copy.held_bytes()), (&self.registry.spaces, self.registry.held_bytes()));
        let answer = R::answer(Reply::Coordinated(Ok(decision.replies.remove(0).2)));
        assert!(answer.is_ok() || decision.notes.is_empty());
        answer
    }

    fn request(&mut self, subject: &str, definition: Definition) -> Result<Register, RegistryError> {
        let Subject { name, stamp, .. } = self.ask(GetSubject(subject.to_owned()))?;
        Ok(Register { subject: name, stamp, definition, id: None, guid: None, version: None })
    }

    /// Returns the version and the id.
    fn add(&mut self, subject: &str, text: &str, references: &[(&str, u32)]) -> Result<(u32, u32), RegistryError> {
        let request = self.request(subject, definition(text, references))?;
        self.ask(request).map(|added| (added.version, added.id))
    }

    fn delete(&mut self, subject: &str, version: Option<u32>, is_permanent: bool) -> Result<Vec<u32>, RegistryError> {
        self.ask(Delete { subject: subject.to_owned(), pick: version.map(Pick::Number), is_permanent })
    }

    fn set_mode(&mut self, mode: Mode, is_forced: bool) -> Result<Applied, RegistryError> {
        self.ask(ChangeSettings {
            subject: None,
            config: ConfigChange::Keep,
            mode: ModeChange::Set { mode, is_forced },
        })
    }

    fn names(&mut self) -> Vec<String> {
        let listed = self.ask(ListSubjects { prefix: String::new(), from: String::new() }).unwrap();
        listed.rows.into_iter().map(|row| row.name).collect()
    }
}

#[test]
fn equal_schemas_share_an_id_and_a_deleted_id_never_returns() {
    let mut cell = Cell::new();
    assert_eq!(cell.add("a", "one\n", &[]), Ok((1, 1)));
    assert_eq!(cell.add("a", "one\n", &[]), Ok((1, 1)));
    assert_eq!(cell.add("a", "two", &[]), Ok((2, 2)));
    assert_eq!(cell.add("b", "one\n", &[]), Ok((1, 1)));
    assert_eq!(cell.delete("a", None, true), Err(SubjectNotSoftDeleted("a".into())));
    assert_eq!(cell.delete("a", None, false), Ok(vec![1, 2]));
    assert_eq!(cell.ask(GetSchema(SchemaKey::Id(2))).unwrap().schema.definition.text, "two");
    assert_eq!(cell.delete("a", Some(2), false), Err(VersionSoftDeleted("a".into(), 2)));
    assert_eq!(cell.delete("a", None, true), Ok(vec![1, 2]));
    assert_eq!(cell.ask(GetSchema(SchemaKey::Id(2))), Err(SchemaNotFound));
    assert_eq!(cell.ask(GetSchema(SchemaKey::Id(1))).unwrap().schema.definition.text, "one\n");
    assert_eq!(cell.add("a", "two", &[]), Ok((1, 3)));
    assert_eq!(cell.ask(GetSummary).unwrap().revision, 6);
}

#[test]
fn a_registration_fails_if_the_subject_has_changed_since_the_check() {
    let mut cell = Cell::new();
    let late = cell.request("a", definition("late", &[])).unwrap();
    cell.add("other", "one", &[]).unwrap();
    let early = cell.request("a", definition("early", &[])).unwrap();
    assert_eq!(early.stamp, late.stamp);
    cell.ask(early).unwrap();
    assert_eq!(cell.ask(late), Err(Stale));
}

#[test]
fn references_resolve_dependencies_first_and_keep_their_targets() {
    let mut cell = Cell::new();
    assert!(matches!(cell.add("top", "top", &[("base", 1)]), Err(InvalidSchema(_))));
    cell.add("base", "base", &[]).unwrap();
    cell.add("middle", "middle", &[("base", 1)]).unwrap();
    let (_, id) = cell.add("top", "top", &[("middle", 1), ("base", 1)]).unwrap();
    let sources = cell.ask(GetSchema(SchemaKey::Id(id))).unwrap().sources;
    assert_eq!(sources.iter().map(|source| &*source.text).collect::<Vec<_>>(), ["base", "middle"]);
    assert!(matches!(cell.delete("middle", None, false), Err(Referenced { ids, .. }) if ids == [id]));
    cell.delete("top", None, false).unwrap();
    cell.delete("middle", None, false).unwrap();
    assert!(matches!(cell.delete("middle", None, true), Err(Referenced { .. })));
    cell.delete("top", None, true).unwrap();
    cell.delete("middle", None, true).unwrap();
}

#[test]
fn a_forced_promotion_skips_the_ids_that_the_old_home_may_have_issued() {
    let mut cell = Cell::new();
    for (subject, id) in [("a", 10_001), ("b", 20_002)] {
        cell.registry.skip_unseen(cell.ctx.namespace).iter().for_each(|note| cell.registry.apply(note));
        assert_eq!(cell.add(subject, subject, &[]), Ok((1, id)));
    }
}

#[test]
fn an_import_keeps_ids_and_later_ids_lie_above_them() {
    let mut cell = Cell::new();
    cell.add("a", "one", &[]).unwrap();
    let import = |cell: &mut Cell, text, id| {
        let request = cell.request("b", definition(text, &[])).unwrap();
        cell.ask(Register { id: Some(id), version: Some(7), ..request }).map(|added| (added.version, added.id))
    };
    assert!(matches!(import(&mut cell, "two", 100), Err(NotPermitted(_))));
    assert!(matches!(cell.set_mode(Mode::Import, false), Err(NotPermitted(_))));
    cell.set_mode(Mode::Import, true).unwrap();
    assert!(matches!(import(&mut cell, "two", 1), Err(NotPermitted(_))));
    assert_eq!(import(&mut cell, "two", 100), Ok((7, 100)));
    assert!(matches!(import(&mut cell, "three", 101), Err(NotPermitted(_))));
    cell.set_mode(Mode::ReadOnly, false).unwrap();
    assert!(matches!(cell.add("b", "three", &[]), Err(NotPermitted(_))));
    assert!(matches!(cell.delete("b", None, false), Err(NotPermitted(_))));
    cell.set_mode(Mode::ReadWrite, false).unwrap();
    assert_eq!(cell.add("b", "three", &[]), Ok((8, 101)));
}

#[test]
fn rights_on_subjects_follow_the_rights_on_topics() {
    let mut cell = Cell::new();
    cell.add("secret-value", "secret", &[]).unwrap();
    cell.add("secret-shop.Record", "record", &[]).unwrap();
    cell.log_in("producer", Action::Write, "orders");
    cell.add("shop.Money", "money", &[]).unwrap();
    cell.add("shop.Money", "more money", &[]).unwrap();
    cell.add("orders-value", "order", &[("shop.Money", 2)]).unwrap();
    assert!(matches!(cell.add("secret-value", "mine", &[]), Err(Denied(_))));
    assert!(matches!(cell.add("secret-shop.Record", "mine", &[]), Err(Denied(_))));
    assert!(matches!(cell.add("orders-value", "thief", &[("secret-value", 1)]), Err(Denied(_))));
    assert!(matches!(cell.delete("orders-value", None, false), Err(Denied(_))));
    assert!(matches!(cell.set_mode(Mode::ReadOnly, false), Err(Denied(_))));
    assert!(cell.ask(Purge).is_err());
    cell.log_in("neighbour", Action::Write, "other");
    assert!(matches!(cell.add("shop.Money", "no money", &[]), Err(Denied(_))));
    cell.log_in("consumer", Action::Read, "orders");
    assert_eq!(cell.names(), ["orders-value", "shop.Money"]);
    assert_eq!(cell.ask(ListUses(SchemaKey::Id(1))), Ok(Vec::new()));
    assert!(matches!(cell.add("orders-value", "mine", &[]), Err(Denied(_))));
    assert!(matches!(cell.add("shop.New", "mine", &[]), Err(Denied(_))));
    cell.ctx.principal = Principal::with_rules("nobody", []);
    assert!(matches!(cell.ask(GetSchema(SchemaKey::Id(1))), Err(Denied(_))));
}

#[test]
fn namespaces_share_nothing_and_a_purge_frees_everything() {
    let mut cell = Cell::new();
    cell.add("a", "one", &[]).unwrap();
    let held_bytes = cell.registry.held_bytes();
    cell.ctx.namespace = NamespaceId(5);
    assert_eq!(cell.ask(GetSchema(SchemaKey::Id(1))), Err(SchemaNotFound));
    assert_eq!(cell.add("b", "two", &[]), Ok((1, 1)));
    cell.set_mode(Mode::ReadOnly, false).unwrap();
    cell.ask(Purge).unwrap();
    assert_eq!((cell.names().len(), cell.registry.held_bytes()), (0, held_bytes));
}
