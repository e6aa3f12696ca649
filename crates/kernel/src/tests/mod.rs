// SPDX-License-Identifier: Apache-2.0
//! Tests of whole shards through their public interface: text scripts, randomized model checks and measurements.

mod acts;
mod blob_names;
mod cells;
mod client;
mod compaction;
mod counter;
mod damage;
mod demands;
mod drops;
mod fanout_check;
mod faults;
mod feeds;
mod finds;
mod full_disk;
mod hand_over;
mod homes;
mod leases;
mod leftovers;
mod lending;
mod merges;
mod model_check;
mod origins;
mod outbox;
mod overload;
mod owners;
mod queue_check;
mod queue_lease_check;
mod queue_leases;
mod queue_script;
mod room;
mod route_script;
mod script;
mod start_reads;
pub(crate) mod system;
mod transactions;
mod wide;
