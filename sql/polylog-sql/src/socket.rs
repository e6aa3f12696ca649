// SPDX-License-Identifier: Apache-2.0
//! One query of the console or the CLI, answered in the lines of `sql_api::query`.
//!
//! Owns: the size of a line, and the pace of progress. Must not know: PostgreSQL's protocol, the front.

use crate::link::{self, size};
use crate::session::errors::failure_of_arrow;
use crate::session::{Session, Statement, json, split};
use datafusion::arrow::array::RecordBatch;
use sql_api::query::{Column, Event, Failure, LINE_BYTES_MAX};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// A line of rows ends after this size.
const LINE_BYTES: usize = 64 * 1024;

/// Leaves room for the rows that precede a row in its line.
const ROW_BYTES_MAX: usize = LINE_BYTES_MAX - 2 * LINE_BYTES;

type Sender<'a> = &'a (dyn Fn(&[u8]) -> Result<(), Failure> + Sync);

pub fn serve(session: &mut Session, text: &str, client: UnixStream) -> io::Result<()> {
    let client = Mutex::new(client);
    let write = |line: &[u8]| client.lock().expect("a write does not panic").write_all(line);
    let send = |line: &[u8]| write(line).map_err(|_| Failure::new("08006", "The client has gone."));
    let catalog = session.catalog.clone();
    let progress = || {
        let notices = catalog.notices().take().into_iter().map(Event::Notice);
        notices.chain([Event::Progress(catalog.progress())]).flat_map(|event| link::line(&event)).collect::<Vec<_>>()
    };
    session.begin();
    let outcome = std::thread::scope(|threads| {
        let (_is_running, ended) = mpsc::channel::<()>();
        let send = &send;
        let progress = &progress;
        threads.spawn(move || {
            while ended.recv_timeout(PROGRESS_EVERY) == Err(RecvTimeoutError::Timeout) && send(&progress()).is_ok() {}
        });
        run(session, text, send)
    });
    session.rest();
    write(&progress())?;
    write(&link::line(&outcome.map_or_else(Event::Failed, Event::Done)))
}

/// Returns the command tag.
fn run(session: &mut Session, text: &str, send: Sender) -> Result<String, Failure> {
    let mut texts = split::statements(text);
    let statement = texts.next().map_or(Ok(Statement::Empty), |text| session.parse(text))?;
    if texts.next().is_some() {
        return Err(Failure::new("42601", "Send one statement at a time."));
    }
    if matches!(statement, Statement::Copy(..) | Statement::Declare(..)) {
        return Err(Failure::new("0A000", "COPY and cursors need a PostgreSQL client. Send the query alone."));
    }
    let plan = session.plan(statement)?;
    let columns = plan.columns();
    let mut running = session.start(plan)?;
    if running.is_subscription {
        session.lift_time_limit();
        send(&link::line(&Event::Subscribed))?;
    }
    if let Some(columns) = columns {
        let columns = columns.into_iter().map(|(name, kind)| Column { name, sql_type: kind.sql_name() });
        send(&link::line(&Event::Columns(columns.collect())))?;
    }
    let mut row_count = 0;
    while let Some(batch) = session.next_batch(&mut running)? {
        send_rows(&batch, send)?;
        row_count += batch.num_rows() as u64;
    }
    Ok(running.tag(row_count))
}

/// Writes the JSON of `Event::Rows` without building its values.
fn send_rows(batch: &RecordBatch, send: Sender) -> Result<(), Failure> {
    let columns: Result<Vec<_>, _> = batch.columns().iter().map(|array| json::Column::new(array.as_ref())).collect();
    let mut columns = columns.map_err(|error| failure_of_arrow(&error))?;
    let mut line = Vec::new();
    for row in 0..batch.num_rows() {
        let start = line.len();
        line.extend(if start == 0 { r#"{"rows":[["# } else { ",[" }.as_bytes());
        for (position, column) in columns.iter_mut().enumerate() {
            if position > 0 {
                line.push(b',');
            }
            column.put(row, &mut line);
        }
        line.push(b']');
        if line.len() - start > ROW_BYTES_MAX {
            let limit = size(ROW_BYTES_MAX as u64);
            return Err(Failure::new("54000", format!("A row is larger than {limit}. Select less, or use psql.")));
        }
        if line.len() >= LINE_BYTES || row + 1 == batch.num_rows() {
            line.extend(b"]}\n");
            send(&line)?;
            line.clear();
        }
    }
    Ok(())
}
