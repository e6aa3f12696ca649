// SPDX-License-Identifier: Apache-2.0
//! Parses the TOML settings file into (name, text, line) entries.
//!
//! Owns: the file's structure, and line numbers in errors.
//! Must not know: value syntax (`value.rs`), precedence (`mod.rs`).

use super::{RENAMED, SettingsError};
use crate::heads::Heads;
use contract::Protocol;
use contract::settings::Kind;
use ops::text::nearest::nearest;
use std::ops::Range;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// One setting from the file, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: &'static str,
    pub text: String,
    pub line: usize,
}

/// One table such as `[[kafka.listener]]`, as unvalidated `(key, text, line)` entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerTable {
    pub protocol: &'static str,
    pub line: usize,
    pub entries: Vec<(&'static str, String, usize)>,
}

/// The parsed file.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct File {
    pub entries: Vec<Entry>,
    pub listeners: Vec<ListenerTable>,
}

const LISTENER_TEXTS: [&str; 9] = [
    "name",
    "bind",
    "namespace",
    "tls_certificate",
    "tls_key",
    "tls_client_ca",
    "tls_client_crl",
    "principal_mapping_rules",
    "proxy_protocol_from",
];
const LISTENER_SWITCHES: [&str; 4] =
    ["require_login", "allow_plaintext", "admit_any_certificate", "trust_proxy_certificates"];

/// Parses the file's text. `path` appears only in errors.
///
/// # Errors
/// Invalid TOML or an unknown setting. The error gives the line and suggests a similar name.
pub fn parse(heads: Heads, path: &Path, text: &str) -> Result<File, SettingsError> {
    let mut reader = Reader { heads, path, text, file: File::default() };
    let table = DeTable::parse(text).map_err(|error| {
        let line = error.span().map_or(1, |span| reader.line(&span));
        reader.error(line, error.message().to_owned())
    })?;
    reader.table("", table.get_ref())?;
    Ok(reader.file)
}

struct Reader<'a> {
    heads: Heads,
    path: &'a Path,
    text: &'a str,
    file: File,
}

