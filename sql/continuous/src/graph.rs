// SPDX-License-Identifier: Apache-2.0
//! The contract of an operator, and the way from one operator to its successors.
//!
//! Owns: the order of calls, and the rejecting of rows. Must not know: any one operator.
//!
//! Invariant: a node stands before all its targets. A node has therefore emitted all rows that a watermark releases
//! before its targets see that watermark.

use crate::Stop;
use crate::checkpoint::{Chunks, Store, to_ipc};
use crate::errors::cause;
use crate::flow::{FieldPath, Flow, Origin, Version, assemble, bytes_of, rows_at_once, times_of, true_rows};
use crate::internals::Expression;
use crate::job::{Reject, Rows};
use crate::zones::ZonedWindows;
use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::json::LineDelimitedWriter;
use datafusion::arrow::temporal_conversions::timestamp_us_to_datetime;
use datafusion::error::DataFusionError;
use spill::SpillQueue;
use std::collections::BTreeSet;

/// A job that may spill keeps this part of its largest output in memory.
const RESIDENT_OUTPUT_DIVISOR: u64 = 32;

pub(crate) trait Operator: Send {
    /// Takes at least one row from the input with the number `side`.
    fn push(&mut self, side: usize, flow: Flow, next: &mut Next) -> Result<(), Stop>;

    /// Emits and drops what the watermark and the clock in `next.context` release.
    fn advance(&mut self, _next: &mut Next) -> Result<(), Stop> {
        Ok(())
    }

    /// Emits what waits for the end of the epoch.
    fn flush(&mut self, _next: &mut Next) -> Result<(), Stop> {
        Ok(())
    }

    /// Emits all current rows as new rows. The compiler knows which operators keep their whole result.
    fn emit_all(&mut self, _next: &mut Next) -> Result<(), Stop> {
        Err(Stop::Mismatch("the state does not hold the view's rows".to_owned()))
    }

    /// `None` if the operator keeps nothing in checkpoints.
    fn durable(&mut self) -> Option<&mut dyn Durable> {
        None
    }

    fn state_bytes(&self) -> usize {
        0
    }
}

pub(crate) trait Durable {
    /// The meaning and the types of the chunks. A checkpoint with another layout is refused.
    fn layout(&self) -> String;

    /// Writes the changes since the last call.
    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop>;

    /// Loads all chunks. The operator had advanced to `watermark` before it wrote them.
    fn restore(&mut self, chunks: &mut Chunks, watermark: i64) -> Result<(), Stop>;
}

pub(crate) struct Node {
    pub operator: Box<dyn Operator>,
    /// Each successor's position, and the side on which it takes the rows.
    pub targets: Vec<(usize, usize)>,
}

/// The times that all operators share, and the output of the current epoch.
pub(crate) struct Context {
    /// `i64::MIN` until every partition has a record or is idle.
    pub watermark: i64,
    pub now: i64,
    /// The last time by the clock at which the job had read all its tables to their ends.
    pub caught_up_at: i64,
    /// The records of the batch that a table is taking.
    pub versions: Vec<Version>,
    pub rows: Vec<Rows>,
    /// The rows that follow `rows`, if the job may spill: a batch in IPC, and one byte that is 1 for a deletion.
    pub later_rows: Option<SpillQueue>,
    pub rejects: Vec<Reject>,
    /// The records in `rejects`. A record that takes several paths is reported once.
    pub rejected: BTreeSet<Origin>,
    pub pending_bytes: usize,
    /// The job stops here.
    pub pending_bytes_max: u64,
}

/// Runs `action` on the node at `at`, which may emit to the nodes after it. `nodes` starts at position `first`.
pub(crate) fn visit(
    nodes: &mut [Node],
    first: usize,
    at: usize,
    context: &mut Context,
    action: impl FnOnce(&mut dyn Operator, &mut Next) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (head, later) = nodes.split_at_mut(at - first + 1);
    let Node { operator, targets } = &mut head[at - first];
    action(operator.as_mut(), &mut Next { later, first: at + 1, targets, context })
}

/// An operator's successors.
pub(crate) struct Next<'a> {
    later: &'a mut [Node],
    first: usize,
    targets: &'a [(usize, usize)],
    pub context: &'a mut Context,
}

