// SPDX-License-Identifier: Apache-2.0
//! The coordinator and the router on real shards.

mod dead_letters;
mod definitions;
mod delivery;
mod schedules;
mod world;
