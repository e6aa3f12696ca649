// SPDX-License-Identifier: Apache-2.0
//! Minimal forms of the bugs that seeds have found in a change of owner.

use super::*;
use crate::bucket::Knobs;
use crate::scenarios::kernel::plan::draw_options;
use kernel::api::command::{Isolation, Origin, Read};
use kernel::api::error::ReadError;
use kernel::api::queue::{DeclareQueue, Lease, Route, Settle, SettleAction};
use kernel::auth::Principal;
use kernel::{Command, Ctx, Reply};
use model::batch::{NewRecord, build};
use model::{ConnectionId, NamespaceId, Offset, PartitionId, RequestId};

/// One process with two shards, on a store that answers at once.
fn started() -> Fleet {
    let drawn = Options::draw(&mut Rng::new(1), Layout::Succession);
    let options = Options { store: Knobs { latency_us: 1, ..Knobs::default() }, ..drawn };
    let mut fleet = Fleet::new(1, options, Clock::default(), draw_options(1, 2).0.settings, false);
    fleet.start().unwrap();
    fleet
}

/// Returns the reply that arrives within a second.
fn submit(fleet: &mut Fleet, connection: u64, shard: u32, command: Command) -> Option<Reply> {
    let ctx =
        Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(connection) };
    fleet.broker(fleet.first_seat()).unwrap().submit(ShardId(shard), &ctx, RequestId(1), command);
    let end_us = fleet.around.clock.us() + 1_000_000;
    while fleet.next_due_us() < end_us {
        fleet.around.clock.advance_to(fleet.next_due_us());
        if let Some(Output::Reply { reply, .. }) = fleet.pump().pop() {
            return Some(reply);
        }
        fleet.check().unwrap();
    }
    None
}

fn take(fleet: &mut Fleet, connection: u64) -> Option<Lease> {
    match submit(fleet, connection, 0, Command::Take { queue: "queue".into(), no_ack: false }) {
        Some(Reply::Taken(Ok(taken))) => taken.map(|taken| taken.delivery.lease),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lease_from_the_previous_owner_does_not_end_the_lease_of_another_connection() {
    let fleet = &mut started();
    let origin = Origin::of_head(255);
    let declare = DeclareQueue { name: "queue".into(), settings: Some(Default::default()), by_policy: false };
    submit(fleet, 1, 0, Command::DeclareQueue(declare));
    let batch = build(&[NewRecord::default()], origin.numbering());
    submit(fleet, 1, 0, Command::Route(Box::new(Route::plain("".into(), vec!["queue".into()], batch, origin))));
    let stale = take(fleet, 1).unwrap();
    fleet.kill_all();
    fleet.start().unwrap();
    assert_eq!(take(fleet, 2), Some(stale), "each owner numbers its leases from the start");

    let release = Command::Settle(Settle { leases: vec![stale], how: SettleAction::Release });
    submit(fleet, 1, 0, release.clone());
    assert_eq!(take(fleet, 3), None);
    submit(fleet, 2, 0, release);
    assert!(take(fleet, 3).is_some());
}

#[test]
fn a_partition_whose_placement_has_not_arrived_does_not_count_as_deleted() {
    let partition = PartitionId(7);
    let from = Offset(0);
    let isolation = Isolation::High;
    let read = Command::Read(Read { partition, from, bytes_max: 1, isolation, leader_epoch: None, watch: None });
    assert_eq!(submit(&mut started(), 1, 1, read), Some(Reply::Read(Err(ReadError::NotOwner))));
}
