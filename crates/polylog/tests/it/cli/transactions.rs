// SPDX-License-Identifier: Apache-2.0
//! `polylog transaction`, and the other commands beside an open transaction.

use super::Cli;
use crate::support::kafka_client::Client;
use serde_json::json;

#[test]
fn an_operator_finds_the_transaction_that_holds_readers_back_and_aborts_it() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    let mut producer = Client::connect(cli.node.kafka);
    let commit = producer.open_transaction("pay", "t", &[b"committed"]);
    assert_eq!(producer.call(5, &commit).error_code, 0);
    let commit = producer.open_transaction("pay", "t", &[b"aborted"]);
    cli.run_with("produce t", "behind\n").ok();
    assert_eq!(cli.run("consume t").ok(), "committed\n");

    let table = cli.run("transaction list").ok();
    let words: Vec<&str> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((words[0], &words[words.len() - 2..]), ("pay", &["1", "t"][..]), "{table}");
    assert_eq!(cli.run("transaction list --json").json()["transactions"][0]["topics"], json!({ "t": [0] }));
    assert!(
        cli.node
            .get("/metrics")
            .1
            .lines()
            .any(|line| line.starts_with("polylog_transactions_open") && line.ends_with(" 1"))
    );

    cli.run("transaction abort pay --yes").ok();
    assert_eq!(cli.run("consume t").ok(), "committed\nbehind\n");
    assert_eq!(cli.run("transaction list --json").json(), json!({ "transactions": [] }));
    assert_eq!(producer.call(5, &commit).error_code, 48, "the commit comes too late");
    let commit = producer.open_transaction("pay", "t", &[b"last"]);
    assert_eq!(producer.call(5, &commit).error_code, 0);
    cli.run("transaction abort pay").fails(1, "has no open transaction");
    cli.run("transaction abort nobody").fails(3, "nobody");
}
