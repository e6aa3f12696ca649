// SPDX-License-Identifier: Apache-2.0
//! The order, the replies and the bounds of forwarded commands.

use super::rig::{BYTES_MAX, Client, NODES, Rig, SHARDS, batch, declare, publish, read};
use crate::forward::Event;
use kernel::api::command::Origin;
use kernel::api::error::PublishError::{self, LogFailed, NotOwner};
use kernel::api::lease::{Acquire, Filter, LeaseError, Source};
use kernel::api::queue::{DeclareQueue, Lifetime, QueueError, QueueSettings, Route};
use kernel::api::transaction::{Answer, Request};
use kernel::{Command, Reply};
use model::{NodeId, RequestId, ShardId};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

fn failed(request_id: u64, error: PublishError) -> Event {
    Event::Reply(RequestId(request_id), Reply::Published(Err(error)))
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish { node: usize, shard: usize },
    Listen { node: usize },
    Declare { node: usize },
    Carry { from: usize, to: usize },
    Turn { shard: usize },
    Cut(usize, usize),
    Connect(usize, usize),
    Seal { shard: usize },
    Close { shard: usize },
    Open { shard: usize, node: usize },
    Wait,
    Run,
}

fn step() -> impl Strategy<Value = Step> {
    (0..40, 0..NODES, 0..NODES, 0..SHARDS).prop_map(|(kind, node, other, shard)| match kind {
        0..10 => Step::Publish { node, shard },
        10..12 => Step::Listen { node },
        12 => Step::Declare { node },
        13..22 => Step::Carry { from: node, to: other },
        22..27 => Step::Turn { shard },
        27 => Step::Cut(node, other),
        28..31 => Step::Connect(node, other),
        31 => Step::Seal { shard },
        32..34 => Step::Close { shard },
        34..37 => Step::Open { shard, node },
        37 => Step::Wait,
        _ => Step::Run,
    })
}

/// A publish, which is named by the number of its step.
#[derive(Debug)]
struct Sent {
    node: usize,
    shard: usize,
    /// The step at which the client saw the reply, and the reply's error.
    answer: Option<(u64, Option<PublishError>)>,
}

fn listen(rig: &mut Rig, client: &Client, step: u64, sent: &mut BTreeMap<u64, Sent>) {
    for event in rig.events(client) {
        if let Event::Reply(request_id, Reply::Published(result)) = event {
            assert_eq!(
                sent.get_mut(&request_id.0).unwrap().answer.replace((step, result.err())),
                None,
                "a second reply"
            );
        }
    }
}

