// SPDX-License-Identifier: Apache-2.0
//! Requests with false lengths.
//!
//! Owns: the requests and the false values.
//! Must not know: field positions. Every byte gets overwritten, so no length in a request, batch or record is missed.
//!
//! The wave sends three kinds of input:
//! - valid non-flexible requests with 2, 4 or 8 false bytes
//! - corrupted batches with a recomputed checksum, so the broker parses them
//! - small numbers around a false length (fixed or varint), for every supported API and version

use super::bombs;
use super::raw::{self, WaveContext};
use super::words;
use bytes::Bytes;
use model::batch::{self, NewRecord, Numbering};
use model::compression::Compression;
use rig::kafka::Connection;
use rig::kafka::codec::Encoder;
use rig::now_ms;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// False lengths to write at each position.
const LIES: &[&[u8]] = &[
    &[0x7f, 0xff],
    &[0x80, 0x00],
    &[0x7f, 0xff, 0xff, 0xff],
    &[0x80, 0x00, 0x00, 0x00],
    &[0x00, 0x40, 0x00, 0x00],
    &[0xff, 0xff, 0xff, 0xff, 0x0f],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
];
/// Random bodies per API and version.
const SHAPES: u64 = 12;
const SHAPE_BYTES_MAX: u64 = 60;
/// Positions to corrupt in a batch: its header and the start of its records.
const BATCH_PLACES_MAX: usize = 120;
const THREADS: u64 = 8;
/// After this time, assume that the broker waits for more bytes.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(40);
/// Requests on one connection before the next is opened. Many faults close it earlier.
const CONNECTION_REQUESTS_MAX: u64 = 50;

/// Runs the wave and returns a summary.
pub fn run(field: &WaveContext) -> Result<String, String> {
    let mut connection = Connection::open(field.endpoints.kafka, super::TIMEOUT).map_err(words)?;
    let versions = connection.api_versions().map_err(words)?;
    let batches = batches()?;
    let field = &field.anew();
    let liars: Vec<Liar> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|number| {
                let versions = &versions;
                let batches = &batches;
                let mut liar = Liar::new(field.part(), number);
                scope.spawn(move || {
                    while !liar.field.over() {
                        liar.well_formed_but(&well_formed());
                        liar.batches_but(batches);
                        for &(key, lowest, highest) in versions {
                            (lowest..=highest).for_each(|version| liar.any_shape(key, version));
                        }
                        liar.rounds += u64::from(!liar.field.over());
                    }
                    liar
                })
            })
            .collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    });
    let total = |of: fn(&Liar) -> u64| liars.iter().map(of).sum::<u64>();
    let rounds = liars.iter().map(|liar| liar.rounds).min().unwrap_or(0);
    let rounds = if rounds > 0 { format!("{rounds} full passes") } else { "NO full pass".to_owned() };
    Ok(format!(
        "{} malformed requests, {rounds}; {} answered, {} closed",
        total(|one| one.said),
        total(|one| one.answered),
        total(|one| one.closed)
    ))
}

/// A small batch, plain and compressed.
fn batches() -> Result<Vec<Bytes>, String> {
    let record = NewRecord {
        key: Some(Bytes::from_static(b"key")),
        value: Some(vec![0; 200].into()),
        headers: vec![(Bytes::from_static(b"name"), Some(Bytes::from_static(b"text")))],
        timestamp_ms: now_ms(),
    };
    let plain = batch::build(&[record], Numbering::NONE);
    let kinds = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    kinds.into_iter().map(|kind| Ok(batch::compressed(&plain, kind).map_err(words)?.bytes().clone())).collect()
}

/// Valid non-flexible requests: API key, version, body.
fn well_formed() -> Vec<(i16, i16, Vec<u8>)> {
    let mut all = Vec::new();
    let mut add = |key, version, make: fn(&mut Encoder)| {
        let mut body = Encoder::default();
        make(&mut body);
        all.push((key, version, body.bytes));
    };
    add(1, 11, |body| {
        body.i32(-1).i32(0).i32(1).i32(1_000).i8(0).i32(0).i32(-1).count(1).string("flood-plain").count(1);
        body.i32(0).i32(-1).i64(0).i64(-1).i32(1_000).count(1).string("other").count(1).i32(0).string("rack");
    });
    add(2, 5, |body| {
        body.i32(-1).i8(0).count(1).string("flood-plain").count(1).i32(0).i32(-1).i64(-1);
    });
    add(3, 5, |body| {
        body.count(2).string("flood-plain").string("flood-bulk").bool(false);
    });
    add(8, 7, |body| {
        body.string("flood-lies").i32(-1).string("").nullable_string(None).count(1).string("flood-plain").count(1);
        body.i32(0).i64(1).i32(-1).string("text");
    });
    add(9, 5, |body| {
        body.string("flood-lies").count(1).string("flood-plain").count(1).i32(0);
    });
    add(11, 5, |body| {
        body.string("flood-lies").i32(6_000).i32(6_000).string("").nullable_string(None).string("consumer");
        body.count(1).string("range").byte_string(b"abc");
    });
    add(14, 3, |body| {
        body.string("flood-lies").i32(1).string("member").nullable_string(None).count(1).string("member");
        body.byte_string(b"abc");
    });
    add(19, 2, |body| {
        body.count(1).string("flood-lies").i32(-1).i16(-1).count(1).i32(0).count(1).i32(1).count(1);
        body.string("retention.ms").string("1000").i32(1_000).bool(true);
    });
    add(22, 1, |body| {
        body.nullable_string(Some("transactional")).i32(60_000);
    });
    add(32, 1, |body| {
        body.count(1).i8(2).string("flood-plain").count(1).string("retention.ms").bool(true);
    });
    all
}