impl Next<'_> {
    /// Emits rows of `flow`, each with its number of copies.
    pub fn emit_copies(&mut self, flow: &Flow, rows: impl Iterator<Item = (usize, usize)>) -> Result<(), Stop> {
        let rows_max = rows_at_once(bytes_of(&flow.batch) / flow.tags.len().max(1));
        let mut copies = rows.flat_map(|(row, count)| std::iter::repeat_n(row as u32, count)).peekable();
        while copies.peek().is_some() {
            self.emit(flow.take(&copies.by_ref().take(rows_max).collect::<Vec<_>>())?)?;
        }
        Ok(())
    }

    /// Recurses only into later nodes.
    pub fn emit(&mut self, flow: Flow) -> Result<(), Stop> {
        if flow.tags.is_empty() {
            return Ok(());
        }
        for (&(at, side), flow) in self.targets.iter().zip(std::iter::repeat_n(flow, self.targets.len())) {
            visit(self.later, self.first, at, self.context, |operator, next| operator.push(side, flow, next))?;
        }
        Ok(())
    }
}

/// An event time among the columns of a flow. A row is in time if its value is at least its watermark plus `shift`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeColumn {
    pub index: usize,
    pub path: FieldPath,
    pub shift: i64,
    /// The values are the starts of such windows. A row is then in time if its window ends after that sum.
    pub zoned: Option<ZonedWindows>,
}

impl TimeColumn {
    /// No row that is in time has a lower value from now on.
    pub fn bound(self, watermark: i64) -> i64 {
        match self.zoned {
            _ if watermark == i64::MIN => watermark,
            Some(windows) => windows.first_open(watermark.saturating_add(self.shift)),
            None => watermark.saturating_add(self.shift),
        }
    }

    pub fn values(self, batch: &RecordBatch) -> &[i64] {
        times_of(self.path.field_of(batch.column(self.index)))
    }

    /// Whether each row is in time.
    fn in_time(self, flow: &Flow) -> BooleanBuffer {
        let values = self.values(&flow.batch);
        // The rules of a time zone are slow, so the highest watermark decides for most rows at once.
        let highest = self.bound(flow.tags.iter().map(|tag| tag.watermark).max().unwrap_or(i64::MIN));
        BooleanBuffer::collect_bool(values.len(), |row| {
            values[row] >= highest || values[row] >= self.bound(flow.tags[row].watermark)
        })
    }
}

pub(crate) fn time_text(time: i64) -> String {
    timestamp_us_to_datetime(time).map_or_else(|| format!("{time} µs"), |time| format!("{time} UTC"))
}

impl Context {
    pub fn add_pending(&mut self, bytes: usize) -> Result<(), Stop> {
        self.pending_bytes += bytes;
        if self.pending_bytes as u64 > self.pending_bytes_max {
            return Err(Stop::OutputFull { bytes_max: self.pending_bytes_max });
        }
        Ok(())
    }

    pub fn output(&mut self, rows: Rows) -> Result<(), Stop> {
        self.add_pending(bytes_of(&rows.batch) + size_of_val(&rows.origins[..]))?;
        match &mut self.later_rows {
            Some(later) if self.pending_bytes as u64 > self.pending_bytes_max / RESIDENT_OUTPUT_DIVISOR => {
                let mut bytes = to_ipc(&rows.batch)?;
                bytes.push(rows.is_deletion.into());
                later.push(&bytes)?;
            }
            _ => self.rows.push(rows),
        }
        Ok(())
    }

    pub fn reject(&mut self, flow: &Flow, row: usize, why: Why) -> Result<(), Stop> {
        let (origin, json) = match flow.tags[row].origin {
            origin @ Origin::Record { input, partition, offset } if self.rejected.insert(origin) => {
                (Some((usize::from(input), partition, offset)), None)
            }
            Origin::Record { .. } | Origin::Retraction => return Ok(()),
            Origin::Derived => (None, Some(json_of(&flow.batch.slice(row, 1)))),
        };
        let (is_late, reason) = match why {
            Why::Late(reason) => (true, reason),
            Why::Bad(reason) => (false, reason),
        };
        self.add_pending(size_of::<Reject>() + reason.len() + json.as_ref().map_or(0, String::len))?;
        self.rejects.push(Reject { origin, is_late, reason, row: json });
        Ok(())
    }

    pub fn reject_late(&mut self, flow: &Flow, row: usize) -> Result<(), Stop> {
        let time = time_text(flow.tags[row].time);
        let reason = format!(
            "The record is late: the watermark had passed its time, {time}. \
             The record counts only in windows that were still open."
        );
        self.reject(flow, row, Why::Late(reason))
    }

