// SPDX-License-Identifier: Apache-2.0
//! The rules that bound a shard's memory and slow its publishers. `journal/limits/` applies them to a running shard.

pub mod backpressure;
pub mod capacity;
pub mod footprint;
pub mod overload;
