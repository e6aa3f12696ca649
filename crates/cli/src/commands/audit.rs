// SPDX-License-Identifier: Apache-2.0
//! `polylog audit`: prints the audit log of the whole cluster.

use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse, with_printed_names};
use crate::terminal::output::Column;
use clap::Args;
use ops::admin::audit::{AuditEntry, AuditLog, KINDS};
use ops::text::moment::{read_time, write_rfc3339};
use ops::text::query::encoded;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("TIME"), "time"),
    (Column::Text("USER"), "user"),
    (Column::Text("ADDRESS"), "address"),
    (Column::Text("PROTOCOL"), "protocol"),
    (Column::Text("NAMESPACE"), "namespace"),
    (Column::Text("RESULT"), "result"),
    (Column::Text("OBJECT"), "object"),
    (Column::Text("ACTION"), "action"),
];
const PAGE_ROWS_MAX: usize = 1_000;

#[derive(Args, Debug)]
pub struct Audit {
    /// Only this kind of entry
    #[arg(long, value_name = "KIND", value_parser = KINDS)]
    kind: Option<String>,
    /// Only this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only clients of this namespace
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    /// Only this protocol: http, kafka, amqp, rocketmq or mqtt
    #[arg(long, value_name = "NAME")]
    protocol: Option<String>,
    /// Only entries whose object, action, user or address contains this text
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Only entries from this time on, such as 2h or 2026-11-25T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = read_moment)]
    since: Option<String>,
    /// Only entries up to this time
    #[arg(long, value_name = "TIME", value_parser = read_moment)]
    until: Option<String>,
    /// Print at most this many entries, newest first
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    api: Api,
}

impl Audit {
    pub fn run(&self) -> Result<(), CommandError> {
        let filters = [
            ("kind", &self.kind),
            ("user", &self.user),
            ("namespace", &self.namespace),
            ("protocol", &self.protocol),
            ("contains", &self.contains),
            ("since_ms", &self.since),
            ("until_ms", &self.until),
        ];
        let mut entries = Vec::new();
        let mut after = None;
        let mut waiting = 0;
        while entries.len() < self.limit {
            let mut path = format!("audit?limit={}", PAGE_ROWS_MAX.min(self.limit - entries.len()));
            for (name, value) in filters.into_iter().chain([("after", &after)]) {
                path.extend(value.as_ref().map(|value| format!("&{name}={}", encoded(value))));
            }
            let page: AuditLog = parse(self.api.call("the audit log", "GET", &path, None)?)?;
            entries.extend(page.entries);
            (after, waiting) = (page.next_after, page.waiting);
            if after.is_none() {
                break;
            }
        }
        let printed: Vec<Value> = entries.iter().map(|entry| with_printed_names(json!(entry))).collect();
        let rows: Vec<Value> = entries.iter().map(table_row).collect();
        self.api.print(&json!({ "entries": printed, "waiting": waiting }), &rows, COLUMNS)?;
        if waiting > 0 && !self.api.json {
            let line = format!("{waiting} newer entries wait in the node's memory, because the log takes no more");
            self.api.report(&Value::Null, [line].into_iter())?;
        }
        Ok(())
    }
}

fn read_moment(text: &str) -> Result<String, String> {
    read_time(text, now_ms()).map(|at_ms| at_ms.max(0).to_string())
}

fn table_row(entry: &AuditEntry) -> Value {
    let values = match (&entry.old, &entry.new) {
        (Some(old), new) => format!(" ({old} -> {})", new.as_deref().unwrap_or("none")),
        (None, Some(new)) => format!(" ({new})"),
        (None, None) => String::new(),
    };
    let times = if entry.count > 1 { format!(", {} times", entry.count) } else { String::new() };
    let mut row = json!(entry);
    row["time"] = write_rfc3339(entry.at_ms as i64).into();
    row["action"] = format!("{}{values}{times}", entry.action).into();
    row
}
