// SPDX-License-Identifier: Apache-2.0
//! A shard on a slow log that can change hands.

use super::client::replies;
use super::faults::{declared, declared_with_tail, publish};
use super::system::System;
use crate::Reply;
use crate::api::error::PublishError;
use model::storage::WalDone;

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
