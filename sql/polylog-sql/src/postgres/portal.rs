// SPDX-License-Identifier: Apache-2.0
//! A statement on its way to the client, which may fetch the rows in parts.
//!
//! Owns: the position in the result, and the buffer of answers. Must not know: parameters, the bytes of a value.

use super::rows::{self, Column, Format};
use crate::session::types::Type;
use crate::session::{Plan, Running, Session};
use crate::wire::{put_message, put_notice, put_text};
use datafusion::arrow::array::RecordBatch;
use sql_api::query::Failure;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use topics::Notices;

/// The buffer goes to the client at this size. A slow client then pauses the query.
const BUFFER_BYTES: usize = 64 * 1024;

/// Holds only whole messages.
pub struct Output {
    pub bytes: Vec<u8>,
    client: UnixStream,
}

impl Output {
    pub fn new(client: UnixStream) -> Output {
        Output { bytes: Vec::new(), client }
    }

    pub fn put_empty(&mut self, tag: u8) {
        put_message(&mut self.bytes, tag, |_| {});
    }

    pub fn put_notices(&mut self, notices: &Notices) {
        notices.take().iter().for_each(|text| put_notice(&mut self.bytes, text));
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let written = self.client.write_all(&self.bytes);
        self.bytes.clear();
        self.bytes.shrink_to(2 * BUFFER_BYTES);
        written
    }

    pub fn flush_if_full(&mut self) -> io::Result<()> {
        if self.bytes.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }
}

pub struct Portal {
    columns: Option<Vec<Column>>,
    /// The first `Execute` turns the plan into `running`.
    plan: Option<Plan>,
    running: Option<Running>,
    /// The rows that the client has not fetched from the current batch.
    unsent: Option<RecordBatch>,
    notices: Notices,
}

impl Portal {
    /// `promised` holds the columns of an earlier description, by which the client will read the rows.
    pub fn new(plan: Plan, promised: Option<&[(String, Type)]>, formats: Vec<Format>) -> Result<Portal, Failure> {
        let mut columns = plan.columns();
        if let (Some(columns), Some(promised)) = (&mut columns, promised) {
            if !columns.iter().map(|(name, _)| name).eq(promised.iter().map(|(name, _)| name)) {
                // Drivers know these words, and prepare the statement again.
                return Err(Failure::new("0A000", "cached plan must not change result type"));
            }
            *columns = promised.to_vec();
        }
        let columns = columns.map(|columns| rows::with_formats(columns, &formats)).transpose()?;
        Ok(Portal { columns, plan: Some(plan), running: None, unsent: None, notices: Notices::default() })
    }

    /// `None` once the statement has started.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    pub fn has_rows(&self) -> bool {
        self.columns.is_some()
    }

    pub fn describe(&self, out: &mut Vec<u8>) {
        rows::put_description(out, self.columns.as_deref());
    }

    /// Sends rows until the result ends or `rows_max` rows are sent. After an error the caller drops the portal.
    pub fn execute(
        &mut self,
        session: &mut Session,
        rows_max: Option<u64>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        if let Some(plan) = self.plan.take() {
            self.running = Some(session.start(plan)?);
            self.notices = session.catalog.notices();
        }
        let running = self.running.as_mut().expect("the statement has started");
        let mut row_count = 0;
        while rows_max != Some(row_count) {
            let batch = match self.unsent.take() {
                Some(batch) => Some(batch),
                None => session.next_batch(running)?,
            };
            output.put_notices(&self.notices);
            let Some(batch) = batch else {
                match running.tag(row_count).as_str() {
                    "" => output.put_empty(b'I'),
                    tag => put_message(&mut output.bytes, b'C', |body| put_text(body, tag)),
                }
                return Ok(());
            };
            let count = rows_max.map_or(usize::MAX, |max| (max - row_count) as usize).min(batch.num_rows());
            rows::send(&batch.slice(0, count), self.columns.as_deref().unwrap_or_default(), output)?;
            row_count += count as u64;
            if count < batch.num_rows() {
                self.unsent = Some(batch.slice(count, batch.num_rows() - count));
            }
        }
        output.put_empty(b's');
        Ok(())
    }
}