    /// Rejects the rows that are late for `column`, and returns the others.
    pub fn in_time(&mut self, flow: Flow, column: TimeColumn) -> Result<Flow, Stop> {
        let mask = column.in_time(&flow);
        (!&mask).set_indices().try_for_each(|row| self.reject_late(&flow, row))?;
        Ok(flow.filter(&BooleanArray::new(mask, None))?)
    }

    /// Evaluates `expressions`, and rejects the rows that fail. Returns the other rows, and each expression's column.
    pub fn evaluate(&mut self, expressions: &[Expression], flow: Flow) -> Result<(Flow, Vec<ArrayRef>), Stop> {
        if let Ok(columns) = evaluate_all(expressions, &flow.batch) {
            return Ok((flow, columns));
        }
        let flow = flow.take(&self.good_rows(expressions, &flow)?)?;
        let columns = evaluate_all(expressions, &flow.batch)?;
        Ok((flow, columns))
    }

    /// Evaluates `condition`, and rejects the rows that fail.
    pub fn test(&mut self, condition: &Expression, flow: &Flow) -> Result<FilterResults, Stop> {
        let mask = |column: ArrayRef| Ok::<_, Stop>(cast(&column, &DataType::Boolean)?.as_boolean().clone());
        if let Ok(column) = condition.evaluate(&flow.batch) {
            return Ok(FilterResults { is_true: mask(column)?, failed: Vec::new() });
        }
        let good = self.good_rows(std::slice::from_ref(condition), flow)?;
        let mut is_true = vec![false; flow.tags.len()];
        for at in true_rows(&mask(condition.evaluate(&flow.take(&good)?.batch)?)?) {
            is_true[good[at] as usize] = true;
        }
        let failed = (0..flow.tags.len()).filter(|row| good.binary_search(&(*row as u32)).is_err()).collect();
        Ok(FilterResults { is_true: is_true.into(), failed })
    }

    /// Rejects the rows that fail, and returns the others. One bad row fails its whole batch, so halves find the row.
    fn good_rows(&mut self, expressions: &[Expression], flow: &Flow) -> Result<Vec<u32>, Stop> {
        let mut good = Vec::new();
        let mut ranges = vec![(0, flow.tags.len())];
        while let Some((start, end)) = ranges.pop() {
            match evaluate_all(expressions, &flow.batch.slice(start, end - start)) {
                Ok(_) => good.extend(start as u32..end as u32),
                Err(error) if end - start == 1 => self.reject(flow, start, Why::Bad(cause(&error)))?,
                Err(_) => ranges.extend([(start.midpoint(end), end), (start, start.midpoint(end))]),
            }
        }
        Ok(good)
    }
}

/// Succeeds on a batch without rows.
fn evaluate_all(expressions: &[Expression], batch: &RecordBatch) -> Result<Vec<ArrayRef>, DataFusionError> {
    expressions.iter().map(|expression| expression.evaluate(batch)).collect()
}

pub(crate) struct FilterResults {
    /// Null counts as false.
    pub is_true: BooleanArray,
    /// The rejected rows.
    pub failed: Vec<usize>,
}

pub(crate) enum Why {
    Late(String),
    Bad(String),
}

/// A row as a JSON object. Both sides of a join can have a column of one name, so a repeated name gets its position.
fn json_of(row: &RecordBatch) -> String {
    let fields = row.schema_ref().fields();
    let name = |(at, field): (usize, &datafusion::arrow::datatypes::FieldRef)| {
        let is_repeated = fields[..at].iter().any(|earlier| earlier.name() == field.name());
        if is_repeated { format!("{}_{}", field.name(), at + 1) } else { field.name().clone() }
    };
    let names: Vec<String> = fields.iter().enumerate().map(name).collect();
    let schema =
        crate::flow::schema_of(names.iter().zip(fields).map(|(name, field)| (name.as_str(), field.data_type())));
    let mut writer = LineDelimitedWriter::new(Vec::new());
    match assemble(&schema, row.columns().to_vec(), 1).and_then(|row| writer.write(&row)) {
        Ok(()) => String::from_utf8_lossy(writer.into_inner().trim_ascii_end()).into_owned(),
        Err(error) => serde_json::json!({ "unprintable": error.to_string() }).to_string(),
    }
}
