// SPDX-License-Identifier: Apache-2.0
//! Tests the gRPC session against four real shards on a virtual clock.

mod bad_input;
mod client;
mod consuming;
mod lite;
mod producing;
