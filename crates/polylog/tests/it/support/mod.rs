// SPDX-License-Identifier: Apache-2.0
//! The clients, servers and processes that all tests share.

pub mod amqp_client;
pub mod kafka_client;
pub mod mqtt_client;
pub mod process;
pub mod rocketmq_client;
pub mod s3;
pub mod schema;
pub mod stand_in;
pub mod tls_node;
pub mod web_client;
