// SPDX-License-Identifier: Apache-2.0
//! Messages over HTTP/1.1: a plain API, CloudEvents, server-sent events and SQS.

pub mod cloud_events;
pub mod message;
pub mod sigv4;
pub mod sqs;
