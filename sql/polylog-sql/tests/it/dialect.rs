// SPDX-License-Identifier: Apache-2.0
//! `conformance/sql/dialect.py` compares a table of expressions with PostgreSQL. This test keeps that table whole.

use datafusion::arrow::array::AsArray;
use datafusion::prelude::SessionContext;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use std::collections::BTreeSet;

/// Operators become calls of these, and the table has the operators.
const BEHIND_OPERATORS: [&str; 4] = ["json_object_field", "json_object_field_text", "like_escape", "similar_to_escape"];

#[tokio::test]
async fn the_table_calls_every_function_whose_name_postgres_has_too() {
    let postgres = SessionContext::new();
    datafusion_pg_catalog::setup_pg_catalog(&postgres, "datafusion", EmptyContextProvider).unwrap();
    let names = postgres.sql("SELECT arrow_cast(proname, 'Utf8') FROM pg_catalog.pg_proc").await.unwrap();
    let names = names.collect().await.unwrap();
    let theirs: BTreeSet<&str> = names.iter().flat_map(|batch| batch.column(0).as_string::<i32>()).flatten().collect();

    let context = SessionContext::new();
    continuous::register(&context);
    let state = context.state();
    let ours = state.scalar_functions().keys().chain(state.aggregate_functions().keys());
    let ours = ours.chain(state.window_functions().keys()).chain(state.table_functions().keys());
    let shared: BTreeSet<&str> = ours.map(String::as_str).filter(|name| theirs.contains(name)).collect();
    assert!(shared.len() > 150, "{shared:?}");

    let table = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../conformance/sql/dialect.txt"));
    let table = table.unwrap().to_lowercase();
    let ends_name = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let called = table.split('(').filter_map(|before| before.rsplit(ends_name).next()).chain(BEHIND_OPERATORS);
    assert_eq!(&shared - &called.collect(), BTreeSet::new(), "dialect.txt lacks these functions");
}
