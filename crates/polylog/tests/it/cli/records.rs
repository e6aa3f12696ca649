// SPDX-License-Identifier: Apache-2.0
//! `polylog produce` and `consume` on topics.

use super::{Cli, interrupt};
use crate::support::process::{Node, serve};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

#[test]
fn lines_come_back_as_they_were_written() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    let lines: String = (0..20_000).map(|number| format!("line number {number}\n")).collect();
    for compression in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let written = cli.run_with(&format!("produce t -z {compression}"), &lines);
        assert_eq!(written.code, 0, "{}", written.err);
        assert!(written.err.starts_with("20000 records written to t, partition 0, offsets "), "{}", written.err);
        assert_eq!(cli.run("consume t --from -20000").ok(), lines, "{compression}");
    }
    assert_eq!(cli.run("consume t").ok(), lines.repeat(5));
    // An empty line, and a last line without a newline.
    cli.run_with("produce t", "\nno end").ok();
    assert_eq!(cli.run("consume t --from -2").ok(), "\nno end\n");
}

#[test]
fn keys_headers_nulls_and_times_make_the_round_trip() {
    let cli = Cli::new();
    cli.run("topic create t --partitions 4").ok();
    let input = "a:1\nb:\nc:NULL\nNULL:4\nkey:with:more\n";
    let summary = cli.run_with("produce t -K : --null NULL -H source=test -H empty= --json", input).json();
    assert_eq!(summary["records"], 5);
    assert_eq!(summary["topic"], "t");

    let mut shown: Vec<String> =
        cli.run("consume t --format %k=%v[%h]\\n --null NIL").ok().lines().map(str::to_owned).collect();
    shown.sort();
    let headers = "[source=test,empty=]";
    assert_eq!(shown, ["NIL=4", "a=1", "b=", "c=NIL", "key=with:more"].map(|pair| format!("{pair}{headers}")));
    // Other clients choose the same partitions: murmur2 modulo 4.
    for (key, partition) in [("a", 0), ("b", 0), ("c", 2), ("key", 1)] {
        let found = cli.run(&format!("consume t -p {partition} -f %k\\n")).ok();
        assert!(found.lines().any(|line| line == key), "{key} is not in {partition}: {found}");
    }

    let records = cli.run("consume t --json").json_lines();
    let of = |key: &str| records.iter().find(|record| record["key"] == key).unwrap();
    assert_eq!(of("c")["value"], Value::Null);
    assert_eq!(of("b")["value"], "");
    assert_eq!(of("a")["headers"], json!([{"name": "source", "value": "test"}, {"name": "empty", "value": ""}]));
    assert_eq!(of("a")["topic"], "t");
    assert!(of("a")["timestamp"].as_str().unwrap().ends_with('Z'));

    // Copy binary data from one topic to another.
    cli.run("topic create u --partitions 4 --config retention.ms=-1").ok();
    let given = json!({"key_base64": "/wA=", "value_base64": "AP8=", "partition": 2,
        "timestamp_ms": 1_700_000_000_000_i64,
                       "headers": [{"name": "h", "value": null}]});
    cli.run_with("produce u --input json", &format!("{given}\n")).ok();
    let first = cli.run("consume u --json").ok();
    cli.run_with("produce u --input json", &first).ok();
    let both = cli.run("consume u --json").json_lines();
    assert_eq!(both.len(), 2);
    for (offset, record) in both.iter().enumerate() {
        assert_eq!(
            *record,
            json!({"topic": "u", "partition": 2, "offset": offset, "timestamp": "2023-11-14T22:13:20.000Z",
                   "timestamp_ms": 1_700_000_000_000_i64, "key": null, "key_base64": "/wA=", "value": null,
                   "value_base64": "AP8=", "headers": [{"name": "h", "value": null}]})
        );
    }
}

