// SPDX-License-Identifier: Apache-2.0
//! The memory budget of declared objects, through deletions, restarts and several home shards.

use super::system::{Out, System, ctx};
use crate::api::command::{Command, Ctx, DeclareTopic, TopicSettings};
use crate::api::error::{DeclareError, Full};
use crate::api::queue::{
    Bind, BindTo, DeclareExchange, DeclareQueue, ExchangeSettings, Lifetime, QueueError, QueueSettings,
};
use crate::api::reply::Reply;
use crate::auth::Principal;
use crate::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use crate::auth::registry::{self, ACCESS};
use crate::routing::{Arguments, Kind};
use crate::shard::{DeclaredBudget, ShardConfig};
use bytes::Bytes;
use model::{NamespaceId, TopicId};
use std::sync::Arc;

fn system() -> System {
    System::with(2, ShardConfig { declared: DeclaredBudget::new(1 << 20, 2), ..ShardConfig::default() })
}

/// Returns false if the budget refuses the command. Any other refusal fails the test.
fn fits(system: &mut System, namespace: u64, command: Command) -> bool {
    let ctx = Ctx { namespace: NamespaceId(namespace), principal: Principal::System, ..ctx(1) };
    system.submit_as(system.catalog.home_shard(ctx.namespace), &ctx, 1, command);
    system.pump();
    let Some(Out::Reply(.., reply)) = system.out.pop() else { panic!("the command has no reply") };
    match reply {
        Reply::Declared(Err(error)) => assert!(matches!(error, DeclareError::Full(Full::Memory | Full::Share { .. }))),
        Reply::Queue(Err(error)) | Reply::Exchange(Err(error)) | Reply::Done(Err(error)) => {
            assert!(matches!(error, QueueError::Full(Full::Memory | Full::Share { .. })));
        }
        _ => return true,
    }
    false
}

fn name(number: u8) -> Arc<str> {
    format!("{number:03}").into()
}

fn large() -> Bytes {
    vec![7; 20_000].into()
}

fn queue(number: u8, life: Lifetime) -> Command {
    let settings = Some(Arc::new(QueueSettings { life, stored: large(), ..QueueSettings::default() }));
    Command::DeclareQueue(DeclareQueue { name: name(number), settings, by_policy: false })
}

fn delete_queue(number: u8) -> Command {
    Command::DeleteQueue { name: name(number), if_unused: false, if_empty: false }
}

fn route(number: u8) -> Command {
    let settings = Some(Arc::new(ExchangeSettings { stored: large(), ..ExchangeSettings::plain(Kind::Direct) }));
    let id = TopicId([number; 16]);
    let name = name(number);
    Command::DeclareExchange(DeclareExchange { id, name, settings, by_policy: false, is_given: false })
}

fn topic(number: u8) -> Command {
    let topic = TopicId([number; 16]);
    let name = name(number);
    let settings = TopicSettings::default();
    Command::DeclareTopic(DeclareTopic { topic, name, partition_count: 100, settings, validate_only: false })
}

fn binding(number: u8) -> Bind {
    let arguments = Arguments { stored: large(), ..Arguments::default() };
    Bind { source: name(200), destination: BindTo::Queue(name(200)), key: [number].into(), arguments }
}

/// Declares objects until the budget refuses, and returns the number of the refused object.
fn fill(system: &mut System, declare: fn(u8) -> Command) -> u8 {
    let refused = (1..20).find(|number| !fits(system, 0, declare(*number))).expect("the budget never refused");
    assert!(refused > 5, "the budget refused object {refused}");
    refused
}

#[test]
fn every_kind_of_object_fills_the_budget_until_a_deletion_even_after_restarts() {
    type Build = fn(u8) -> Command;
    let kinds: [[Build; 2]; 4] = [
        [|number| queue(number, Lifetime::Durable), delete_queue],
        [route, |number| Command::DeleteExchange { name: name(number), if_unused: false }],
        [topic, |number| Command::DeleteTopic { topic: TopicId([number; 16]) }],
        [|number| Command::Bind(binding(number)), |number| Command::Unbind(binding(number))],
    ];
    for [declare, delete] in kinds {
        let system = &mut system();
        assert!(fits(system, 0, route(200)) && fits(system, 0, queue(200, Lifetime::Durable)));
        let refused = fill(system, declare);
        // The first start replays the log, and the second start loads a checkpoint.
        for _ in 0..2 {
            system.crash(0);
            system.pump();
            assert!(!fits(system, 0, declare(refused)));
            system.checkpoint();
            system.pump();
        }
        assert!(fits(system, 0, queue(200, Lifetime::Durable)), "an existing queue needs no memory");
        (1..refused).for_each(|number| assert!(fits(system, 0, delete(number))));
        assert_eq!(fill(system, declare), refused);
    }
}

#[test]
fn volatile_queues_of_one_home_shard_count_against_the_other_home_shards() {
    let system = &mut system();
    let change = (AuthEntryKey::Namespace("second".into()), Some(AuthEntry::Namespace(Namespace::default())));
    fits(system, 0, Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[change]) });
    fill(system, |number| queue(number, Lifetime::Volatile));
    // The first namespace stops at its share, which leaves room for one queue.
    assert!(fits(system, 1, queue(1, Lifetime::Durable)) && !fits(system, 1, queue(2, Lifetime::Durable)));
    assert!(fits(system, 0, delete_queue(1)) && fits(system, 1, queue(2, Lifetime::Durable)));
}
