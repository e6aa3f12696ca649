// SPDX-License-Identifier: Apache-2.0
//! Both ends on real shards. The simulator adds faulty disks, more sites and clients of every protocol.

mod copies;
mod mirrors;
mod moves;
mod strangers;
mod values;
mod verifications;
mod world;
