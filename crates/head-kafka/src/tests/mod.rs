// SPDX-License-Identifier: Apache-2.0
//! The head's tests. A client built on an independent codec (`client.rs`) talks to a session. A model kernel
//! (`plain_kernel.rs`) or real shards (`shards.rs`) answer the commands.

mod any_bytes;
mod client;
mod cluster;
mod configs;
mod consumer_groups;
mod conversations;
mod fetch;
mod groups;
mod offsets;
mod partitions;
mod plain_kernel;
mod produce;
mod replies;
mod session;
mod settings_page;
mod shards;
mod share;
mod topics;
