// SPDX-License-Identifier: Apache-2.0
//! The cursors of `DECLARE`: started queries and subscriptions, of which each `FETCH` takes the next rows.
//!
//! Invariant: a cursor that has failed repeats its error, and never looks like a result that has ended.

use super::types::Type;
use super::{Plan, Running, Session};
use datafusion::arrow::array::RecordBatch;
use sql_api::query::Failure;
use std::cell::RefCell;
use std::rc::Rc;

/// A further cursor is refused.
const CURSORS_MAX: usize = 16;

#[derive(Clone)]
pub struct Declare {
    pub name: String,
    /// The cursor outlasts the end of a transaction.
    pub is_held: bool,
}

pub struct Cursor {
    pub columns: Vec<(String, Type)>,
    pub is_held: bool,
    running: RefCell<Result<Running, Failure>>,
}

pub struct Fetch {
    pub cursor: Rc<Cursor>,
    pub rows_left: usize,
}

impl Session {
    pub fn cursor(&self, name: &str) -> Result<Rc<Cursor>, Failure> {
        let missing = || Failure::new("34000", format!("The cursor or portal \"{name:.64}\" does not exist."));
        self.cursors.get(name).cloned().ok_or_else(missing)
    }

    pub(super) fn declare(&mut self, plan: Plan, Declare { name, is_held }: Declare) -> Result<(), Failure> {
        if self.cursors.contains_key(&name) {
            return Err(Failure::new("42P03", format!("The cursor {name:.64} exists already.")));
        }
        if self.cursors.len() >= CURSORS_MAX {
            return Err(Failure::new("54000", format!("A session holds at most {CURSORS_MAX} cursors. Close one.")));
        }
        let columns = plan.columns().unwrap_or_default();
        let running = RefCell::new(Ok(self.start(plan)?));
        self.cursors.insert(name, Rc::new(Cursor { columns, is_held, running }));
        Ok(())
    }
}

impl Fetch {
    pub(super) fn start(self) -> Result<Running, Failure> {
        let cursor = self.cursor.clone();
        let state = cursor.running.borrow();
        let Running { is_subscription, notices, .. } = state.as_ref().map_err(Failure::clone)?;
        Ok(Running {
            is_subscription: *is_subscription,
            notices: notices.clone(),
            fetch: Some(self),
            ..Running::default()
        })
    }

    pub(super) fn next_batch(&mut self, session: &Session) -> Result<Option<RecordBatch>, Failure> {
        let mut state = self.cursor.running.borrow_mut();
        let running = state.as_mut().map_err(|failure| failure.clone())?;
        let next = session.next_rows(running, self.rows_left).inspect_err(|failure| *state = Err(failure.clone()))?;
        self.rows_left -= next.as_ref().map_or(0, RecordBatch::num_rows);
        Ok(next)
    }
}
