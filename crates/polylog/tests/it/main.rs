// SPDX-License-Identifier: Apache-2.0
//! Integration tests that start the real binary as a user would. All tests share one test executable.
//!
//! Nodes listen on port 0 and report their addresses in the ready line. Tests wait for events (a line, a response, an
//! exit), never for time.

mod across;
mod admin;
mod amqp;
mod amqp_client;
mod amqp_parity;
mod bad_buckets;
mod bad_peers;
mod bindings;
mod bucket;
mod cells;
mod cli;
mod client;
mod cluster_forwarding;
mod cluster_members;
mod formats;
mod golden;
mod groups;
mod grpc;
mod http;
mod life;
mod line;
mod logins;
mod management;
mod mqtt;
mod mqtt_client;
mod process;
mod quotas;
mod rights;
mod rocketmq_client;
mod rocketmq_groups;
mod s3;
mod schema;
mod service;
mod settings;
mod tiered;
mod tls;
