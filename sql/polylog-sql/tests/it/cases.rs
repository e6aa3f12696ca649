// SPDX-License-Identifier: Apache-2.0
//! Runs each `sqllogictest` file of `tests/cases/` against a broker of its own, over PostgreSQL's protocol.
//!
//! A statement that begins with `!` is a shell line. Its further lines are the input, and its output gives the rows.

use crate::rig::Running;
use postgres::SimpleQueryMessage;
use sqllogictest::{DB, DBOutput, DefaultColumnType, Runner};
use std::io::Error;
use std::sync::Arc;

struct Session {
    broker: Arc<Running>,
    client: postgres::Client,
}

impl DB for Session {
    type Error = Error;
    type ColumnType = DefaultColumnType;

    fn run(&mut self, text: &str) -> Result<DBOutput<DefaultColumnType>, Error> {
        let rows: Vec<Vec<String>> = match text.strip_prefix('!') {
            Some(script) => {
                let script = format!("{script}\n");
                let (line, input) = script.split_once('\n').unwrap();
                let output = self.broker.shell(line, input).map_err(Error::other)?;
                output.lines().map(|line| vec![line.to_owned()]).collect()
            }
            None => {
                let explain = |why: postgres::Error| match why.as_db_error() {
                    Some(why) => Error::other(format!("{}: {}", why.code().code(), why.message())),
                    None => Error::other(why),
                };
                let cells = |message: &SimpleQueryMessage| match message {
                    SimpleQueryMessage::Row(row) => {
                        Some((0..row.len()).map(|at| row.get(at).unwrap_or("NULL").to_owned()).collect())
                    }
                    _ => None,
                };
                self.client.simple_query(text).map_err(explain)?.iter().filter_map(cells).collect()
            }
        };
        Ok(DBOutput::Rows { types: vec![DefaultColumnType::Any; rows.first().map_or(0, Vec::len)], rows })
    }
}

fn run(name: &str) {
    let broker = Arc::new(Running::start(name));
    let mut runner =
        Runner::new(|| std::future::ready(Ok(Session { client: broker.connect(), broker: broker.clone() })));
    if let Err(why) = runner.run_file(format!("{}/tests/cases/{name}.slt", env!("CARGO_MANIFEST_DIR"))) {
        panic!("{}", why.display(false));
    }
}

macro_rules! files {
    ($($name:ident)*) => {
        $(#[test] fn $name() { run(stringify!($name)) })*

        #[test]
        fn every_file_is_run() {
            let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases")).unwrap();
            assert_eq!(files.count(), [$(stringify!($name)),*].len());
        }
    };
}

files!(circles columns decoding inserts keys plain_views push_down replacements sinks windows);