impl Reader<'_> {
    fn table(&mut self, prefix: &str, table: &DeTable<'_>) -> Result<(), SettingsError> {
        for (key, value) in table {
            let line = self.line(&key.span());
            let name =
                if prefix.is_empty() { key.get_ref().to_string() } else { format!("{prefix}.{}", key.get_ref()) };
            match value.get_ref() {
                DeValue::Array(array) if listener_protocol(self.heads, &name).is_some() => {
                    for listener in array.iter() {
                        self.listener(line, &name, listener)?;
                    }
                }
                DeValue::Table(inner) => {
                    let known = |setting: &str| setting.strip_prefix(&name).is_some_and(|rest| rest.starts_with('.'));
                    if !self.heads.settings().any(|setting| known(setting.name)) {
                        return Err(self.unknown(line, "section", &name, sections(self.heads)));
                    }
                    self.table(&name, inner)?;
                }
                value => {
                    let present = RENAMED.iter().find(|(old, _)| *old == name).map_or(&*name, |(_, present)| present);
                    let Some(setting) = self.heads.settings().find(|setting| setting.name == present) else {
                        return Err(self.unknown(
                            line,
                            "setting",
                            &name,
                            self.heads.settings().map(|setting| setting.name.to_owned()),
                        ));
                    };
                    if let Some(other) = self.file.entries.iter().find(|entry| entry.name == setting.name) {
                        let why = format!("{name}: line {} sets {} too; remove one line", other.line, setting.name);
                        return Err(self.error(line, why));
                    }
                    let text = self.scalar(line, &name, setting.kind, value)?;
                    self.file.entries.push(Entry { name: setting.name, text, line });
                }
            }
        }
        Ok(())
    }

    fn listener(&mut self, line: usize, name: &str, listener: &Spanned<DeValue<'_>>) -> Result<(), SettingsError> {
        let (Some(protocol), DeValue::Table(table)) = (listener_protocol(self.heads, name), listener.get_ref()) else {
            return Err(self.error(line, format!("{name}: write each listener as a table under [[{name}]]")));
        };
        let advertise = protocol.setting("advertise").map(|_| "advertise");
        let keys = || LISTENER_TEXTS.into_iter().chain(LISTENER_SWITCHES).chain(advertise);
        let mut found = ListenerTable { protocol: protocol.name, line, entries: Vec::new() };
        // Use the line of the first key, because an inline table has no header line.
        found.line = table.keys().map(|key| self.line(&key.span())).min().unwrap_or(line);
        for (key, value) in table {
            let line = self.line(&key.span());
            let Some(known) = keys().find(|known| known == key.get_ref()) else {
                let names = keys().map(|known| format!("{name}.{known}"));
                return Err(self.unknown(line, "setting", &format!("{name}.{}", key.get_ref()), names));
            };
            let kind = if LISTENER_SWITCHES.contains(&known) { Kind::Switch } else { Kind::Text };
            let text = self.scalar(line, &format!("{name}.{known}"), kind, value.get_ref())?;
            found.entries.push((known, text, line));
        }
        self.file.listeners.push(found);
        Ok(())
    }

    fn scalar(&self, line: usize, name: &str, kind: Kind, value: &DeValue<'_>) -> Result<String, SettingsError> {
        match (kind, value) {
            (_, DeValue::String(text)) => Ok(text.to_string()),
            (Kind::Switch, DeValue::Boolean(on)) => Ok(on.to_string()),
            (
                Kind::Switch
                | Kind::Path
                | Kind::Text
                | Kind::Choice(_)
                | Kind::Address
                | Kind::AddressOrOff
                | Kind::Host,
                _,
            ) => Err(self.error(line, format!("{name} must be {}, not {}", wanted(kind), value.type_str()))),
            (_, DeValue::Integer(number)) if number.radix() == 10 => Ok(number.as_str().to_owned()),
            _ => Err(self.error(line, format!("{name} must be {}, not {}", wanted(kind), value.type_str()))),
        }
    }

    fn unknown(&self, line: usize, what: &str, name: &str, known: impl IntoIterator<Item = String>) -> SettingsError {
        let hint = nearest(name, known).map(|near| format!("; did you mean {near:?}?")).unwrap_or_default();
        self.error(line, format!("unknown {what} {name:?}{hint}"))
    }

    fn error(&self, line: usize, why: String) -> SettingsError {
        SettingsError { place: format!("{}:{line}", self.path.display()), why }
    }

    fn line(&self, span: &Range<usize>) -> usize {
        1 + self.text.as_bytes()[..span.start.min(self.text.len())].iter().filter(|byte| **byte == b'\n').count()
    }
}

/// Finds the protocol of a `[[PROTOCOL.listener]]` table.
fn listener_protocol(heads: Heads, table: &str) -> Option<&'static Protocol> {
    let name = table.strip_suffix(".listener")?;
    heads.protocols().find(|protocol| protocol.name == name)
}

fn wanted(kind: Kind) -> &'static str {
    match kind {
        Kind::Switch => "true or false",
        Kind::Count { .. } => "a number",
        Kind::CountOrAuto { .. } => "a number or \"auto\"",
        Kind::Size { .. } | Kind::SizeOrAuto { .. } => "a size in quotes, such as \"64MiB\"",
        Kind::Time { .. } => "a time in quotes, such as \"5s\"",
        Kind::Times { .. } => "times in quotes, such as \"1s 5s\"",
        Kind::Choice(_) | Kind::Address | Kind::AddressOrOff | Kind::Host | Kind::Path | Kind::Text => "text in quotes",
    }
}

fn sections(heads: Heads) -> impl Iterator<Item = String> {
    heads.settings().filter_map(|setting| setting.name.rsplit_once('.').map(|(section, _)| section.to_owned()))
}
