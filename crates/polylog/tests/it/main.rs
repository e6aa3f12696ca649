// SPDX-License-Identifier: Apache-2.0
//! Integration tests that start the real binary as a user would. All tests share one test executable.
//!
//! Each folder has the name of the crate that it tests, so `cargo xtask test --quick` can select the folder.
//!
//! Nodes listen on port 0 and report their addresses in the ready line. Tests wait for events (a line, a response, an
//! exit), never for time.

mod admin_http;
mod cli;
mod head_amqp;
mod head_http;
mod head_kafka;
mod head_line;
mod head_mqtt;
mod head_rocketmq;
mod imports;
mod kafka_client;
mod node;
mod ops;
mod polylog;
mod s3;
mod service_events;
mod support;
