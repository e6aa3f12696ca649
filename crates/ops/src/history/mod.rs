// SPDX-License-Identifier: Apache-2.0
//! The recent past of the node, its protocols, topics, queues and groups, for charts and rates.
//!
//! ```text
//! shards (kernel::telemetry::traffic), metrics, coordinators -> sampler -> recorder -> rings
//!                                                    admin::history (rights) -^
//! ```
//!
//! Every node samples every shard, so any node answers for any object without asking another node.
//!
//! Must not know: timers and files, which the host supplies, or who may see an object.

mod ends;
mod recorder;
mod rings;
mod sampler;
mod watch;
mod watching;

pub use ends::Age;
pub use recorder::{Arrivals, Key, Kind, Rates, Recorder, Series};
pub use rings::{RANGE_MS_MAX, STEP_MS};
pub use sampler::{Sampler, sample_lags};
pub use watch::{GroupSample, GroupWatch, Progress, Watch};
pub use watching::watch_births;
