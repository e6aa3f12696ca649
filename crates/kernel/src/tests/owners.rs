// SPDX-License-Identifier: Apache-2.0
//! The quotas and the denials that apply to the objects of a user.

use super::client::{ask_as, binding, exchange, queue, route, send, spill, topic};
use super::counter::COUNTER;
use super::system::{System, ctx};
use crate::api::command::{Command, Ctx};
use crate::api::queue::{DeadLetter, Lifetime, QueueSettings};
use crate::auth::entries::{AuthEntry, AuthEntryKey, UserDefinition};
use crate::auth::quotas::{Amount, Measure, Party, Subject};
use crate::auth::registry::{self, ACCESS, Change};
use crate::auth::{Action, AuthDecision, EVERYONE, Kind, Names, NoSources, Principal, Rule};
use crate::ledger::queue::Settings;
use model::{NamespaceId, ShardId, TopicId};
use std::sync::Arc;

const HERE: NamespaceId = NamespaceId::DEFAULT;

/// Changes the access tables, and hands the tables to the shard as the node does.
fn change(system: &mut System, changes: &[Change]) {
    system.call_all([Command::Coordinator { which: ACCESS, input: registry::ask(&[], changes) }]);
    system.members[0].shard.set_access(system.catalog.access.clone());
}

/// Sends a command as a user who has every right at that moment, and shows the reply.
fn call_as(system: &mut System, user: &str, command: Command) -> String {
    let ctx = Ctx { principal: Principal::trusted(user), ..ctx(1) };
    format!("{:?}", ask_as(system, &ctx, ShardId::META, command))
}

fn declare_as(system: &mut System, user: &str, command: Command) {
    let reply = call_as(system, user, command);
    assert!(reply.contains("(Ok("), "{reply}");
}

fn rule(user: &str, verdict: AuthDecision, action: Action, name: &str) -> Rule {
    Rule { verdict, ..Rule::allow(user, action, Kind::Topic, Names::Literal(name.into())) }
}

fn quota(measure: Measure, amount: f64) -> Change {
    (
        AuthEntryKey::Quota(Subject::new(vec![(Party::User, None)]).unwrap(), measure),
        Some(AuthEntry::Quota(Amount::of(amount))),
    )
}

fn plain_queue(name: &str) -> Command {
    queue(name, QueueSettings::default())
}

fn delete_queue(name: &str) -> Command {
    Command::DeleteQueue { name: name.into(), if_unused: false, if_empty: false }
}

/// Gives ann the queue `own`, which at once sends every record as a dead letter to the name `target`.
fn with_dead_letters() -> System {
    let mut system = System::new(1, 1 << 22);
    change(&mut system, &[(AuthEntryKey::User("ann".into()), Some(AuthEntry::User(UserDefinition::default())))]);
    let ledger = Arc::new(Settings { records_max: Some(0), has_dead_letters: true, ..Settings::default() });
    let dead_letter = Some(DeadLetter { topic: "".into(), key: Some(Arc::from(*b"target")) });
    declare_as(&mut system, "ann", queue("own", QueueSettings { ledger, dead_letter, ..QueueSettings::default() }));
    system
}

#[test]
fn every_kind_of_object_counts_against_its_owner_until_a_deletion_even_after_restarts() {
    type Build = fn(&str) -> Command;
    let kinds: [[Build; 2]; 4] = [
        [plain_queue, delete_queue],
        [exchange, |name| Command::DeleteExchange { name: name.into(), if_unused: false }],
        [|name| topic(name, 1), |name| Command::DeleteTopic { topic: TopicId([name.as_bytes()[0]; 16]) }],
        [
            |name| Command::Bind(binding("source", &name.to_uppercase())),
            |name| Command::Unbind(binding("source", &name.to_uppercase())),
        ],
    ];
    for ([declare, delete], bytes_max) in kinds.into_iter().zip([2_000.0, 2_000.0, 2_000.0, 1_000.0]) {
        let system = &mut System::new(1, 1 << 22);
        system.call_all(["A", "B", "C"].map(plain_queue).into_iter().chain([exchange("source")]));
        declare_as(system, "ann", declare("a"));
        // The first start replays the log, and the second start loads a checkpoint.
        for _ in 0..2 {
            system.crash(0);
            change(system, &[quota(Measure::DeclaredBytes, bytes_max)]);
            assert!(call_as(system, "ann", declare("b")).contains("Full(Bytes { party: User"));
            spill(system);
        }
        declare_as(system, "bob", declare("c"));
        system.call_all([delete("a")]);
        declare_as(system, "ann", declare("b"));
    }
}

/// The counter knows nothing of users or of room.
#[test]
fn the_shard_charges_and_bounds_the_pairs_of_any_coordinator_even_after_restarts() {
    let count = |name: &'static str| Command::Coordinator { which: COUNTER, input: name.into() };
    let system = &mut System::new(1, 1 << 22);
    declare_as(system, "ann", count("a"));
    for _ in 0..2 {
        system.crash(0);
        change(system, &[quota(Measure::DeclaredBytes, 500.0)]);
        assert!(call_as(system, "ann", count("b")).contains("Full(Bytes { party: User"));
        declare_as(system, "ann", count("a"));
        spill(system);
    }
    declare_as(system, "bob", count("c"));
    declare_as(system, "ann", count("-a"));
    declare_as(system, "ann", count("b"));
}

