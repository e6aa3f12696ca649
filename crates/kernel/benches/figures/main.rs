// SPDX-License-Identifier: Apache-2.0
//! Measures parts of the kernel alone: `cargo bench -p kernel -- NAME`.
//!
//! One run takes one measurement, because the memory that a measurement frees would falsify the next measurement.
#![allow(clippy::disallowed_methods, reason = "a measurement reads the clock")]

mod authorization;
mod ledger;
mod meters;
mod routing;
mod shard;

const MEASUREMENTS: [(&str, fn()); 7] = [
    ("appending", shard::appending),
    ("authorization", authorization::measure),
    ("idle-partitions", shard::idle_partitions),
    ("ledger", ledger::measure),
    ("reading-the-tail", shard::reading_the_tail),
    ("routing", routing::measure),
    ("subscribers", shard::subscribers),
];

fn main() {
    match MEASUREMENTS.iter().find(|(name, _)| std::env::args().any(|word| word == *name)) {
        Some((_, measure)) => measure(),
        None => println!("Name a measurement: {}", MEASUREMENTS.map(|(name, _)| name).join(", ")),
    }
}
