// SPDX-License-Identifier: Apache-2.0
//! `polylog sql` against a worker that the test plays.

use super::finish;
use crate::support::process::{polylog, signal};
use crate::support::stand_in::{Socket, StandIn, await_close, emit};
use serde_json::json;
use std::process::{Command, Stdio};

/// The command logs in with the token of the data directory.
fn sql(stand_in: &StandIn, arguments: &[&str]) -> Command {
    let mut command = polylog();
    command.arg("sql").args(arguments).env("POLYLOG_DATA_DIR", stand_in.dir.data());
    command
}

#[test]
fn results_print_in_three_forms_and_no_cell_steers_the_terminal() {
    let (stand_in, launch) = StandIn::start();
    let socket = Socket::bind(&launch);
    let worker = std::thread::spawn(move || {
        for _ in 0..3 {
            let (request, mut stream) = socket.accept();
            assert_eq!(request.grant.user, "guest");
            let columns = json!([{ "name": "z\n", "type": "TEXT" }, { "name": "n", "type": "BIGINT" }]);
            let rows = json!([["\u{1b}[2J\u{9b}", 10], ["a,\"b\"", null], ["", 2]]);
            emit(&mut stream, &json!([{ "columns": columns }, { "rows": rows }, { "done": "SELECT 3" }]));
        }
    });
    let run = |arguments: &[&str]| finish(sql(&stand_in, arguments), "").ok();
    let table =
        ["z\\n                 n", "\\u{1b}[2J\\u{9b}    10", "a,\"b\"            NULL", "                    2\n"];
    assert_eq!(run(&["SELECT 1"]), table.join("\n"));
    assert_eq!(run(&["--csv", "SELECT 1"]), "\"z\n\",n\n\u{1b}[2J\u{9b},10\n\"a,\"\"b\"\"\",\n\"\",2\n");
    assert_eq!(run(&["--json", "SELECT 1"]).lines().next(), Some(r#"{"z\n":"\u001b[2J\u009b","n":10}"#));
    worker.join().unwrap();
}

#[test]
fn a_script_splits_at_semicolons_and_ends_at_its_first_failure() {
    let (stand_in, launch) = StandIn::start();
    let statements =
        ["a ';''' \"b;\" `c;` -- d;\n e", "f E'\\';' $x$ $$; $x$ $1 /* /* ; */ ; */", "DESCRIBE \"t.u\"", "g"];
    let script = format!("-- only a comment;\n{};;\n{}; /* ; */\n\\d t.u\ng; never", statements[0], statements[1]);
    let socket = Socket::bind(&launch);
    let worker = std::thread::spawn(move || {
        for statement in statements {
            let (request, mut stream) = socket.accept();
            assert_eq!(request.statement, statement);
            let failure = json!({ "failed": { "code": "42P01", "message": "no table" } });
            emit(&mut stream, &json!([if statement == "g" { failure } else { json!({ "done": "OK" }) }]));
        }
    });
    finish(sql(&stand_in, &[]), &script).fails(3, "OK\nOK\nOK\npolylog: no table");
    worker.join().unwrap();
}

#[test]
fn ctrl_c_cancels_the_query_and_a_missing_worker_is_named() {
    let stand_in = StandIn::without_program(&[]);
    finish(sql(&stand_in, &["SELECT 1"]), "").fails(1, sql_api::NO_WORKER);
    stand_in.install();
    let socket = Socket::bind(&stand_in.next_launch().1);
    let child = sql(&stand_in, &["SELECT 1"]).stderr(Stdio::piped()).spawn().unwrap();
    let (_, mut stream) = socket.accept();
    signal(child.id(), "-INT");
    await_close(&mut stream);
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &output.stderr[..]), (Some(1), &b"polylog: cancelled\n"[..]));
}
