// SPDX-License-Identifier: Apache-2.0
//! Building blocks for simulated clients.

pub mod amqp;
pub mod kafka;
pub mod mqtt;
pub mod outbox;
pub mod rocketmq;
