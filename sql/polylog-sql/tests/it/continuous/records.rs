// SPDX-License-Identifier: Apache-2.0
//! The tables of these tests. All show one kind of record under different column names.

use continuous::Input;
use datafusion::arrow::array::{
    ArrayRef, Int32Array, Int64Array, ListArray, MapBuilder, RecordBatch, StringArray, StringBuilder, StructArray,
    TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::Int64Type;
use std::sync::Arc;

/// `c` is a table by `_key`, and `d` by `k`. The last three are Nexmark's.
pub const TABLES: [&str; 8] = ["a", "b", "c", "d", "nested", "bid", "auction", "person"];
pub const A: usize = 0;
pub const B: usize = 1;
pub const C: usize = 2;
pub const D: usize = 3;
/// Its event time is `meta.ts`.
const NESTED: usize = 4;

pub const SECOND: i64 = 1_000_000;

#[derive(Clone, Debug, Default)]
pub struct Record {
    pub partition: i32,
    /// Unique within a table, and also the column `id`.
    pub offset: i64,
    /// Microseconds.
    pub time: Option<i64>,
    pub key: Option<i64>,
    /// In `c` and `d`, a record without a value is a tombstone.
    pub value: Option<i64>,
}

/// SplitMix64: a seed gives the same numbers in every version.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn nullable(&mut self, bound: usize) -> Option<i64> {
        (self.below(10) > 0).then(|| self.below(bound) as i64)
    }
}

/// About a minute of records around 1970. Times are half seconds, so many are equal or lie on a window's bound.
pub fn random_records(dice: &mut Dice, table: usize, partition_count: usize) -> Vec<Record> {
    let mut clock = -20 * SECOND;
    let record = |offset| {
        clock += dice.below(3) as i64 * SECOND / 2;
        let disorder = if dice.below(8) == 0 { 24 } else { 4 };
        let key = dice.nullable(5);
        let partition =
            if table == C { key.unwrap_or(0) as usize % partition_count } else { dice.below(partition_count) };
        let time = Some(clock - dice.below(disorder) as i64 * SECOND / 2);
        Record { partition: partition as i32, offset, time, key, value: dice.nullable(20) }
    };
    (0..120).map(record).collect()
}

/// The plain model of a table: each key's last record, unless that is a tombstone.
pub fn rows_of(table: usize, records: &[Record]) -> Vec<Record> {
    let is_latest = |own: &Record| records.iter().all(|other| other.key != own.key || other.offset <= own.offset);
    records.iter().filter(|it| ![C, D].contains(&table) || (it.value.is_some() && is_latest(it))).cloned().collect()
}

pub fn batch_of(table: usize, records: &[Record]) -> RecordBatch {
    let numbers =
        |of: fn(&Record) -> Option<i64>| -> ArrayRef { Arc::new(records.iter().map(of).collect::<Int64Array>()) };
    let texts =
        |of: fn(&Record) -> Option<String>| -> ArrayRef { Arc::new(records.iter().map(of).collect::<StringArray>()) };
    let times = records.iter().map(|record| record.time).collect::<TimestampMicrosecondArray>().with_timezone("UTC");
    let times: ArrayRef = Arc::new(times);
    let id = numbers(|it| Some(it.offset));
    let key = numbers(|it| it.key);
    let value = numbers(|it| it.value);
    let word = texts(|it| it.value.map(|value| ["OR", "ID", "CA", "WA"][value as usize % 4].to_owned()));
    let small = numbers(|it| Some(it.offset % 7));
    let mut columns = match TABLES[table] {
        "bid" => vec![("auction", key), ("bidder", small), ("price", value), ("extra", word), ("datetime", times)],
        "auction" => {
            let category = numbers(|it| Some(9 + it.offset % 3));
            vec![("id", small), ("seller", key), ("category", category), ("itemname", word), ("datetime", times)]
        }
        "person" => vec![("id", key), ("name", word.clone()), ("city", id), ("state", word), ("datetime", times)],
        _ => {
            let lists = records.iter().map(|it| it.value.map(|value| (0..value.rem_euclid(4)).map(Some)));
            let lists = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists));
            vec![("id", id), ("k", key), ("v", value), ("s", word), ("list", lists), ("ts", times)]
        }
    };
    if table == NESTED {
        let fields: Vec<_> = columns
            .iter()
            .filter(|(name, _)| ["id", "ts"].contains(name))
            .map(|(name, it)| (*name, it.clone(), true))
            .collect();
        columns.push(("meta", Arc::new(StructArray::from(RecordBatch::try_from_iter_with_nullable(fields).unwrap()))));
    }
    if table == C {
        let mut maps = MapBuilder::new(None, StringBuilder::new(), StringBuilder::new());
        for record in records {
            maps.keys().append_value("offset");
            maps.values().append_value(record.offset.to_string());
            maps.append(true).unwrap();
        }
        columns.push(("_headers", Arc::new(maps.finish())));
        columns.push(("_key", texts(|it| it.key.map(|key| key.to_string()))));
        columns.push(("_value", texts(|it| it.value.map(|value| value.to_string()))));
    }
    columns.push(("_partition", Arc::new(Int32Array::from_iter_values(records.iter().map(|it| it.partition)))));
    columns.push(("_offset", numbers(|it| Some(it.offset))));
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true))).unwrap()
}

pub fn inputs(delay_ms: u64) -> Vec<Input> {
    let input = |(table, name): (usize, &&str)| {
        let schema = batch_of(table, &[]).schema();
        let time_column = if schema.index_of("ts").is_ok() { "ts" } else { "datetime" }.to_owned();
        let key = match table {
            C => schema.index_of("_key").ok(),
            D => schema.index_of("k").ok(),
            _ => None,
        };
        let (time_column, time_fields) =
            if table == NESTED { ("meta".to_owned(), vec![time_column]) } else { (time_column, Vec::new()) };
        Input {
            name: name.to_string(),
            schema,
            time_column,
            time_fields,
            delay_ms,
            key: key.map(|at| vec![at]),
            unique_columns: None,
        }
    };
    TABLES.iter().enumerate().map(input).collect()
}
