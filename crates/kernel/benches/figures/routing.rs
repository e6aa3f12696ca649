// SPDX-License-Identifier: Apache-2.0
//! Measures the time of a route by the number of bindings. `docs/internals/performance.md` has the results.

use crate::meters::{Started, resident_bytes};
use bytes::Bytes;
use kernel::routing::*;
use model::{NamespaceId, PartitionId, TopicId};
use std::hint::black_box;
use std::sync::Arc;

const TOPIC: TopicId = TopicId([1; 16]);
/// A hash topic accepts no more bindings.
const HASH_BINDINGS_MAX: usize = 10_000;

pub fn measure() {
    type Make = fn(usize) -> (String, &'static [(&'static str, i64)]);
    let kinds: [(&str, Kind, Make); 6] = [
        ("direct", Kind::Direct, |at| (format!("key-{at}"), &[])),
        ("pattern, words", Kind::Pattern, |at| (format!("stock.{}.{at}.price", at % 50), &[])),
        ("pattern, *", Kind::Pattern, |at| (format!("*.{}.{at}.*", at % 50), &[])),
        ("pattern, #", Kind::Pattern, |at| (format!("#.{at}.price"), &[])),
        ("headers, all", Kind::Headers, |at| (format!("{at}"), &[("number", 0), ("type", 1)])),
        ("hash", Kind::Hash(HashOf::Key), |_| ("1".to_string(), &[])),
    ];
    for count in [1, 100, 10_000, 100_000] {
        for (what, kind, make) in &kinds {
            let count = if matches!(kind, Kind::Hash(_)) { count.min(HASH_BINDINGS_MAX) } else { count };
            let mut router = router_of(kind.clone());
            let memory_before = resident_bytes();
            let started = Started::now();
            // Each hash binding rebuilds the buckets, so binding dominates the run time for hash topics.
            for at in 0..count {
                let (key, pairs) = make(at);
                let pairs = pairs
                    .iter()
                    .map(|(name, value)| (name.as_bytes(), Value::Int(if *value == 0 { at as i64 } else { *value })));
                let arguments = Arguments {
                    stored: Bytes::new(),
                    asked: HeaderConditions::of(Matching::All, pairs),
                    ..Arguments::default()
                };
                bind(&mut router, at, &key, arguments);
            }
            let bind_ns = started.elapsed().as_nanos() / count as u128;
            let bytes = resident_bytes().saturating_sub(memory_before) / count as u64;
            let keys: Vec<String> = (0..1_000)
                .map(|number| number * 7_919 % count)
                .map(|at| match *what {
                    "direct" => format!("key-{at}"),
                    "headers, all" => String::new(),
                    _ => format!("stock.{}.{at}.price", at % 50),
                })
                .collect();
            const ROUNDS: usize = 200;
            let mut found = 0;
            let mut route = |router: &mut dyn FnMut(&Message<'_>) -> usize| {
                let started = Started::now();
                for _ in 0..ROUNDS {
                    for (number, key) in keys.iter().enumerate() {
                        let at = number * 7_919 % count;
                        let headers = [(&b"number"[..], Value::Int(at as i64)), (&b"type"[..], Value::Int(1))];
                        let headers = if *what == "headers, all" { &headers[..] } else { &[] };
                        let message = Message { keys: &[key.as_bytes()], headers, ..Message::default() };
                        found += router(black_box(&message));
                    }
                }
                started.elapsed().as_nanos() / (ROUNDS * keys.len()) as u128
            };
            let plain_ns = route(&mut |message| router.route(TOPIC, message).map_or(0, |routed| routed.queues.len()));
            let mut destinations = Destinations::default();
            let remembered_ns =
                route(&mut |message| destinations.route(&router, TOPIC, message).map_or(0, |set| set.queues.len()));
            println!(
                "{what:15} {count:7} bindings: {plain_ns:5} ns per route, {remembered_ns:4} cached, \
                 {bind_ns:6} ns and {bytes:4} B per binding, {} queues each",
                found / (2 * ROUNDS * keys.len()),
            );
        }
        let mut router = router_of(Kind::Fanout);
        for at in 0..count {
            bind(&mut router, at, "", Arguments::default());
        }
        let message = Message { keys: &[b"k"], ..Message::default() };
        let started = Started::now();
        let rounds = 2_000_000 / (count + 100);
        let mut found = 0;
        for _ in 0..rounds {
            found += router.route(TOPIC, black_box(&message)).map_or(0, |routed| routed.queues.len());
        }
        let ns = started.elapsed().as_nanos() / rounds as u128;
        println!("fanout          {count:7} bindings: {ns:5} ns a route, {} queues each", found / rounds);
    }
    // The worst case: many similar patterns full of `#`, and a key that reaches nearly all of their nodes.
    let mut router = router_of(Kind::Pattern);
    for at in 0..10_000 {
        let words: Vec<&str> = (0..16).map(|bit| if at >> bit & 1 == 1 { "#.b" } else { "#.a" }).collect();
        bind(&mut router, at, &words.join("."), Arguments::default());
    }
    let key = ["a.b"; 64].join(".");
    let message = Message { keys: &[key.as_bytes()], ..Message::default() };
    let started = Started::now();
    assert!(router.route(TOPIC, &message).is_err());
    println!("10,000 bombs: refused after {} us", started.elapsed().as_micros());
}

fn router_of(kind: Kind) -> Router {
    let mut router = Router::default();
    router.put_topic(TOPIC, NamespaceId(0), &"t".into(), kind, None);
    router
}

fn bind(router: &mut Router, queue: usize, key: &str, arguments: Arguments) {
    let destination = Destination::Queue(PartitionId(queue as u64));
    let number = router.number_next();
    let key = key.as_bytes().into();
    router.bind(Arc::new(Binding { source: TOPIC, destination, key, arguments, user: None, number }));
}
