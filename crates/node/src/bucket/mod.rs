// SPDX-License-Identifier: Apache-2.0
//! Drives the machines of `media::bucket` against a real object store.

#[allow(dead_code)]
pub mod reads;
#[allow(dead_code, unused_imports)]
pub mod store;
