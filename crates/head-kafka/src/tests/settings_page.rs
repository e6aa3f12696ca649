// SPDX-License-Identifier: Apache-2.0
//! Checks that `docs/user/kafka-settings.md` matches the tables in `config/`. `UPDATE_EXPECT=1` regenerates the page.

use crate::config::broker::{self, Mode};
use crate::config::topic::Defaults;
use crate::config::{Definition, Kind, group, topic};
use std::fmt::Write;
use std::path::Path;

const HEAD: &str = "\
# Kafka's settings

This page is generated from the broker's tables. Polylog knows every config of Apache Kafka 4.3.1, with its default and
type. **Acts** in the last column marks the few configs that have an effect. All other configs are validated, stored and
listed, but change nothing. `DescribeConfigs` returns the same text as each config's documentation.

Any admin client can read and alter configs: `kafka-configs`, `Admin.incrementalAlterConfigs`, `polylog topic alter`. An
unknown topic or group config, or an invalid value, rejects all changes to that resource. The error is Apache Kafka's:
INVALID_CONFIG (40) for topics and groups, INVALID_REQUEST (42) for the broker.
";

const TOPICS: &str = "
## Topics

A topic uses its override (`DYNAMIC_TOPIC_CONFIG`), or else the default (`DEFAULT_CONFIG`). The response to a change
arrives once the change is durable and in effect on every shard.

| name | default | valid values | effect |
|---|---|---|---|
";

const BROKER_ACTING: &str = "
## The broker

These configs have an effect. Most mirror a node setting (see `polylog settings`) and appear as `STATIC_BROKER_CONFIG`:

| name | effect |
|---|---|
";

const BROKER_CHANGEABLE: &str = "
The next configs can change at runtime and are stored verbatim. Scope *one* means this broker's id
(`DYNAMIC_BROKER_CONFIG`); *all* means the cluster default (`DYNAMIC_DEFAULT_BROKER_CONFIG`).

Three configs have an effect: they are the defaults for existing and future topics without an override. The response to
a change arrives once every topic is updated. After a disconnect or crash in between, a topic catches up at the next
change to a default or to that topic. Topics do not inherit the other defaults; set those values on each topic.

| name | default | valid values | scope | effect |
|---|---|---|---|---|
";

const BROKER_FIXED: &str = "
These configs are read-only, so a change fails with INVALID_REQUEST (42):

";

const BROKER_REST: &str = "
An unknown broker config is stored unchecked, as Apache Kafka does for plugins. Its value is never shown, because it
might be a secret. Known secrets such as `ssl.key.password` are rejected, because Polylog does not use them. Polylog has
no named loggers and collects no client metrics, so altering `BROKER_LOGGER` fails with 40 and `CLIENT_METRICS` with 42.
";

const GROUPS: &str = "
## Groups

A group keeps its configs (`DYNAMIC_GROUP_CONFIG`) whether or not the group exists. The defaults are Apache Kafka's.
Polylog has no streams groups, and only stores their configs.

| name | default | valid values | effect |
|---|---|---|---|
";

fn code(value: Option<&str>) -> String {
    match value {
        None => "none".to_owned(),
        Some("") => "empty".to_owned(),
        Some(value) => format!("`{value}`"),
    }
}

fn page() -> String {
    let mut page = HEAD.to_owned() + TOPICS;
    let row = |definition: &Definition| {
        format!("| `{}` | {} | {}", definition.name, code(definition.default), definition.kind)
    };
    for definition in topic::TABLE {
        writeln!(page, "{} | {} |", row(definition), definition.does).unwrap();
    }
    page += BROKER_ACTING;
    for (name, does) in broker::EFFECTS {
        writeln!(page, "| `{name}` | {does} |").unwrap();
    }
    page += BROKER_CHANGEABLE;
    for (definition, mode) in broker::TABLE {
        let who = match mode {
            Mode::ReadOnly => continue,
            _ if matches!(definition.kind, Kind::Password) => continue,
            Mode::PerBroker => "one",
            Mode::ClusterWide => "one, all",
        };
        let inline_commands = if Defaults::are_changed_by(definition.name) { "Acts." } else { "" };
        writeln!(page, "{} | {who} | {inline_commands} |", row(definition)).unwrap();
    }
    page += BROKER_FIXED;
    let fixed = broker::TABLE.iter().filter(|(_, mode)| *mode == Mode::ReadOnly);
    let fixed: Vec<String> = fixed.map(|(definition, _)| format!("`{}`", definition.name)).collect();
    page += &wrapped(&fixed);
    page += BROKER_REST;
    page += GROUPS;
    for definition in group::TABLE {
        writeln!(page, "{} | {} |", row(definition), definition.does).unwrap();
    }
    page
}

fn wrapped(words: &[String]) -> String {
    let mut out = String::new();
    let mut line = String::new();
    for (at, word) in words.iter().enumerate() {
        let word = if at + 1 == words.len() { format!("{word}.") } else { format!("{word},") };
        if line.len() + word.len() > 120 {
            writeln!(out, "{}", line.trim_end()).unwrap();
            line.clear();
        }
        line += &word;
        line.push(' ');
    }
    writeln!(out, "{}", line.trim_end()).unwrap();
    out
}

#[test]
fn the_page_matches_the_tables() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/user/kafka-settings.md");
    let page = page();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &page).expect("the page");
    }
    let found = std::fs::read_to_string(&path).expect("the page");
    assert!(found == page, "docs/user/kafka-settings.md is stale; regenerate it with UPDATE_EXPECT=1");
}