#[test]
fn consume_begins_and_ends_where_it_is_told() {
    let cli = Cli::new();
    cli.run("topic create t --config retention.ms=-1").ok();
    // The timestamps are one second apart.
    let records: String = (0..10)
        .map(|number| {
            format!("{{\"value\": \"{number}\", \"timestamp_ms\": {}}}\n", 1_700_000_000_000_i64 + 1000 * number)
        })
        .collect();
    cli.run_with("produce t --input json", &records).ok();
    let consume = |arguments: &str| cli.run(&format!("consume t {arguments}")).ok().replace('\n', "");
    assert_eq!(consume(""), "0123456789");
    assert_eq!(consume("--from 3 --until 6"), "345");
    assert_eq!(consume("--from -3"), "789");
    assert_eq!(consume("--from 4 --count 2"), "45");
    assert_eq!(consume("--from latest"), "");
    assert_eq!(consume("--from 2023-11-14T22:13:25Z"), "56789");
    assert_eq!(consume("--from 2023-11-14T22:13:22Z --until 2023-11-14T22:13:24Z"), "23");
    assert_eq!(consume("--from 10m"), "", "all are older than ten minutes");
    assert_eq!(consume("--until -8"), "01");
    assert_eq!(consume("--from 8 --until 50"), "89", "a future start position must not block");
    let beyond = cli.run("consume t --from 50");
    assert_eq!((beyond.code, beyond.out.as_str()), (0, ""));
    assert_eq!(beyond.err, "polylog: start position out of range: t-0 has offsets 0 to 10 (exclusive)\n");

    let wrong = cli.run("consume t --from soon");
    assert!(wrong.code == 2 && wrong.err.contains("earliest, latest, an offset"), "{}", wrong.err);
    assert_eq!(cli.run("consume t --format %q").code, 2);
    assert_eq!(cli.run("consume t --partition 1").code, 3);
    assert_eq!(cli.run("consume s").code, 3);
}

#[test]
fn following_goes_on_until_it_is_interrupted() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    let mut command = cli.command("consume t --follow");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for round in ["one", "two"] {
        cli.run_with("produce t", round).ok();
        assert_eq!(lines.next().unwrap().unwrap(), round);
    }
    interrupt(&child);
    assert!(lines.next().is_none());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn typed_lines_are_written_as_they_are_typed() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    let mut follow = cli.command("consume t --follow").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut command = cli.command("produce t");
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    for line in ["first", "second"] {
        writeln!(stdin, "{line}").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), line, "while the input goes on");
    }
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    // The input is an open pipe, so the interrupt may have left lines unread.
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.starts_with("2 records written to t"), "{said}");
    assert!(said.contains("interrupted after line 2"), "{said}");
    interrupt(&follow);
    assert_eq!(follow.wait().unwrap().code(), Some(0));
}

#[test]
fn a_produce_error_names_its_line() {
    let cli = Cli::new();
    cli.run("topic create small --config max.message.bytes=2000").ok();
    let large = "x".repeat(3000);
    let input = format!("{}{large}\nafter\n", "short\n".repeat(500));
    let refused = cli.run_with("produce small", &input);
    assert_eq!(refused.code, 1);
    assert!(refused.err.contains("line 501 was refused by partition 0: MESSAGE_TOO_LARGE"), "{}", refused.err);
    assert!(refused.err.contains("500 records written to small"), "{}", refused.err);
    assert_eq!(cli.run("consume small").ok(), "short\n".repeat(500), "an oversized batch is split");

    // Several oversized batches are in flight at once.
    cli.run("topic create narrow --config max.message.bytes=100000").ok();
    let many: String = (0..200_000).map(|number| format!("{number}\n")).collect();
    cli.run_with("produce narrow", &many).ok();
    assert!(cli.run("consume narrow").ok() == many, "in order, each once");

    let wrong = cli.run_with("produce small -K :", "a:1\nb2\nc:3\n");
    assert_eq!(wrong.code, 1);
    assert!(wrong.err.contains("polylog: line 2: the key separator is missing"), "{}", wrong.err);
    let wrong = cli.run_with("produce small --input json", "{\"value\":\"a\"}\n{\"vlaue\":\"b\"}\n");
    assert!(wrong.code == 1 && wrong.err.contains("polylog: line 2: unknown field `vlaue`"), "{}", wrong.err);
    let wrong = cli.run_with("produce small --partition 7", "a\n");
    assert!(wrong.code == 3 && wrong.err.contains("line 1: there is no partition 7"), "{}", wrong.err);
    let wrong = cli.run_with("produce smal", "a\n");
    assert!(wrong.code == 3 && wrong.err.contains("did you mean \"small\"?"), "{}", wrong.err);
    assert_eq!(cli.run("produce small --file no-such-file").code, 1);

    cli.run("topic create keyed --config cleanup.policy=compact").ok();
    let wrong = cli.run_with("produce keyed", "no key\n");
    assert!(
        wrong.code == 1 && wrong.err.contains("line 1 was refused by partition 0: INVALID_RECORD"),
        "{}",
        wrong.err
    );
}

