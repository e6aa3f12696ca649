// SPDX-License-Identifier: Apache-2.0
//! Routers with real shards, under broken links and changing owners.

mod catalogs;
mod commands;
mod encoding;
mod rig;
mod zones;
