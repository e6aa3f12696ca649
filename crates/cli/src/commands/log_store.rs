// SPDX-License-Identifier: Apache-2.0
//! `polylog log-store`. Any node of the cluster answers.
//!
//! JSON: the answer of `/v1/log-stores`, `{state, findings, stores, missing_nodes}`.

use crate::outcome::CommandError;
use crate::remote::api::{Api, parse};
use crate::terminal::output::{Column, Output, Table, details};
use clap::Subcommand;
use ops::advisor::word;
use ops::log_stores::LogStores;

const COLUMNS: &[Column] = &[
    Column::Text("STATE"),
    Column::Number("SHARDS"),
    Column::Number("PUT"),
    Column::Text("NODES"),
    Column::Text("URL"),
];

#[derive(Subcommand, Debug)]
pub enum LogStoreCommand {
    /// Show the fast stores that hold the log, with their states
    Status(Api),
}

impl LogStoreCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let LogStoreCommand::Status(api) = self;
        let all: LogStores = parse(api.call("log stores", "GET", "log-stores", None)?)?;
        Output::new(api.json).document_or_texts(&all, std::iter::once_with(|| text(&all)))
    }
}

fn text(all: &LogStores) -> String {
    if all.stores.is_empty() {
        return "No node has a log store in bucket.log_url.\n".to_owned();
    }
    let mut table = Table::new(COLUMNS);
    for store in &all.stores {
        let put = store.put_us.map_or("-".to_owned(), |us| format!("{:.1} ms", us as f64 / 1e3));
        let nodes: Vec<String> = store.nodes.iter().map(u32::to_string).collect();
        table.row([word(&store.state), store.shard_count.to_string(), put, nodes.join(","), store.url.clone()]);
    }
    let findings = all.findings.iter().map(|finding| ("finding", finding.clone()));
    format!("{}\n{}", table.to_text(), details(findings.chain([("verdict", word(&all.state))])))
}
