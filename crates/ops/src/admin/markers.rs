// SPDX-License-Identifier: Apache-2.0
//! Tells whether a group's small lag consists only of markers and aborted records, which no consumer ever commits.
//!
//! Owns: the one read that answers this request, and the memory of the answers. Must not know: groups.

use super::Scope;
use kernel::api::command::{Isolation, Read};
use kernel::auth::Principal;
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::Offset;

/// A larger lag counts as real, and a younger lag may still be read.
const LAG_MAX: u64 = 1_000;
const AGE_S_MIN: u64 = 5;
/// The node forgets all answers at this count. An answer takes about 50 bytes.
const ANSWERS_MAX: usize = 16 * 1024;
/// One count of lags reads this many partitions. A later count continues.
pub(super) const READS_MAX: usize = 64;

/// True if no committed record lies in `offsets`, which end at the partition's end. A read spends one of `reads_left`.
pub(super) async fn hold_no_record(
    scope: &Scope,
    place: Placement,
    offsets: std::ops::Range<u64>,
    age_s: u64,
    reads_left: &mut usize,
) -> bool {
    if age_s < AGE_S_MIN || offsets.end.saturating_sub(offsets.start) > LAG_MAX {
        return false;
    }
    let key = (place.partition, offsets.start);
    match scope.host.history().lock().empty_until.get(&key) {
        Some(None) => return false,
        Some(Some(end)) if *end >= offsets.end => return true,
        _ if *reads_left == 0 => return false,
        _ => *reads_left -= 1,
    }
    let from = Offset(offsets.start);
    let isolation = Isolation::Committed;
    let read = Read { partition: place.partition, from, bytes_max: 1, isolation, leader_epoch: None, watch: None };
    // Unchecked: the caller may describe the topic, and learns only whether a record waits.
    let reply = scope.acting_as(Principal::System).ask_shard(place.shard, Command::Read(read)).await;
    // After a failed read the lag counts as real, and the next count tries again.
    let Ok(Reply::Read(Ok(read))) = reply else { return false };
    let is_empty = read.chunks.is_empty();
    // An open transaction may still end without a record.
    if is_empty && read.next.0 < offsets.end {
        return false;
    }
    let answers = &mut scope.host.history().lock().empty_until;
    if answers.len() >= ANSWERS_MAX {
        answers.clear();
    }
    answers.insert(key, is_empty.then_some(read.next.0));
    is_empty
}