/// Checks one client's publishes to one shard against the stored numbers of that client.
fn judge(sent: &[(&u64, &Sent)], stored: &[u64]) {
    assert!(stored.is_sorted_by(|earlier, later| earlier < later), "out of order, or stored twice: {stored:?}");
    for (number, Sent { answer, .. }) in sent {
        let (seen, error) = answer.clone().expect("every command gets a reply");
        match (error, stored.contains(number)) {
            (None | Some(LogFailed), true) => {}
            (Some(NotOwner | LogFailed), false) => {
                assert!(!stored.iter().any(|later| (**number..seen).contains(later)), "{number} was overtaken");
            }
            other => panic!("the reply to {number} is untrue: {other:?}"),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn replies_are_true_and_no_publish_overtakes_a_dropped_one(steps in prop::collection::vec(step(), 0..200)) {
        let mut rig = Rig::new();
        let partitions = rig.topic();
        let mut sent = BTreeMap::new();
        let clients = [0, 1, 2].map(|node| rig.client(node));
        for (number, step) in (1..).zip(steps) {
            match step {
                Step::Publish { node, shard } => {
                    sent.insert(number, Sent { node, shard, answer: None });
                    rig.submit(&clients[node], number, publish(partitions[shard], number));
                }
                Step::Listen { node } => listen(&mut rig, &clients[node], number, &mut sent),
                Step::Declare { node } => rig.submit(&clients[node], number, declare(number as u8)),
                Step::Carry { from, to } => drop(rig.carry(from, to)),
                Step::Turn { shard } => drop(rig.turn(shard)),
                Step::Cut(one, other) => rig.cut(one, other),
                Step::Connect(one, other) => rig.connect(one, other),
                Step::Seal { shard } => rig.seal(shard),
                Step::Close { shard } => rig.close(shard),
                Step::Open { shard, node } => rig.open(shard, node),
                Step::Wait => rig.pass_ms(6_000),
                Step::Run => rig.run(),
            }
        }
        (0..SHARDS).for_each(|shard| rig.release(shard));
        rig.heal();
        for client in &clients {
            listen(&mut rig, client, u64::MAX, &mut sent);
            for (shard, at) in partitions.into_iter().enumerate() {
                let is_own = |sent: &Sent| (sent.node, sent.shard) == (client.node, shard);
                let stored: Vec<u64> = rig.stored(at).into_iter().filter(|number| is_own(&sent[number])).collect();
                judge(&sent.iter().filter(|(_, sent)| is_own(sent)).collect::<Vec<_>>(), &stored);
            }
            let stats = rig.routers[client.node].stats();
            prop_assert_eq!((stats.waiting_bytes, stats.in_flight_bytes), (0, 0));
            prop_assert_eq!(rig.catalogs[client.node].snapshot(), rig.catalogs[0].snapshot());
        }
    }
}

#[test]
fn a_publish_that_a_releasing_owner_never_started_is_stored_by_the_next_owner() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    (1..=2).for_each(|number| rig.submit(&client, number, publish(at, number)));
    rig.carry(2, 1);
    rig.release(1);
    rig.run();
    assert!(matches!(rig.events(&client)[..], [Event::Reply(RequestId(1), Reply::Published(Ok(_))), Event::Lost(_)]));
    rig.submit(&client, 3, publish(at, 3));
    rig.open(1, 0);
    assert_eq!(rig.stored(at), [1, 2, 3]);
}

#[test]
fn a_lost_shard_fails_the_commands_of_local_and_remote_sessions_until_they_have_heard() {
    for node in [1, 2] {
        let mut rig = Rig::new();
        let [_, at] = rig.topic();
        let client = rig.client(node);
        let bystander = rig.client(node);
        rig.submit(&client, 1, publish(at, 1));
        rig.close(1);
        rig.heal();
        rig.submit(&client, 2, publish(at, 2));
        assert_eq!(rig.events(&client), [failed(1, LogFailed), failed(2, NotOwner), Event::Lost(at.shard)]);
        assert_eq!(rig.events(&bystander), []);
        rig.ask(&client, publish(at, 3));
        assert_eq!(rig.stored(at), [3]);
    }
}

#[test]
fn a_read_is_repeated_after_a_broken_link_and_answered_once() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    rig.submit(&client, 1, read(at));
    rig.carry(2, 1);
    rig.cut(1, 2);
    rig.heal();
    assert!(matches!(rig.events(&client)[..], [Event::Lost(_), Event::Reply(RequestId(1), Reply::Read(Ok(_)))]));
}

#[test]
fn the_wait_for_an_owner_is_bounded_in_time_and_in_bytes() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    rig.cut(1, 2);
    rig.submit(&client, 1, publish(at, 1));
    rig.pass_ms(9_999);
    assert_eq!(rig.events(&client), []);
    rig.pass_ms(1);
    assert_eq!(rig.events(&client), [failed(1, NotOwner), Event::Lost(at.shard)]);
    for number in 0..1000 {
        rig.submit(&client, number, publish(at, number));
        assert!(rig.routers[2].stats().waiting_bytes <= BYTES_MAX);
    }
    assert_eq!(rig.events(&client)[..1000], Vec::from_iter((0..1000).map(|number| failed(number, NotOwner))));
}