#[test]
fn a_broker_that_is_killed_and_comes_back_costs_nothing_and_doubles_nothing() {
    let mut cli = Cli::new();
    let address = cli.node.kafka.to_string();
    cli.run("topic create t").ok();
    let mut follow = cli.command("consume t --group g --follow").stdout(Stdio::piped()).spawn().unwrap();
    let mut seen = BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut produce = cli.command("produce t");
    let mut produce = produce.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = produce.stdin.take().unwrap();
    const LINES: usize = 300_000;
    let writer = std::thread::spawn(move || {
        for number in 0..LINES {
            writeln!(stdin, "{number}").unwrap();
        }
    });
    // Batches are in flight at the kill, and more input arrives while the broker is down.
    assert_eq!(seen.next().unwrap().unwrap(), "0");
    cli.node.kill();
    let mut command = serve(&cli.dir.data());
    command.args(["--kafka", &address]);
    cli.node = Node::from(command);
    writer.join().unwrap();
    let written = produce.wait_with_output().unwrap();
    assert_eq!(written.status.code(), Some(0), "{}", String::from_utf8_lossy(&written.stderr));
    assert!(String::from_utf8(written.stderr).unwrap().starts_with("300000 records written to t"));
    let every: String = (0..LINES).map(|number| format!("{number}\n")).collect();
    assert!(cli.run("consume t").ok() == every, "each line once, in order");
    let last = (LINES - 1).to_string();
    assert!(seen.any(|line| line.unwrap() == last), "the reader has gone on, too");
    interrupt(&follow);
    assert_eq!(follow.wait().unwrap().code(), Some(0));
    assert_eq!(cli.run("consume t --group g").ok(), "");
}

#[test]
fn a_reader_that_goes_away_is_no_failure() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    let lines: String = (0..200_000).map(|number| format!("{number}\n")).collect();
    cli.run_with("produce t", &lines).ok();
    let mut child = cli.command("consume t").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert_eq!(first, "0\n");
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr), (Some(0), Vec::new()));
}

#[test]
fn produce_creates_a_topic_only_when_asked() {
    let cli = Cli::new();
    cli.run_with("produce t", "a\n").fails(3, "there is no topic \"t\"");
    cli.run_with("produce t --create", "a\n").ok();
    cli.run_with("produce t --create", "b\n").ok();
    assert_eq!(cli.run("consume t").ok(), "a\nb\n");
}

#[test]
fn a_steady_trickle_of_lines_leaves_before_the_input_ends() {
    let cli = Cli::new();
    cli.run("topic create t --partitions 1").ok();
    let mut producer = cli.command("produce t").stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut consumer =
        cli.command("consume t --from earliest --follow --count 1").stdout(Stdio::null()).spawn().unwrap();
    // The sleep sets the pace, which is too slow to fill a batch and too fast for a pause.
    let has_arrived = (0..10_000).any(|_| {
        producer.stdin.as_mut().unwrap().write_all(b"x\n").unwrap();
        std::thread::sleep(std::time::Duration::from_millis(2));
        consumer.try_wait().unwrap().is_some()
    });
    assert!(producer.wait().unwrap().success() && consumer.wait().unwrap().success() && has_arrived);
}
