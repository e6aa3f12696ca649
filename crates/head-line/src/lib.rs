// SPDX-License-Identifier: Apache-2.0
//! An example head: publish and subscribe by lines. `docs/internals/adding-a-protocol.md` is its guide.

mod client;
mod errors;
mod head;
mod settings;
pub mod wire;

pub use client::Client;
pub use head::Line;
pub use settings::Settings;
