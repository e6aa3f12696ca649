// SPDX-License-Identifier: Apache-2.0
//! Tests Remoting sessions against four real shards on a virtual clock.

mod bad_input;
mod cluster;
mod codec;
mod consuming;
mod delays;
mod popping;
mod producing;
mod support;
mod tools;
mod world;
