// SPDX-License-Identifier: Apache-2.0
//! Decompression bombs.
//!
//! Owns: the batches and their senders.
//! Must not know: the broker's limits. The sizes straddle any sensible limit.
//!
//! Compacted topics decompress to check keys, and timestamp lookups decompress stored batches. Topics with broker
//! timestamps should not decompress at all.

use super::raw::{self, WaveContext};
use super::words;
use bytes::Bytes;
use model::batch::{self, NewRecord, Numbering};
use model::compression::Compression;
use rig::kafka::codec::Encoder;
use rig::now_ms;
use std::io::Write;
use std::time::Duration;

const LARGE: &[(&str, &str)] = &[("cleanup.policy", "compact"), ("max.message.bytes", "16777216")];
const OWN_TIME: &[(&str, &str)] = &[("message.timestamp.type", "LogAppendTime"), ("max.message.bytes", "16777216")];
pub type TopicPlan = (&'static str, i32, &'static [(&'static str, &'static str)]);
pub const COMPACTED: TopicPlan = ("flood-compacted", 4, LARGE);
pub const STAMPED: TopicPlan = ("flood-stamped", 4, OWN_TIME);
pub const PLAIN: TopicPlan = ("flood-plain", 4, &[("max.message.bytes", "16777216")]);

/// Decompressed sizes, below and above a 64 MiB limit.
const OPENED_BYTES: [usize; 2] = [48 << 20, 160 << 20];
const COMPRESSIONS: [Compression; 4] = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
/// Larger compressed batches are not sent, because a bomb must be small on the wire.
const BOMB_BYTES_MAX: usize = 16 << 20;
const THREADS: usize = 4;
/// Each sender waits for its response, so little work remains when the wave ends.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
/// Copies of the bomb per request, one for each partition.
const PARTITIONS: i32 = 4;

/// Runs the wave and returns a summary.
pub fn run(field: &WaveContext) -> Result<String, String> {
    let mut bombs = Vec::new();
    for opened_bytes in OPENED_BYTES {
        let record = NewRecord {
            key: Some(Bytes::from_static(b"bomb")),
            value: Some(vec![0; opened_bytes].into()),
            timestamp_ms: now_ms(),
            ..NewRecord::default()
        };
        let whole = batch::build(&[record], Numbering::NONE);
        for compression in COMPRESSIONS {
            let bomb = batch::compressed(&whole, compression).map_err(words)?;
            if bomb.bytes().len() <= BOMB_BYTES_MAX {
                bombs.push(bomb.bytes().clone());
            }
        }
    }
    let field = &field.anew();
    let counts: Vec<(u64, u64)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|_| {
                let part = field.part();
                let bombs = &bombs;
                scope.spawn(move || throw(&part, bombs))
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
    });
    Ok(format!(
        "{} requests, {} answered, {} kinds of compression bomb totalling {} KiB",
        counts.iter().map(|one| one.0).sum::<u64>(),
        counts.iter().map(|one| one.1).sum::<u64>(),
        bombs.len(),
        bombs.iter().map(Bytes::len).sum::<usize>() >> 10
    ))
}

fn throw(field: &WaveContext, bombs: &[Bytes]) -> (u64, u64) {
    let mut sent = 0;
    let mut answered = 0;
    while !field.over() {
        let Ok(mut stream) = field.connect(8) else { continue };
        if stream.set_read_timeout(Some(ANSWER_TIME_MAX)).is_err() {
            continue;
        }
        // Send until the connection fails.
        while !field.over() {
            let bomb = &bombs[field.rng().below(bombs.len() as u64) as usize];
            let (topic, _, _) = field.rng().pick(&[COMPACTED, STAMPED, PLAIN]);
            let request = if field.rng().once_in(4) { look_for_time() } else { thrown(topic, bomb) };
            if stream.write_all(&request).is_err() {
                break;
            }
            sent += 1;
            if !raw::answered(&mut stream) {
                break;
            }
            answered += 1;
        }
    }
    (sent, answered)
}

fn thrown(topic: &str, bomb: &Bytes) -> Vec<u8> {
    let mut body = Encoder::default();
    body.nullable_string(None).i16(-1).i32(30_000).count(1).string(topic).count(PARTITIONS as usize);
    for partition in 0..PARTITIONS {
        body.i32(partition).byte_string(bomb);
    }
    raw::request(0, 7, &body.bytes)
}

/// Builds a timestamp lookup that lands on the bombs.
fn look_for_time() -> Vec<u8> {
    let mut body = Encoder::default();
    body.i32(-1).i8(0).count(1).string(PLAIN.0).count(PARTITIONS as usize);
    for partition in 0..PARTITIONS {
        body.i32(partition).i32(-1).i64(now_ms() - 60_000);
    }
    raw::request(2, 5, &body.bytes)
}
