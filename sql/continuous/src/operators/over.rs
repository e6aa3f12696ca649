// SPDX-License-Identifier: Apache-2.0
//! One function with `OVER`: each row waits for the watermark, and then gets the result of its frame.
//!
//! Owns: the waiting rows, and each key's frame. Must not know: the query's other aggregates.
//!
//! Rows of equal time follow the rest of `ORDER BY`, then their partition and offset, so a replay orders them alike.

use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Origin, Tag, fields_of, rows_at_once, schema_of};
use crate::graph::{Durable, Next, Operator, TimeColumn};
use crate::internals::{Aggregate, Expression, Rolling, layout_of};
use crate::state::{Codec, Keyed, NEVER, RowLog, split_number, with_number};
use crate::{Refusal, Stop};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Array};
use datafusion::arrow::compute::{SortColumn, SortOptions, lexsort_to_indices, partition, take_record_batch};
use datafusion::arrow::datatypes::{DataType, Int64Type, SchemaRef};
use datafusion::common::ScalarValue;
use spill::{Budget, Key};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The checkpoint's groups.
const WAITING: i64 = 0;
const FRAMES: i64 = 1;

/// A waiting row ends with these columns of its tag. The first three are null for a derived row.
const TAG_COLUMNS: [&str; 4] = ["input", "partition", "offset", "event_time"];

/// The start of a frame that ends at the current row.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Start {
    Rows(usize),
    /// Microseconds.
    Time(i64),
    Unbounded,
}

pub(crate) struct Frame {
    pub start: Start,
    /// `RANGE`: the frame also holds the later rows that `ORDER BY` does not tell from the current one.
    pub holds_peers: bool,
    pub time: TimeColumn,
    pub keys: Vec<Expression>,
    /// `ORDER BY` after the time.
    pub order: Vec<(Expression, SortOptions)>,
}

pub(crate) enum Call {
    Aggregate(Aggregate),
    /// The value in the first row of a full frame, or else the default in the current row.
    Lag([Expression; 2]),
}

impl Call {
    fn inputs(&self) -> &[Expression] {
        match self {
            Call::Aggregate(call) => &call.inputs,
            Call::Lag(inputs) => inputs,
        }
    }
}

pub(crate) struct Over {
    frame: Frame,
    call: Call,
    ttl: Option<i64>,
    /// The input's columns, then the result.
    schema: SchemaRef,
    /// The keys, the order and the aggregate's inputs. A waiting row has these between its own columns and its tag.
    computed: Vec<Expression>,
    keys: Codec,
    inputs: Codec,
    states: Codec,
    waiting: RowLog,
    /// The rows before this time have had their turn. A chunk stays until that holds for its last row.
    first_waiting: i64,
    /// A key and a counter lead to one row's inputs and time. For an unbounded frame, a key leads to its state.
    frames: Keyed,
}

/// A row whose turn has come.
struct DueRow<'a> {
    row: usize,
    time: i64,
    /// Equal among peers.
    rank: usize,
    inputs: &'a [u8],
}

impl Over {
    pub fn new(
        frame: Frame,
        call: Call,
        ttl: Option<i64>,
        schema: SchemaRef,
        budget: &Budget,
    ) -> Result<Over, Refusal> {
        fn field(expression: &Expression) -> (&str, &DataType) {
            (&expression.name, &expression.kind)
        }
        let order = frame.order.iter().map(|(key, _)| key);
        let computed: Vec<Expression> = frame.keys.iter().chain(order).chain(call.inputs()).cloned().collect();
        let own = fields_of(&schema).take(schema.fields().len() - 1);
        let stored = own.chain(computed.iter().map(field)).chain(TAG_COLUMNS.map(|name| (name, &DataType::Int64)));
        Ok(Over {
            waiting: RowLog::new(&schema_of(stored), None, budget),
            keys: Codec::of(&frame.keys)?,
            inputs: Codec::of(call.inputs())?,
            states: match &call {
                Call::Aggregate(call) => Codec::new(call.state.clone())?,
                Call::Lag(_) => Codec::of([])?,
            },
            first_waiting: i64::MIN,
            frames: Keyed::new(budget),
            frame,
            call,
            ttl,
            schema,
            computed,
        })
    }

