// SPDX-License-Identifier: Apache-2.0
//! Tests of `/v1` and of RabbitMQ's management API.

mod admin;
mod advice;
mod alerts;
mod capabilities;
mod central_settings;
pub mod console;
mod dead_letters;
mod docs;
mod events;
mod health;
mod history;
mod http;
mod https;
mod inspect;
mod lists;
mod live_settings;
pub mod management;
mod messages;
mod object_metrics;
mod sql_jobs;
mod viewer;
