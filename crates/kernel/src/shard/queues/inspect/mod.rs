// SPDX-License-Identifier: Apache-2.0
//! Read-only views of queues for operators. Nothing here leases or settles a record.

pub(super) mod browse;
pub(super) mod peek;
pub(super) mod stats;
pub(super) mod trace;