#[test]
fn the_waits_of_a_read_for_several_owners_add_up_until_an_owner_answers() {
    for (is_answered_between, left_ms) in [(false, 3_000), (true, 10_000)] {
        let mut rig = Rig::new();
        let [_, at] = rig.topic();
        let client = rig.client(2);
        rig.cut(1, 2);
        rig.submit(&client, 1, read(at));
        for wait_ms in [4_000, 3_000] {
            rig.pass_ms(wait_ms);
            // The owner announces itself, and is lost before the read arrives.
            rig.connect(1, 2);
            while rig.carry(1, 2) {}
            if is_answered_between {
                rig.run();
                rig.submit(&client, 1, read(at));
            }
            rig.cut(1, 2);
            assert_eq!(rig.events(&client).last(), Some(&Event::Lost(at.shard)));
        }
        rig.pass_ms(left_ms - 1);
        assert_eq!(rig.events(&client), []);
        rig.pass_ms(1);
        let refused = Event::Reply(RequestId(1), Reply::not_owner(&read(at).1).unwrap());
        assert_eq!(rig.events(&client), [refused, Event::Lost(at.shard)]);
    }
}

#[test]
fn a_full_link_stops_the_peers_commands_then_its_publishers_and_then_all_its_sessions() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    rig.at(1, |router, now| router.set_link_full(now, NodeId(2), true));
    rig.submit(&client, 0, publish(at, 0));
    rig.run();
    assert_eq!(rig.events(&client), []);
    let count = (BYTES_MAX / 2 / batch(0).bytes().len()) as u64;
    let bystander = rig.client(2);
    for number in 1..=count {
        assert!(!rig.routers[2].is_congested());
        assert_eq!(rig.routers[2].has_backlog(), number > count / 2);
        assert_eq!(rig.routers[2].must_pause(client.ctx.connection), number > count / 2);
        assert!(!rig.routers[2].must_pause(bystander.ctx.connection));
        rig.submit(&client, number, publish(at, number));
    }
    assert!(rig.routers[2].is_congested());
    rig.at(1, |router, now| router.set_link_full(now, NodeId(2), false));
    assert_eq!(rig.stored(at), Vec::from_iter(0..=count));
    assert!(!rig.routers[2].is_congested());
}

#[test]
fn a_node_without_the_owner_of_the_users_turns_blind_and_a_stranded_node_waits_only_briefly() {
    let mut rig = Rig::new();
    let [at, _] = rig.topic();
    let client = rig.client(2);
    assert_eq!(rig.routers[2].blind_from_us(), None);
    rig.cut(0, 2);
    assert_eq!(rig.routers[2].blind_from_us(), Some(rig.now.mono_us + 20_000_000));
    rig.submit(&client, 1, read(at));
    rig.pass_ms(1_000);
    assert_eq!(rig.events(&client), []);
    rig.at(2, |router, now| router.set_stranded(now, true));
    assert_eq!(rig.events(&client).last(), Some(&Event::Lost(ShardId::META)));
    rig.heal();
    assert_eq!(rig.routers[2].blind_from_us(), None);
}

#[test]
fn a_publish_that_fails_fast_does_not_wait_for_a_lost_owner() {
    let mut rig = Rig::new();
    let [at, _] = rig.topic();
    let client = rig.client(2);
    rig.cut(0, 2);
    rig.pass_ms(50);
    let (shard, Command::Publish(plain)) = publish(at, 1) else { unreachable!() };
    rig.submit(&client, 1, (shard, kernel::limits::overload::publish_within(plain, Some(50))));
    assert_eq!(rig.events(&client), [failed(1, NotOwner), Event::Lost(shard)]);
}

#[test]
fn a_peer_that_floods_a_paused_owner_loses_its_link() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    rig.at(1, |router, now| router.set_link_full(now, NodeId(2), true));
    (0..1000).for_each(|number| rig.submit(&client, number, publish(at, number)));
    rig.run();
    assert!(!rig.links.contains_key(&(2, 1)));
}

