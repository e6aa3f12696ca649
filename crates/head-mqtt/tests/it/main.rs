// SPDX-License-Identifier: Apache-2.0
//! Tests the head against a real kernel shard, in process and on a virtual clock.

mod across;
mod any_bytes;
mod cluster;
mod conversions;
mod drops;
mod inspecting;
mod lines;
mod mirrors;
mod presence;
mod rig;
mod scale;
mod scripts;
mod system;