#[test]
fn a_volatile_queue_counts_against_its_owner() {
    let system = &mut System::new(1, 1 << 22);
    change(system, &[quota(Measure::Queues, 1.0)]);
    declare_as(system, "ann", queue("a", QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() }));
    assert!(call_as(system, "ann", plain_queue("b")).contains("Full(Queues { party: User, max: 1 })"));
    system.call_all([delete_queue("a")]);
    declare_as(system, "ann", plain_queue("b"));
}

#[test]
fn only_a_denial_that_names_the_maker_removes_a_binding() {
    let deny = |user, action, name| rule(user, AuthDecision::Deny, action, name);
    for (denial, stays) in [
        (deny("ann", Action::Read, "source"), false),
        (deny("ann", Action::Write, "ann"), false),
        (deny("ann", Action::Write, "source"), true),
        (deny(EVERYONE, Action::Read, "source"), true),
        (Rule { source: Some("10.0.0.1".parse().unwrap()), ..deny("ann", Action::Read, "source") }, true),
    ] {
        let system = &mut System::new(1, 1 << 22);
        system.call_all([topic("source", 1), plain_queue("ann"), plain_queue("bob")]);
        for user in ["ann", "bob"] {
            declare_as(system, user, Command::Bind(binding("source", user)));
        }
        change(system, &[denial.put(HERE)]);
        for _ in 0..2 {
            system.append("source", 0, "secret");
            assert_eq!(["ann", "bob"].map(|name| system.take_all(name).len()), [usize::from(stays), 1], "{denial:?}");
            system.crash(0);
        }
    }
}

#[test]
fn a_denial_that_names_the_maker_removes_an_alternate() {
    let deny = |user, action, name| rule(user, AuthDecision::Deny, action, name);
    for (denial, stays) in [
        (deny("ann", Action::Read, "source"), false),
        (deny("ann", Action::Write, "fallback"), false),
        (deny(EVERYONE, Action::Write, "fallback"), true),
    ] {
        let system = &mut System::new(1, 1 << 22);
        system.call_all([exchange("fallback"), plain_queue("q"), Command::Bind(binding("fallback", "q"))]);
        let Command::DeclareExchange(mut source) = exchange("source") else { unreachable!() };
        Arc::make_mut(source.settings.as_mut().unwrap()).alternate = Some("fallback".into());
        declare_as(system, "ann", Command::DeclareExchange(source));
        change(system, &[denial.put(HERE)]);
        for _ in 0..2 {
            system.call_all([send(route("source", "key"))]);
            assert_eq!(system.take_all("q").len(), usize::from(stays), "{denial:?}");
            system.crash(0);
        }
    }
}

#[test]
fn dead_letters_stop_while_a_denial_closes_their_target_to_the_owner() {
    let system = &mut with_dead_letters();
    system.call_all([plain_queue("target")]);
    let denial = rule("ann", AuthDecision::Deny, Action::Write, "target");
    for (step, count) in [(denial.put(HERE), 0), (denial.remove(HERE), 1)] {
        change(system, &[step]);
        system.call_all([send(route("", "own"))]);
        assert_eq!(system.take_all("target").len(), count);
    }
}

#[test]
fn a_later_topic_takes_dead_letters_only_from_an_owner_who_may_write_the_topic() {
    let system = &mut with_dead_letters();
    system.call_all([topic("target", 1), send(route("", "own"))]);
    assert!(system.read_all("target", 0).is_empty());
    change(system, &[rule("ann", AuthDecision::Allow, Action::Write, "target").put(HERE)]);
    system.call_all([send(route("", "own"))]);
    assert_eq!(system.read_all("target", 0), ["own"]);
    let disabled = UserDefinition { tags: vec![crate::auth::access::DISABLED.into()], ..UserDefinition::default() };
    change(system, &[(AuthEntryKey::User("ann".into()), Some(AuthEntry::User(disabled)))]);
    system.call_all([send(route("", "own"))]);
    assert_eq!(system.read_all("target", 0), ["own"]);
}

#[test]
fn lifted_rights_create_nothing_without_sources_or_a_reason() {
    let mut system = System::new(1, 1 << 22);
    let lifted = Ctx { principal: Principal::with_rules("ann", []), ..ctx(1) }.unchecked();
    let explained = lifted.clone().declaring(NoSources::FilledByClients);
    let mut call = |ctx: &Ctx, command| format!("{:?}", ask_as(&mut system, ctx, ShardId::META, command));
    for command in [topic("t", 1), plain_queue("q")] {
        assert!(call(&lifted, command.clone()).contains("Denied"));
        assert!(call(&explained, command).contains("(Ok("));
    }
    let Command::DeclareTopic(mut copy) = topic("copy", 1) else { panic!("no declaration") };
    copy.topic = TopicId::from_random([9; 16]);
    copy.settings = copy.settings.with_sources(["t"]);
    assert!(call(&lifted, Command::DeclareTopic(copy)).contains("(Ok("));
}
