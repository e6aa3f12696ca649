// SPDX-License-Identifier: Apache-2.0
//! Tests of Kafka against the real binary.

pub mod groups;
pub mod share;
