// SPDX-License-Identifier: Apache-2.0
//! Fuzzes MQTT connections on a real shard. All output must decode, and the broker must stay usable.
//!
//! The input is a list of steps: `action u8 | length u8 | bytes`. The action's two lowest bits choose the client.
#![no_main]

#[path = "../../crates/head-mqtt/tests/it/lines.rs"]
mod lines;
#[allow(dead_code, reason = "the head's tests use the rest")]
#[path = "../../crates/head-mqtt/tests/it/rig.rs"]
mod rig;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut rig = rig::Rig::new(5, Default::default());
    let mut rest = data;
    while let Some(&[action, length]) = rest.split_off(..2) {
        let client = ["a", "b", "c", "d"][usize::from(action & 3)];
        match action >> 2 {
            1 => rig.cut(client),
            2 => rig.wait(u64::from(length) * 100),
            3 => rig.shards.is_wal_stalled ^= true,
            4 => rig.client(client).reads ^= true,
            5 => rig.crash(),
            _ => rig.send_bytes(client, rest.split_off(..usize::from(length)).unwrap_or_default()),
        }
    }
    rig.shards.is_wal_stalled = false;
    let heard = rig.ask("last", "connect id=a; subscribe 1 t^300:0; publish t^300 x");
    assert_eq!(heard.last().map(String::as_str), Some("publish t^300 x"));
});