#[test]
fn an_exclusive_queue_ends_with_its_session_and_with_its_link() {
    let queue = |settings| {
        (ShardId::META, Command::DeclareQueue(DeclareQueue { name: "q".into(), settings, by_policy: false }))
    };
    let mut rig = Rig::new();
    for breaks_link in [false, true] {
        let owner = rig.client(2);
        let other = rig.client(1);
        let life = Lifetime::Connection(owner.ctx.connection);
        rig.ask(&owner, queue(Some(Arc::new(QueueSettings { life, ..QueueSettings::default() }))));
        assert_eq!(rig.ask(&other, queue(None)), Reply::Queue(Err(QueueError::Locked)));
        match breaks_link {
            true => rig.cut(0, 2),
            false => rig.at(2, |router, now| router.leave(now, owner.ctx.connection)),
        }
        rig.run();
        assert_eq!(rig.ask(&other, queue(None)), Reply::Queue(Err(QueueError::NoQueue)));
    }
}

#[test]
fn a_closed_connection_still_publishes_after_an_outage_but_fences_no_successor() {
    let init = |seen| {
        let request = Request::InitProducer { name: "payments".into(), timeout_ms: 60_000, seen };
        (ShardId::META, Command::Transaction(Box::new(request)))
    };
    let mut rig = Rig::new();
    let [at, _] = rig.topic();
    let closed = rig.client(2);
    rig.cut(0, 2);
    rig.submit(&closed, 1, publish(at, 1));
    rig.submit(&closed, 2, init(None));
    rig.at(2, |router, now| router.leave(now, closed.ctx.connection));
    let successor = rig.client(1);
    let reply = rig.ask(&successor, init(None));
    let Reply::Transaction(Ok(Answer::Done(producer))) = reply else { panic!("{reply:?}") };
    rig.heal();
    assert_eq!(rig.stored(at), [1]);
    let reply = rig.ask(&successor, init(Some(producer)));
    assert!(matches!(reply, Reply::Transaction(Ok(_))), "{reply:?}");
    assert_eq!(rig.routers[2].stats().waiting_bytes, 0);
}

#[test]
fn a_session_that_sends_gone_by_itself_still_gets_its_replies() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    rig.submit(&client, 0, publish(at, 1));
    assert!(matches!(rig.ask(&client, (at.shard, Command::Gone)), Reply::Published(Ok(_))));
}

#[test]
fn a_filter_that_the_owner_cannot_compile_is_refused() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let client = rig.client(2);
    let plain = Acquire::plain("g".into(), vec![Source::Partition(at.partition)], 1000);
    let acquire = Command::Acquire(Box::new(Acquire { filter: Some(Filter::new(|_, _| false)), ..plain }));
    assert_eq!(rig.ask(&client, (at.shard, acquire)), Reply::Acquired(Err(LeaseError::Invalid)));
}

#[test]
fn placements_and_transfers_that_a_link_has_lost_arrive_once_after_the_resync() {
    for lost_direction in [(0, 1), (1, 0)] {
        let mut rig = Rig::new();
        let [_, at] = rig.topic();
        let client = rig.client(0);
        let topic = rig.catalogs[0].by_name(&client.ctx, "0").unwrap();
        let partition = topic.partitions.iter().position(|found| *found == at).map(|index| index as u32);
        let route = Route { partition, ..Route::plain("0".into(), vec!["".into()], batch(7), Origin::of_head(2)) };
        rig.slow.insert(lost_direction);
        assert!(matches!(rig.ask(&client, (ShardId::META, Command::Route(Box::new(route)))), Reply::Routed(Ok(_))));
        rig.submit(&client, 1, declare(1));
        rig.run();
        rig.cut(0, 1);
        assert_eq!(rig.events(&client), []);
        rig.heal();
        assert!(matches!(rig.events(&client)[..], [Event::Reply(_, Reply::Declared(Ok(_)))]));
        assert_eq!(rig.stored(at), [7]);
    }
}