struct Liar {
    field: WaveContext,
    /// This thread's index. Each thread sends one in [`THREADS`] requests.
    number: u64,
    next: u64,
    stream: Option<TcpStream>,
    on_it: u64,
    said: u64,
    answered: u64,
    closed: u64,
    rounds: u64,
}

impl Liar {
    fn new(field: WaveContext, number: u64) -> Liar {
        Liar { field, number, next: 0, stream: None, on_it: 0, said: 0, answered: 0, closed: 0, rounds: 0 }
    }

    /// Whether the next request belongs to this thread.
    fn is_due(&mut self) -> bool {
        self.next += 1;
        self.next % THREADS == self.number && !self.field.over()
    }

    /// Sends bytes and waits briefly for a response, reconnecting if needed.
    fn say(&mut self, bytes: &[u8]) {
        if self.on_it == CONNECTION_REQUESTS_MAX {
            self.stream = None;
        }
        if self.stream.is_none() {
            self.on_it = 0;
            self.stream = self.field.connect(9).ok();
        }
        let Some(stream) = &mut self.stream else { return };
        let _ = stream.set_read_timeout(Some(ANSWER_TIME_MAX));
        self.said += 1;
        self.on_it += 1;
        // The broker either responds promptly or waits for the announced bytes.
        if stream.write_all(bytes).is_ok() && raw::answered(stream) {
            self.answered += 1;
        } else {
            self.closed += 1;
            self.stream = None;
        }
    }

    /// Writes each false length at each position, including the length prefix and header.
    fn well_formed_but(&mut self, requests: &[(i16, i16, Vec<u8>)]) {
        for (key, version, body) in requests {
            let whole = raw::request(*key, *version, body);
            for lie in LIES {
                for place in 0..=whole.len().saturating_sub(lie.len()) {
                    if self.is_due() {
                        let mut bytes = whole.clone();
                        bytes[place..place + lie.len()].copy_from_slice(lie);
                        self.say(&bytes);
                    }
                }
            }
        }
    }

    /// Corrupts plain and compressed batches in the same way.
    fn batches_but(&mut self, batches: &[Bytes]) {
        for whole in batches {
            for lie in LIES {
                for place in 0..=whole.len().saturating_sub(lie.len()).min(BATCH_PLACES_MAX) {
                    if !self.is_due() {
                        continue;
                    }
                    let mut bytes = whole.to_vec();
                    bytes[place..place + lie.len()].copy_from_slice(lie);
                    // Fix the checksum, so the broker parses the records.
                    if place >= batch::CRC_START {
                        let crc = model::crc::crc32c(&bytes[batch::CRC_START..]);
                        bytes[batch::CRC_START - 4..batch::CRC_START].copy_from_slice(&crc.to_be_bytes());
                    }
                    let mut body = Encoder::default();
                    body.nullable_string(None).i16(-1).i32(1_000).count(1).string(bombs::COMPACTED.0).count(1).i32(0);
                    body.byte_string(&bytes);
                    self.say(&raw::request(0, 7, &body.bytes));
                }
            }
        }
    }

    /// Sends random small numbers around one false length.
    fn any_shape(&mut self, key: i16, version: i16) {
        for _ in 0..SHAPES {
            if !self.is_due() {
                continue;
            }
            let mut body = Vec::new();
            {
                let mut rng = self.field.rng();
                let before = rng.below(SHAPE_BYTES_MAX);
                body.extend((0..before).map(|_| rng.pick(&[0, 0, 0, 1, 1, 2, 3])));
                let lie = rng.pick(LIES);
                body.extend_from_slice(lie);
                body.extend((0..SHAPE_BYTES_MAX).map(|_| rng.pick(&[0, 0, 1, 2, 97])));
            }
            self.say(&raw::request(key, version, &body));
        }
    }
}
