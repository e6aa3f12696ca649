// SPDX-License-Identifier: Apache-2.0
//! The event bus: triggers filter the records of a topic, and webhooks push records to HTTP endpoints.

pub mod definitions;
pub mod event;
mod fields;
pub mod pattern;
pub mod requests;
pub mod sender;
pub mod signature;
pub mod transform;
pub mod watch;
