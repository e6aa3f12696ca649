// SPDX-License-Identifier: Apache-2.0
//! Fuzzes a Kafka session and its coordinators, which must never panic. Each coordinator's state must round-trip
//! through its snapshot. The first byte splits the stream in two.
#![no_main]

use bytes::BytesMut;
use contract::{Event, Session as _, Stream, Submission};
use head_kafka::Settings;
use head_kafka::coordinator::{self, GroupSettings};
use head_kafka::session::Session;
use kernel::api::command::TopicSettings;
use kernel::api::coordinator::{Coordinator, CoordinatorCall, Decision, KvPair};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::{Catalog, Command, Ctx, Reply};
use libfuzzer_sys::fuzz_target;
use model::{ConnectionId, NamespaceId, Now, PartitionId, ShardEpoch, ShardId, TopicId};
use std::sync::Arc;

fuzz_target!(|data: &[u8]| {
    let Some((cut, stream)) = data.split_first() else { return };
    let mut now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
    let ctx = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };
    let catalog = Catalog::new(Arc::from([ShardEpoch(1)])).with(Arc::new(topic()));
    let settings = GroupSettings::default();
    let mut machines = coordinator::machines(&settings);
    let mut session =
        Session::new(Arc::new(Settings::default()), ctx.clone(), "/127.0.0.1".into(), &Default::default(), 7, now);
    let (first, second) = stream.split_at(usize::from(*cut).min(stream.len()));
    let mut input = BytesMut::new();
    for chunk in [first, second] {
        input.extend_from_slice(chunk);
        session.handle_input(now, &catalog, &mut input);
        if session.poll_close().is_some() {
            break;
        }
        while let Some(Submission { request_id, command, .. }) = session.poll_command() {
            if let Command::Coordinator { which, input } = command
                && let Some(machine) = machines.iter_mut().find(|machine| machine.which() == which)
            {
                let call = CoordinatorCall { now, ctx: &ctx, request_id, input: &input, capacity: &Default::default() };
                let decision = machine.handle(call);
                answer(&mut session, &mut **machine, now, &catalog, decision);
            }
        }
        now.mono_us += 1000;
    }
    while session.poll_output(now).is_some() {}
    // An hour of silence fires every timeout.
    now.mono_us += 3_600_000_000;
    for machine in &mut machines {
        let decision = machine.handle_timeout(now);
        answer(&mut session, &mut **machine, now, &catalog, decision);
    }
    session.handle_timeout(now, &catalog);
    while session.poll_output(now).is_some() {}
    for (machine, mut again) in machines.iter().zip(coordinator::machines(&settings)) {
        let written = snapshot(&**machine);
        written.iter().for_each(|pair| again.apply(pair));
        assert_eq!(snapshot(&*again), written);
    }
});

/// The topic that the seeds refer to.
fn topic() -> Topic {
    Topic {
        owner: None,
        id: TopicId([7; 16]),
        namespace: NamespaceId::DEFAULT,
        name: Arc::from("t"),
        partitions: Arc::from([Placement { partition: PartitionId(1), shard: ShardId::META, epoch_base: 0 }]),
        settings: TopicSettings::default(),
    }
}

fn answer(session: &mut Session, machine: &mut dyn Coordinator, now: Now, catalog: &Catalog, decision: Decision) {
    decision.pairs.iter().for_each(|pair| machine.apply(pair));
    for (_, request_id, answer) in decision.replies {
        session.handle_event(now, catalog, Event::Reply(request_id, Reply::Coordinated(Ok(answer))));
    }
}

fn snapshot(machine: &dyn Coordinator) -> Vec<KvPair> {
    let mut pairs = Vec::new();
    machine.snapshot(&mut |pair| pairs.push(pair));
    pairs.sort_by(|one, other| one.key.cmp(&other.key));
    pairs
}
