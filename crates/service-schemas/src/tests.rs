// SPDX-License-Identifier: Apache-2.0
//! Drives the registry as a shard does. After every request, a copy from a reversed snapshot must equal the registry.

use crate::RegistryError::{self, *};
use crate::requests::*;
use crate::shapes::*;
use crate::{Registry, Request};
use kernel::api::coordinator::{Coordinator, CoordinatorCall, StateStore};
use kernel::auth::{Action, AuthDecision, Kind, Names, Principal, Rule};
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, Now, RequestId};

struct HomeShard {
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

impl HomeShard {
    fn new() -> HomeShard {
        let ctx = Ctx { principal: Principal::System, namespace: NamespaceId(0), connection: ConnectionId(1) };
        HomeShard { registry: Registry::default(), ctx }
    }

    fn log_in(&mut self, user: &str, action: Action, topic: &str) {
        let names = Names::Literal(topic.into());
        let rule = Rule {
            user: user.into(),
            kind: Kind::Topic,
            names,
            action: Some(action),
            source: None,
            verdict: AuthDecision::Allow,
        };
        self.ctx.principal = Principal::with_rules(user, [rule]);
    }

    fn ask<R: Request>(&mut self, request: R) -> Result<R::Answer, RegistryError> {
        let Command::Coordinator { input, .. } = request.command() else { panic!() };
        let call = CoordinatorCall {
            now: Now::default(),
            ctx: &self.ctx,
            request_id: RequestId(1),
            input: &input,
            capacity: &Default::default(),
        };
        let mut decision = self.registry.handle(call);
        assert!(decision.pairs.is_empty() || !self.registry.classify(&input).only_reads());
        decision.pairs.iter().for_each(|pair| self.registry.apply(pair));
        let mut pairs = Vec::new();
        let mut copy = Registry::default();
        self.registry.snapshot(&mut |pair| pairs.push(pair));
        for pair in pairs.iter().rev() {
            assert!(copy.knows(&pair.key, pair.value.as_deref()) && self.registry.get(&pair.key) == pair.value);
            copy.apply(pair);
        }
        assert_eq!((&copy.spaces, copy.held_bytes()), (&self.registry.spaces, self.registry.held_bytes()));
        let answer = R::answer(Reply::Coordinated(Ok(decision.replies.remove(0).2)));
        assert!(answer.is_ok() || decision.pairs.is_empty());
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
    let mut home_shard = HomeShard::new();
    assert_eq!(home_shard.add("a", "one\n", &[]), Ok((1, 1)));
    assert_eq!(home_shard.add("a", "one\n", &[]), Ok((1, 1)));
    assert_eq!(home_shard.add("a", "two", &[]), Ok((2, 2)));
    assert_eq!(home_shard.add("b", "one\n", &[]), Ok((1, 1)));
    assert_eq!(home_shard.delete("a", None, true), Err(SubjectNotSoftDeleted("a".into())));
    assert_eq!(home_shard.delete("a", None, false), Ok(vec![1, 2]));
    assert_eq!(home_shard.ask(GetSchema(SchemaKey::Id(2))).unwrap().schema.definition.text, "two");
    assert_eq!(home_shard.delete("a", Some(2), false), Err(VersionSoftDeleted("a".into(), 2)));
    assert_eq!(home_shard.delete("a", None, true), Ok(vec![1, 2]));
    assert_eq!(home_shard.ask(GetSchema(SchemaKey::Id(2))), Err(SchemaNotFound));
    assert_eq!(home_shard.ask(GetSchema(SchemaKey::Id(1))).unwrap().schema.definition.text, "one\n");
    assert_eq!(home_shard.add("a", "two", &[]), Ok((1, 3)));
    assert_eq!(home_shard.ask(GetSummary).unwrap().revision, 6);
}

#[test]
fn a_registration_fails_if_the_subject_has_changed_since_the_check() {
    let mut home_shard = HomeShard::new();
    let late = home_shard.request("a", definition("late", &[])).unwrap();
    home_shard.add("other", "one", &[]).unwrap();
    let early = home_shard.request("a", definition("early", &[])).unwrap();
    assert_eq!(early.stamp, late.stamp);
    home_shard.ask(early).unwrap();
    assert_eq!(home_shard.ask(late), Err(Stale));
}

#[test]
fn references_resolve_dependencies_first_and_keep_their_targets() {
    let mut home_shard = HomeShard::new();
    assert!(matches!(home_shard.add("top", "top", &[("base", 1)]), Err(InvalidSchema(_))));
    home_shard.add("base", "base", &[]).unwrap();
    home_shard.add("middle", "middle", &[("base", 1)]).unwrap();
    let (_, id) = home_shard.add("top", "top", &[("middle", 1), ("base", 1)]).unwrap();
    let sources = home_shard.ask(GetSchema(SchemaKey::Id(id))).unwrap().sources;
    assert_eq!(sources.iter().map(|source| &*source.text).collect::<Vec<_>>(), ["base", "middle"]);
    assert!(matches!(home_shard.delete("middle", None, false), Err(Referenced { ids, .. }) if ids == [id]));
    home_shard.delete("top", None, false).unwrap();
    home_shard.delete("middle", None, false).unwrap();
    assert!(matches!(home_shard.delete("middle", None, true), Err(Referenced { .. })));
    home_shard.delete("top", None, true).unwrap();
    home_shard.delete("middle", None, true).unwrap();
}

#[test]
fn a_forced_promotion_skips_the_ids_that_the_old_home_may_have_issued() {
    let mut home_shard = HomeShard::new();
    for (subject, id) in [("a", 10_001), ("b", 20_002)] {
        home_shard
            .registry
            .skip_unseen(home_shard.ctx.namespace)
            .iter()
            .for_each(|pair| home_shard.registry.apply(pair));
        assert_eq!(home_shard.add(subject, subject, &[]), Ok((1, id)));
    }
}

#[test]
fn an_import_keeps_ids_and_later_ids_lie_above_them() {
    let mut home_shard = HomeShard::new();
    home_shard.add("a", "one", &[]).unwrap();
    let import = |home_shard: &mut HomeShard, text, id| {
        let request = home_shard.request("b", definition(text, &[])).unwrap();
        home_shard.ask(Register { id: Some(id), version: Some(7), ..request }).map(|added| (added.version, added.id))
    };
    assert!(matches!(import(&mut home_shard, "two", 100), Err(NotPermitted(_))));
    assert!(matches!(home_shard.set_mode(Mode::Import, false), Err(NotPermitted(_))));
    home_shard.set_mode(Mode::Import, true).unwrap();
    assert!(matches!(import(&mut home_shard, "two", 1), Err(NotPermitted(_))));
    assert_eq!(import(&mut home_shard, "two", 100), Ok((7, 100)));
    assert!(matches!(import(&mut home_shard, "three", 101), Err(NotPermitted(_))));
    home_shard.set_mode(Mode::ReadOnly, false).unwrap();
    assert!(matches!(home_shard.add("b", "three", &[]), Err(NotPermitted(_))));
    assert!(matches!(home_shard.delete("b", None, false), Err(NotPermitted(_))));
    home_shard.set_mode(Mode::ReadWrite, false).unwrap();
    assert_eq!(home_shard.add("b", "three", &[]), Ok((8, 101)));
}

#[test]
fn rights_on_subjects_follow_the_rights_on_topics() {
    let mut home_shard = HomeShard::new();
    home_shard.add("secret-value", "secret", &[]).unwrap();
    home_shard.add("secret-shop.Record", "record", &[]).unwrap();
    home_shard.log_in("producer", Action::Write, "orders");
    home_shard.add("shop.Money", "money", &[]).unwrap();
    home_shard.add("shop.Money", "more money", &[]).unwrap();
    home_shard.add("orders-value", "order", &[("shop.Money", 2)]).unwrap();
    assert!(matches!(home_shard.add("secret-value", "mine", &[]), Err(Denied(_))));
    assert!(matches!(home_shard.add("secret-shop.Record", "mine", &[]), Err(Denied(_))));
    assert!(matches!(home_shard.add("orders-value", "thief", &[("secret-value", 1)]), Err(Denied(_))));
    assert!(matches!(home_shard.delete("orders-value", None, false), Err(Denied(_))));
    assert!(matches!(home_shard.set_mode(Mode::ReadOnly, false), Err(Denied(_))));
    assert!(home_shard.ask(Purge).is_err());
    home_shard.log_in("neighbour", Action::Write, "other");
    assert!(matches!(home_shard.add("shop.Money", "no money", &[]), Err(Denied(_))));
    home_shard.log_in("consumer", Action::Read, "orders");
    assert_eq!(home_shard.names(), ["orders-value", "shop.Money"]);
    assert_eq!(home_shard.ask(ListUses(SchemaKey::Id(1))), Ok(Vec::new()));
    assert!(matches!(home_shard.add("orders-value", "mine", &[]), Err(Denied(_))));
    assert!(matches!(home_shard.add("shop.New", "mine", &[]), Err(Denied(_))));
    home_shard.ctx.principal = Principal::with_rules("nobody", []);
    assert!(matches!(home_shard.ask(GetSchema(SchemaKey::Id(1))), Err(Denied(_))));
}

#[test]
fn namespaces_share_nothing_and_a_purge_frees_everything() {
    let mut home_shard = HomeShard::new();
    home_shard.add("a", "one", &[]).unwrap();
    let held_bytes = home_shard.registry.held_bytes();
    home_shard.ctx.namespace = NamespaceId(5);
    assert_eq!(home_shard.ask(GetSchema(SchemaKey::Id(1))), Err(SchemaNotFound));
    assert_eq!(home_shard.add("b", "two", &[]), Ok((1, 1)));
    home_shard.set_mode(Mode::ReadOnly, false).unwrap();
    home_shard.ask(Purge).unwrap();
    assert_eq!((home_shard.names().len(), home_shard.registry.held_bytes()), (0, held_bytes));
}
