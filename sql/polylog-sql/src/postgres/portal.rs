// SPDX-License-Identifier: Apache-2.0
//! A statement on its way to the client, which may fetch the rows in parts.
//!
//! Owns: the position in the result, and the buffer of answers. Must not know: parameters, the bytes of a value.

use super::copy::CopyOut;
use super::rows::{self, Column, Format};
use crate::session::types::Type;
use crate::session::{Plan, Running, Session};
use crate::wire::{put_message, put_notice, put_text};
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

pub fn client_gone(_: io::Error) -> Failure {
    Failure::new("08006", "The client has gone.")
}

pub struct Portal {
    columns: Option<Vec<Column>>,
    /// The first `Execute` turns the plan into `running`.
    plan: Option<Plan>,
    running: Option<Running>,
    /// The rows travel as the data of `COPY`, which has no description.
    copy: Option<CopyOut>,
}

impl Portal {
    /// `promised` holds the columns of an earlier description, by which the client will read the rows.
    pub fn new(plan: Plan, promised: Option<&[(String, Type)]>, formats: Vec<Format>) -> Result<Portal, Failure> {
        let (mut columns, copy) = match &plan {
            Plan::Copy(rows, format) => (rows.columns(), Some(CopyOut::new(*format))),
            other => (other.columns(), None),
        };
        let formats = copy.as_ref().map_or(formats, |copy| vec![copy.value_format()]);
        if let (Some(columns), Some(promised)) = (&mut columns, promised) {
            if !columns.iter().map(|(name, _)| name).eq(promised.iter().map(|(name, _)| name)) {
                // Drivers know these words, and prepare the statement again.
                return Err(Failure::new("0A000", "cached plan must not change result type"));
            }
            *columns = promised.to_vec();
        }
        let columns = columns.map(|columns| rows::with_formats(columns, &formats)).transpose()?;
        Ok(Portal { columns, plan: Some(plan), running: None, copy })
    }

    /// `None` once the statement has started.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    pub fn has_rows(&self) -> bool {
        self.columns.is_some() && self.copy.is_none()
    }

    pub fn describe(&self, out: &mut Vec<u8>) {
        rows::put_description(out, self.columns.as_deref().filter(|_| self.has_rows()));
    }

    /// Sends rows until the result ends or `rows_max` rows are sent. After an error the caller drops the portal.
    pub fn execute(
        &mut self,
        session: &mut Session,
        rows_max: Option<u64>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let columns = self.columns.as_deref().unwrap_or_default();
        if let Some(plan) = self.plan.take() {
            self.running = Some(session.start(plan)?);
            if let Some(copy) = &self.copy {
                copy.begin(&mut output.bytes, columns);
            }
        }
        let running = self.running.as_mut().expect("the statement has started");
        if running.is_subscription {
            session.lift_time_limit();
        }
        let rows_max = rows_max.filter(|_| self.copy.is_none()).unwrap_or(u64::MAX);
        let mut row_count = 0;
        while row_count < rows_max {
            if running.is_subscription {
                output.flush().map_err(client_gone)?;
            }
            let batch = session.next_rows(running, (rows_max - row_count) as usize);
            output.put_notices(&running.notices);
            let Some(batch) = batch? else {
                let mut tag = running.tag(row_count);
                if let Some(copy) = self.copy.take() {
                    copy.end(&mut output.bytes);
                    tag = format!("COPY {row_count}");
                }
                match tag.as_str() {
                    "" => output.put_empty(b'I'),
                    tag => put_message(&mut output.bytes, b'C', |body| put_text(body, tag)),
                }
                return Ok(());
            };
            rows::send(&batch, columns, &mut self.copy, output)?;
            row_count += batch.num_rows() as u64;
        }
        output.put_empty(b's');
        Ok(())
    }
}
