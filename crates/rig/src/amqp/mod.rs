// SPDX-License-Identifier: Apache-2.0
//! A raw AMQP 0-9-1 client with one channel on each connection.
//!
//! Must not know: the head's codec.

pub mod connection;
pub mod frames;
pub mod queue;
pub mod unconfirmed;
