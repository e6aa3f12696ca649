// SPDX-License-Identifier: Apache-2.0
//! Tests of the bucket's client inside the real binary.

mod bad_buckets;
mod log_stores;
