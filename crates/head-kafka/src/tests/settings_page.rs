// SPDX-License-Identifier: Apache-2.0
//! Checks that `docs/user/kafka-settings.md` matches the tables in `config/`. `UPDATE_EXPECT=1` regenerates the page.

use crate::config::broker::{self, Mode};
use crate::config::{Definition, group, topic};
use std::fmt::Write;
use std::path::Path;

const HEAD: &str = "\
# Kafka's settings

Look up what a topic, broker or group config of Apache Kafka 4.4.0 does in Polylog. Each config **acts**, is **refused**
in words unless it has Kafka's default, or is **harmless here** for the stated reason. This page is generated from the
broker's own tables, and `DescribeConfigs` returns the same text as each config's documentation.

Any admin client can read and alter configs: `kafka-configs`, `Admin.incrementalAlterConfigs`, `polylog topic alter`. An
unknown topic or group config, or an invalid value, rejects all changes to that resource. The error is Apache Kafka's:
INVALID_CONFIG (40) for topics and groups, INVALID_REQUEST (42) for the broker.
";

const TOPICS: &str = "
## Topics

A topic uses its override (`DYNAMIC_TOPIC_CONFIG`), or else the broker's config, or else the default (`DEFAULT_CONFIG`).
The response to a change arrives once the change is durable and in effect on every shard.

| name | default | broker's config | valid values | effect |
|---|---|---|---|---|
";

const BROKER: &str = "
## The broker

The broker's configs in the table above can change at runtime, for one broker's id or as the cluster default. They apply
to existing and future topics without an override. The response to a change arrives once every topic is updated. After a
disconnect or crash in between, a topic catches up at the next change to a default or to that topic.

`log.cleanup.policy` never starts the compaction of an AMQP stream, a RocketMQ topic, a topic that has got dead letters,
or a topic that a recording or an SQL job creates. **It does reach every other topic without a policy of its own,** also
a trigger's target, and a recording's or a job's topic from before 0.3.0. A restored topic keeps its former policy until
a default changes again. A topic that AMQP or RocketMQ creates takes the other defaults only at its first change.

These further configs can change at runtime:

| names | effect |
|---|---|
";

const BROKER_FIXED: &str = "
The other configs are read-only, as in Apache Kafka, so a change fails with INVALID_REQUEST (42). For an entry of your
`server.properties`, this table names the node's setting (see `polylog settings`), or says why there is none:

| names | effect |
|---|---|
";

const BROKER_REST: &str = "
An unknown broker config is stored unchecked, as Apache Kafka does for plugins. Its value is never shown, because it
might be a secret. Secrets such as `ssl.key.password`, and all configs below `listener.name.`, are rejected. Polylog has
no named loggers and collects no client metrics, so altering `BROKER_LOGGER` fails with 40 and `CLIENT_METRICS` with 42.
";

const GROUPS: &str = "
## Groups

A group keeps its configs (`DYNAMIC_GROUP_CONFIG`) whether or not the group exists. The defaults are Apache Kafka's.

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

/// One row for each answer, with all the configs that share the answer.
fn broker_rows(is_read_only: bool) -> String {
    let is_topic_default = |name| topic::TABLE.iter().any(|definition| definition.broker_name == Some(name));
    let mut rows: Vec<(&Definition, Vec<String>)> = Vec::new();
    for (definition, mode) in broker::TABLE {
        if (*mode == Mode::ReadOnly) != is_read_only || is_topic_default(definition.name) {
            continue;
        }
        let name = code(Some(definition.name));
        match rows.iter_mut().find(|(first, _)| first.support == definition.support) {
            Some((_, names)) => names.push(name),
            None => rows.push((definition, vec![name])),
        }
    }
    rows.iter().map(|(first, names)| format!("| {} | {} |\n", names.join(", "), first.support)).collect()
}

fn page() -> String {
    let mut page = HEAD.to_owned() + TOPICS;
    for Definition { name, default, kind, support, broker_name } in topic::TABLE {
        writeln!(page, "| `{name}` | {} | {} | {kind} | {support} |", code(*default), code(*broker_name)).unwrap();
    }
    page += &[BROKER, &broker_rows(false), BROKER_FIXED, &broker_rows(true), BROKER_REST, GROUPS].concat();
    for Definition { name, default, kind, support, .. } in group::TABLE {
        writeln!(page, "| `{name}` | {} | {kind} | {support} |", code(*default)).unwrap();
    }
    page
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