    /// The places of a waiting row's own columns, keys, order, inputs and tag.
    fn places(&self) -> [Range<usize>; 5] {
        let own = self.schema.fields().len() - 1;
        let mut end = 0;
        [own, self.frame.keys.len(), self.frame.order.len(), self.call.inputs().len(), TAG_COLUMNS.len()].map(|count| {
            end += count;
            end - count..end
        })
    }

    fn sorted(&self, rows: &RecordBatch) -> Result<RecordBatch, Stop> {
        let [_, _, order, _, tag] = self.places();
        let ascending = |values: &ArrayRef| SortColumn { values: values.clone(), options: None };
        let mut columns = vec![ascending(rows.column(rows.num_columns() - 1))];
        for (values, (_, options)) in rows.columns()[order].iter().zip(&self.frame.order) {
            columns.push(SortColumn { values: values.clone(), options: Some(*options) });
        }
        let arrival: ArrayRef = Arc::new(UInt32Array::from_iter_values(0..rows.num_rows() as u32));
        columns.extend(rows.columns()[tag].iter().chain([&arrival]).map(ascending));
        Ok(take_record_batch(rows, &lexsort_to_indices(&columns, None)?)?)
    }

    fn emit(&mut self, rows: &RecordBatch, next: &mut Next) -> Result<(), Stop> {
        let [own, keys, order, inputs, tag] = self.places().map(|place| &rows.columns()[place]);
        let count = rows.num_rows();
        let keys = self.keys.encode(keys, count)?;
        let inputs = self.inputs.encode(inputs, count)?;
        let peers = partition(&[&[rows.column(rows.num_columns() - 1).clone()], order].concat())?.ranges();
        let mut by_key: BTreeMap<&[u8], Vec<DueRow>> = BTreeMap::new();
        let times = RowLog::times(rows);
        for (rank, row) in peers.into_iter().enumerate().flat_map(|(rank, rows)| rows.map(move |row| (rank, row))) {
            let rank = if self.frame.holds_peers { rank } else { row };
            by_key.entry(keys.get(row)).or_default().push(DueRow {
                row,
                time: times[row],
                rank,
                inputs: inputs.get(row),
            });
        }
        let mut results = vec![ScalarValue::Null; count];
        let due = self.ttl.map_or(NEVER, |ttl| next.context.now + ttl);
        for (key, turns) in by_key {
            match (&self.call, self.frame.start) {
                (Call::Aggregate(call), Start::Unbounded) => {
                    let state = self.grow(call, key, &turns, &mut results)?;
                    self.frames.put(key, self.states.encode(&state, 1)?.get(0), due)?;
                }
                _ => self.slide(key, &turns, due, &mut results)?,
            }
        }
        let columns = [own, &[ScalarValue::iter_to_array(results)?]].concat();
        next.emit(Flow::new(&self.schema, columns, (0..count).map(|row| tag_of(tag, row)).collect())?)
    }

    /// Returns the new state of the key.
    fn grow(
        &self,
        call: &Aggregate,
        key: &[u8],
        turns: &[DueRow],
        results: &mut [ScalarValue],
    ) -> Result<Vec<ArrayRef>, Stop> {
        let inputs = self.inputs.decode(turns.iter().map(|turn| turn.inputs))?;
        let state = self.frames.get(key)?.map(|state| self.states.decode([&state[..]].into_iter())).transpose()?;
        let mut rolling = Rolling::growing(call, &inputs, state.as_deref())?;
        let mut end = 0;
        for peers in turns.chunk_by(|one, other| one.rank == other.rank) {
            end += peers.len();
            let result = rolling.value(0..end)?;
            peers.iter().for_each(|turn| results[turn.row] = result.clone());
        }
        Ok(rolling.into_state()?)
    }

