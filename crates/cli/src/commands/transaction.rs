// SPDX-License-Identifier: Apache-2.0
//! `polylog transaction`: lists open transactions, and aborts one that holds its readers back.

use super::flags::{InNamespace, InNamespaces};
use crate::outcome::CommandError;
use crate::remote::api::Shown;
use crate::terminal::output::{Column, age};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("TRANSACTIONAL-ID"), "transactional_id"),
    (Column::Text("NAMESPACE"), "vhost"),
    (Column::Number("AGE"), "age"),
    (Column::Number("TIMEOUT"), "timeout"),
    (Column::Number("PARTITIONS"), "partition_count"),
    (Column::Text("TOPICS"), "topics"),
];

#[derive(Subcommand, Debug)]
pub enum TransactionCommand {
    /// List the open transactions, oldest first
    List(InNamespaces),
    /// Abort an open transaction; its producer gets an error
    Abort(Abort),
}

#[derive(Args, Debug)]
pub struct Abort {
    /// A transactional id from `transaction list`
    #[arg(value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    id: String,
    /// Do not ask for confirmation if messages would go
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl TransactionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            TransactionCommand::List(place) => {
                let mut transactions = place.api.printed_rows("transactions", &place.parameter())?;
                transactions.sort_by_key(|transaction| transaction["started_at_ms"].as_u64());
                let rows: Vec<Value> = transactions.iter().map(table_row).collect();
                place.api.print(&json!({ "transactions": transactions }), &rows, COLUMNS)
            }
            TransactionCommand::Abort(Abort { id, place, .. }) => {
                place.api.call(
                    &format!("transaction {id:?}"),
                    "POST",
                    &place.path("transaction", id, "/abort"),
                    Some(&json!({})),
                )?;
                place.api.say("aborted", std::slice::from_ref(id))
            }
        }
    }
}

fn table_row(transaction: &Value) -> Value {
    let mut row = transaction.clone();
    for (column, field) in [("age", "age_ms"), ("timeout", "timeout_ms")] {
        row[column] = age(transaction[field].as_u64().unwrap_or(0)).into();
    }
    let topics = transaction["topics"].as_object().into_iter().flat_map(|topics| topics.keys());
    row["topics"] = topics.map(String::as_str).collect::<Vec<_>>().join(",").into();
    row
}
