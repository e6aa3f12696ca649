// SPDX-License-Identifier: Apache-2.0
//! A shard on a slow log that can change hands.

use super::client::{replies, spill, topic};
use super::faults::{declared, declared_with_tail, publish};
use super::system::{Out, System};
use crate::Reply;
use crate::api::command::{Command, Isolation, Read};
use crate::api::error::PublishError;
use model::storage::WalDone;
use model::{ConnectionId, Offset};

/// One frame is in flight, and the next frame is open.
fn busy() -> System {
    let mut system = declared();
    system.out.clear();
    system.hold_wal = true;
    publish(&mut system);
    publish(&mut system);
    system
}

#[test]
fn each_offer_of_the_log_closes_one_frame() {
    let mut system = busy();
    let in_flight = |system: &System| system.members[0].wal.staged.len();
    assert_eq!(in_flight(&system), 1);
    system.tell_wal(0, WalDone::Free);
    assert_eq!(in_flight(&system), 2);
    system.tell_wal(0, WalDone::Free);
    publish(&mut system);
    publish(&mut system);
    assert_eq!(in_flight(&system), 3);
}

#[test]
fn a_long_log_gets_a_spill() {
    let mut system = declared();
    system.tell_wal(0, WalDone::SpillWanted);
    system.pump();
    assert!(system.members[0].wal.durable.is_empty());
}

#[test]
fn a_quiescing_shard_completes_its_decisions() {
    let mut system = busy();
    system.members[0].shard.quiesce();
    system.sync(1);
    assert!(!system.members[0].shard.is_quiet());
    system.sync(1);
    assert!(system.members[0].shard.is_quiet());
    assert!(matches!(replies(&mut system)[..], [(_, Reply::Published(Ok(_))), (_, Reply::Published(Ok(_)))]));
}

#[test]
fn a_quiescing_shard_sends_parked_publishes_back_and_waits_for_no_spill() {
    let mut system = declared_with_tail(32 * 1024);
    system.hold_blobs = true;
    while system.members[0].shard.stats().parked_publishes == 0 {
        system.out.clear();
        publish(&mut system);
    }
    system.members[0].shard.quiesce();
    system.tell_wal(0, WalDone::Free);
    assert_eq!(replies(&mut system), [(2, Reply::Published(Err(PublishError::NotOwner)))]);
    let shard = &system.members[0].shard;
    assert!(shard.is_quiet() && !shard.idle());
}

#[test]
fn a_reader_is_woken_whether_its_read_ends_before_or_after_the_capture_of_a_move() {
    for ends_late in [false, true] {
        let mut system = System::new(1, 1 << 20);
        system.call(topic("t", 1));
        system.append("t", 0, "old");
        spill(&mut system);
        // A start empties the block cache.
        system.crash(0);
        system.pump();
        system.out.clear();
        system.hold_blobs = ends_late;
        let placement = system.placement("t", 0);
        let read = Read {
            partition: placement.partition,
            from: Offset(0),
            bytes_max: 1 << 20,
            isolation: Isolation::High,
            leader_epoch: None,
            watch: Some(7),
        };
        system.submit(placement.shard, 1, 1, Command::Read(read));
        system.pump();
        system.members[0].shard.prepare_move();
        system.members[0].shard.quiesce_for_move(system.now, Default::default());
        system.tell_wal(0, WalDone::Free);
        assert_eq!(system.last_reply().is_none(), ends_late);
        system.hold_blobs = false;
        system.pump();
        assert!(system.members[0].shard.left_state().is_ok());
        assert!(matches!(system.last_reply(), Some(Reply::Read(Ok(read))) if read.next == read.high));
        assert!(system.out.iter().any(|out| matches!(out, Out::Wake(ConnectionId(1), 7))), "late: {ends_late}");
    }
}
