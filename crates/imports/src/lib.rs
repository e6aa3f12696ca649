// SPDX-License-Identifier: Apache-2.0
//! Links to other brokers: Apache Kafka, Apache RocketMQ, RabbitMQ, and any MQTT broker.
//!
//! Must not know: how a node stores, starts or shows a link.

mod backlog;
pub mod check;
pub mod kafka;
mod logs;
pub mod mqtt;
pub mod rabbitmq;
pub mod rocketmq;
mod socket;
