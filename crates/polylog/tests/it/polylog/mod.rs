// SPDX-License-Identifier: Apache-2.0
//! Tests of the whole binary: start and stop, settings, stored formats, and messages across protocols.

mod across;
mod container;
mod damage;
mod deduplication;
mod directory_syncs;
mod encryption;
pub mod formats;
mod golden;
mod kinds;
mod life;
mod master_key;
mod service;
mod settings;
