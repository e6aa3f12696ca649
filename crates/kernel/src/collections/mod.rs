// SPDX-License-Identifier: Apache-2.0
//! General data structures that know nothing about messages.

pub(crate) mod small_map;
pub(crate) mod sorted_list;
pub mod sorted_map;
pub mod timer;
pub(crate) mod trail;