    fn slide(&mut self, key: &[u8], turns: &[DueRow], due: i64, results: &mut [ScalarValue]) -> Result<(), Stop> {
        let mut counter: i64 = 0;
        let mut stored = Vec::new();
        self.frames.scan(key, |entry, value| {
            counter = split_number(entry).1 + 1;
            stored.push(Key::from(value));
            true
        })?;
        let mut rows: Vec<(&[u8], i64)> = stored.iter().map(|value| split_number(value)).collect();
        let old_count = rows.len();
        rows.extend(turns.iter().map(|turn| (turn.inputs, turn.time)));
        let inputs = self.inputs.decode(rows.iter().map(|(inputs, _)| *inputs))?;
        let mut rolling = match &self.call {
            Call::Aggregate(call) => Some(Rolling::sliding(call, &inputs)?),
            Call::Lag(_) => None,
        };
        let mut end = old_count;
        for peers in turns.chunk_by(|one, other| one.rank == other.rank) {
            end += peers.len();
            let start = match self.frame.start {
                Start::Rows(count) => (end - 1).saturating_sub(count),
                Start::Time(length) => rows.partition_point(|(_, time)| *time < peers[0].time - length),
                Start::Unbounded => 0,
            };
            let result = match (&mut rolling, self.frame.start) {
                (Some(rolling), _) => rolling.value(start..end)?,
                (None, Start::Rows(count)) if end > count => ScalarValue::try_from_array(&inputs[0], start)?,
                (None, _) => ScalarValue::try_from_array(&inputs[1], end - 1)?,
            };
            peers.iter().for_each(|turn| results[turn.row] = result.clone());
        }
        for (turn, counter) in turns.iter().zip(counter..) {
            let due = if let Start::Time(length) = self.frame.start { turn.time + length } else { due };
            self.frames.put(&with_number(key, counter), &with_number(turn.inputs, turn.time), due)?;
            if let Start::Rows(count) = self.frame.start {
                self.frames.remove(&with_number(key, counter - count as i64))?;
            }
        }
        Ok(())
    }
}

fn tag_columns(tags: &[Tag]) -> [ArrayRef; 4] {
    let numbers = |tag: &Tag| match tag.origin {
        Origin::Record { input, partition, offset } => {
            [Some(input.into()), Some(partition.into()), Some(offset), Some(tag.time)]
        }
        Origin::Derived | Origin::Retraction => [None, None, None, Some(tag.time)],
    };
    [0, 1, 2, 3].map(|at| Arc::new(tags.iter().map(|tag| numbers(tag)[at]).collect::<Int64Array>()) as ArrayRef)
}

fn tag_of(columns: &[ArrayRef], row: usize) -> Tag {
    let [input, partition, offset, time] = [0, 1, 2, 3].map(|at| columns[at].as_primitive::<Int64Type>().value(row));
    let record = Origin::Record { input: input as u16, partition: partition as i32, offset };
    Tag { origin: if columns[0].is_valid(row) { record } else { Origin::Derived }, ..Tag::derived(time) }
}

impl Operator for Over {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let flow = next.context.in_time(flow, self.frame.time)?;
        let (flow, computed) = next.context.evaluate(&self.computed, flow)?;
        if !flow.tags.is_empty() {
            let times = self.frame.time.values(&flow.batch);
            self.waiting.append([flow.batch.columns(), &computed, &tag_columns(&flow.tags)].concat(), times)?;
        }
        Ok(())
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let bound = self.frame.time.bound(next.context.watermark);
        let is_by_time = matches!(self.frame.start, Start::Time(_));
        if !is_by_time {
            self.frames.expire(next.context.now)?;
        }
        while self.first_waiting < bound {
            let mut due = Vec::new();
            self.waiting.find(
                0,
                (self.first_waiting, 0),
                bound - 1,
                rows_at_once(self.waiting.bytes_per_row()),
                &mut due,
            )?;
            let Some(&(time, number)) = due.last() else { break };
            // Rows of equal time are sorted together.
            self.waiting.find(0, (time, number + 1), time, usize::MAX, &mut due)?;
            let numbers: Vec<u64> = due.into_iter().map(|(_, number)| number).collect();
            self.emit(&self.sorted(&self.waiting.gather(&numbers)?)?, next)?;
            self.first_waiting = time + 1;
        }
        self.waiting.expire(bound)?;
        if is_by_time {
            self.frames.expire(bound)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.waiting.bytes() + self.frames.bytes()
    }
}

impl Durable for Over {
    fn layout(&self) -> String {
        let call = match &self.call {
            Call::Aggregate(call) => call.layout(),
            Call::Lag(_) => "lag".to_owned(),
        };
        format!("{call} over {:?} of {}", self.frame.start, layout_of(&self.waiting.schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.waiting.checkpoint(store, WAITING)?;
        self.frames.checkpoint(store, FRAMES)
    }

    fn restore(&mut self, chunks: &mut Chunks, watermark: i64) -> Result<(), Stop> {
        self.waiting.restore(chunks, WAITING)?;
        self.first_waiting = self.frame.time.bound(watermark);
        self.frames.restore(chunks, FRAMES)
    }
}
