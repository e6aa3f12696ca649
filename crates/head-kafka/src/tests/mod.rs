// SPDX-License-Identifier: Apache-2.0
//! The head's tests. A client built on an independent codec (`client.rs`) talks to a session. Real shards
//! (`test_kernel.rs`) answer the commands.

mod any_bytes;
mod client;
mod cluster;
mod configs;
mod consumer_groups;
mod conversations;
mod fetch;
mod groups;
mod offsets;
mod offsets_topic;
mod partitions;
mod produce;
mod replies;
mod session;
mod settings_page;
mod shards;
mod share;
mod support;
mod test_kernel;
mod topics;
