// SPDX-License-Identifier: Apache-2.0
//! The setting `ephemeral` replaces the storage and the data directory, and opens a container to every client.
//!
//! Invariant: an ephemeral node reaches no real data. Its `data_dir` is a new random name, so its exit may delete that
//! folder.

use super::{Source, StorageMode};
use crate::heads::Heads;
use contract::settings::{Kind, Value};
use std::collections::BTreeMap;

/// The free texts of these sections name no place where a node stores anything. Every other free text is refused, so a
/// future setting for a folder or a bucket is refused too.
const HARMLESS_SECTIONS: [&str; 9] =
    ["admin.", "auth.http_", "console.", "egress.", "http.", "node.", "oauth.", "sql.", "web."];

/// # Errors
/// Another setting asks for lasting data.
pub(super) fn derive(heads: Heads, values: &mut BTreeMap<&'static str, (Value, Source)>) -> Result<(), String> {
    let on = Value::Switch(true);
    if values["ephemeral"].0 != on {
        return Ok(());
    }
    let memory = Value::Text(StorageMode::Memory.name().to_owned());
    for setting in heads.settings() {
        let name = setting.name;
        let (value, source) = &values[name];
        let conflicts = match (name, setting.kind) {
            ("storage", _) => *value != memory,
            // The image sets this variable, and so does a shell that administers another broker.
            ("data_dir", _) => *source != Source::Env,
            (_, Kind::Text | Kind::Path) => !HARMLESS_SECTIONS.iter().any(|section| name.starts_with(section)),
            _ => false,
        };
        if conflicts && *source != Source::Default {
            return Err(format!("an ephemeral broker stores nothing. Remove either that setting or {name} ({source})"));
        }
    }
    let folder = std::env::temp_dir().join(format!("polylog-ephemeral-{}", secrets::random::secret()));
    values.insert("data_dir", (Value::Text(folder.to_string_lossy().into_owned()), Source::Default));
    values.insert("storage", (memory, Source::Default));
    // Outside a container, the tests connect through loopback and need no credentials anyway.
    if values["container"].0 == on {
        for name in ["insecure_allow_anonymous", "insecure_allow_remote_guest"] {
            if values[name].1 == Source::Default && values["admin.user"].1 == Source::Default {
                values.insert(name, (on.clone(), Source::Default));
            }
        }
    }
    Ok(())
}
