// SPDX-License-Identifier: Apache-2.0
//! The settings that PostgreSQL's drivers read and write.
//!
//! Owns: their names and values. Must not know: DataFusion's options, which no client may change.
//! Invariant: `SET` refuses a value that would have to change a result, such as another time zone.

use crate::arguments::milliseconds;
use sql_api::query::Failure;
use sql_api::worker::Grant;
use std::collections::BTreeMap;

/// Clients choose their catalog queries by this version, and `psql` warns about a server that is newer than itself.
pub const SERVER_VERSION: &str = "14.0";

pub const READ_ONLY: &str = "transaction_read_only";
pub const READ_ONLY_DEFAULT: &str = "default_transaction_read_only";

/// A longer value is refused.
const VALUE_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy)]
enum Change {
    /// The session keeps any value.
    Free,
    /// The value stays. `SET` accepts these other spellings, of which a list needs only its first item.
    Fixed(&'static [&'static str]),
}

const SETTINGS: &[(&str, &str, Change)] = &[
    ("application_name", "", Change::Free),
    ("bytea_output", "hex", Change::Fixed(&[])),
    ("client_encoding", "UTF8", Change::Fixed(&["utf-8", "unicode", "sql_ascii"])),
    ("client_min_messages", "notice", Change::Free),
    ("DateStyle", "ISO, MDY", Change::Fixed(&["iso"])),
    ("default_table_access_method", "heap", Change::Fixed(&[])),
    ("default_transaction_isolation", "read committed", Change::Fixed(&[])),
    (READ_ONLY_DEFAULT, "off", Change::Free),
    ("extra_float_digits", "1", Change::Free),
    ("idle_in_transaction_session_timeout", "0", Change::Free),
    ("integer_datetimes", "on", Change::Fixed(&[])),
    ("IntervalStyle", "postgres", Change::Fixed(&[])),
    ("is_superuser", "off", Change::Fixed(&[])),
    ("lock_timeout", "0", Change::Free),
    ("max_identifier_length", "255", Change::Fixed(&[])),
    ("max_index_keys", "32", Change::Fixed(&[])),
    ("search_path", "public", Change::Free),
    ("server_encoding", "UTF8", Change::Fixed(&[])),
    ("server_version", SERVER_VERSION, Change::Fixed(&[])),
    ("server_version_num", "140000", Change::Fixed(&[])),
    ("standard_conforming_strings", "on", Change::Fixed(&["true"])),
    ("statement_timeout", "0", Change::Free),
    ("TimeZone", "UTC", Change::Fixed(&["etc/utc", "gmt", "z", "0", "+00", "+00:00", "local"])),
    ("transaction_isolation", "read committed", Change::Fixed(&[])),
    (READ_ONLY, "off", Change::Free),
];

pub struct Settings {
    pub user: String,
    changed: BTreeMap<&'static str, String>,
}

impl Settings {
    pub fn new(grant: &Grant) -> Settings {
        Settings { user: grant.user.clone(), changed: BTreeMap::new() }
    }

    /// Returns the name as PostgreSQL spells it, and the value. Fails with SQLSTATE 42704 for an unknown name.
    pub fn get(&self, name: &str) -> Result<(&'static str, &str), Failure> {
        let (name, usual, _) = find(name)?;
        Ok((name, self.changed.get(name).map_or(usual, String::as_str)))
    }

    pub fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTINGS.iter().filter_map(|(name, ..)| self.get(name).ok())
    }

    /// `None` restores the default.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), Failure> {
        let (name, usual, change) = find(name)?;
        let value = value.unwrap_or(usual);
        if value.len() > VALUE_BYTES_MAX || (name == "statement_timeout" && milliseconds(value).is_err()) {
            return Err(Failure::new("22023", format!("The setting {name} cannot have this value.")));
        }
        match change {
            Change::Free => drop(self.changed.insert(name, value.to_owned())),
            Change::Fixed(spellings) => {
                let first = value.split(',').next().unwrap_or(value).to_ascii_lowercase();
                if !value.eq_ignore_ascii_case(usual) && !spellings.contains(&first.as_str()) {
                    return Err(Failure::new("55P02", format!("The setting {name} is always {usual}.")));
                }
            }
        }
        Ok(())
    }

    pub fn reset(&mut self) {
        self.changed.clear();
    }

    pub fn is_read_only(&self) -> bool {
        let value = self.changed.get(READ_ONLY).or(self.changed.get(READ_ONLY_DEFAULT));
        value.is_some_and(|value| !["off", "false", "no", "0"].iter().any(|off| value.eq_ignore_ascii_case(off)))
    }

    pub fn end_transaction(&mut self) {
        self.changed.remove(READ_ONLY);
    }

    pub fn statement_timeout_ms(&self) -> Option<u64> {
        milliseconds(self.changed.get("statement_timeout")?).ok().filter(|ms| *ms > 0)
    }
}

/// The name as PostgreSQL spells it.
pub fn known_name(name: &str) -> Option<&'static str> {
    find(name).ok().map(|(name, ..)| name)
}

fn find(name: &str) -> Result<(&'static str, &'static str, Change), Failure> {
    if name.starts_with("datafusion.") {
        return Err(Failure::new("42501", "A session cannot change the options of the engine."));
    }
    let found = SETTINGS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name)).copied();
    found.ok_or_else(|| Failure::new("42704", format!("There is no setting {name}. SHOW ALL lists the settings.")))
}
