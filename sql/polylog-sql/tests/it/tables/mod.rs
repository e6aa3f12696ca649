// SPDX-License-Identifier: Apache-2.0
//! Iceberg tables against a real broker without a worker: each test takes the steps of the table's job itself.
//!
//! The oracle is the log: a query must give the same rows with the table as without it.

mod commits;
mod evolution;
mod maintenance;

use crate::rig::Running;
use ::tables::{Archives, Keeper};
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use datafusion::prelude::SessionContext;
use kafka_client::producer::{Acks, Producer, ProducerOptions};
use model::batch::NewRecord;
use model::compression::Compression;
use serde_json::{Value, json};
use sql_api::job::Object;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use topics::{Archive, Broker, Catalog, Columns, History};

const DAY_MS: i64 = 86_400_000;
const BUFFER_BYTES: u64 = 1 << 20;

/// The topic `t` with two partitions, and its table.
struct Lake {
    broker: Broker,
    location: String,
    _rig: Running,
}

struct NoHistory;

#[async_trait]
impl History for NoHistory {
    async fn of(&self, _: &str, _: &Columns) -> datafusion::common::Result<Option<Archive>> {
        Ok(None)
    }
}

impl Lake {
    fn new() -> Lake {
        let rig = Running::without_worker(&std::thread::current().name().unwrap().replace("::", "-"));
        let mut lake = Lake { broker: rig.broker(), location: String::new(), _rig: rig };
        lake.create();
        lake
    }

    fn create(&mut self) {
        self.send("PUT", "/v1/topics/t", json!({ "partition_count": 2, "settings": { "retention.ms": "-1" } }));
        self.location = self.broker.send::<Object>("PUT", "/v1/topics/t/table", &()).unwrap().definition.plan;
    }

    fn send(&self, method: &str, path: &str, body: Value) -> Value {
        self.broker.send(method, path, &body).unwrap()
    }

    fn trim(&self) {
        self.send("POST", "/v1/topics/t/trim", json!({ "before": { "anchor": "end" } }));
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(self.location.strip_prefix("file://").unwrap()).join(name)
    }

    fn names(&self, subfolder: &str) -> Vec<PathBuf> {
        std::fs::read_dir(self.path(subfolder)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn open(&self) -> Keeper {
        Keeper::open(&self.broker, "t", &self.location, BUFFER_BYTES).unwrap()
    }

    fn write_to(&self, partition: i32, records: impl IntoIterator<Item = NewRecord>) {
        let mut client = self.broker.kafka().unwrap();
        let topic = client.topic("t").unwrap();
        let options = ProducerOptions { acks: Acks::All, compression: Compression::None };
        let mut producer = Producer::new(&mut client, topic, options).unwrap();
        records.into_iter().for_each(|record| producer.add(&mut client, 0, Some(partition), record).unwrap());
        producer.finish(&mut client).unwrap();
    }

    fn write(&self, bodies: &[&str]) {
        self.write_to(0, bodies.iter().map(|body| record(body.as_bytes())));
    }

    /// Writes `{"n": …}` for each number, to both partitions.
    fn write_numbers(&self, numbers: std::ops::Range<i32>) {
        for partition in 0..2 {
            let own = numbers.clone().filter(|n| n % 2 == partition);
            self.write_to(partition, own.map(|n| record(format!(r#"{{"n": {n}}}"#).as_bytes())));
        }
    }

    /// Checks that the newest version's files hold each number below `end` once.
    fn assert_numbers(&self, end: i32) {
        let mut found: Vec<i32> = stored(&self.open(), "n").iter().map(|n| n.parse().unwrap()).collect();
        found.sort_unstable();
        assert_eq!(found, (0..end).collect::<Vec<_>>());
    }

    fn try_query(&self, history: Arc<dyn History>, sql: &str) -> Result<Vec<String>, String> {
        let context = SessionContext::new();
        let catalog =
            Arc::new(Catalog::new(self.broker.clone(), history, |_| None, spill::Budget::new(u64::MAX, None)));
        context.catalog("datafusion").unwrap().register_schema("public", catalog).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let batches = runtime.block_on(async { context.sql(sql).await?.collect().await });
        Ok(batches.map_err(|error| error.to_string())?.iter().flat_map(lines).collect())
    }

    fn query(&self, sql: &str) -> Vec<String> {
        self.try_query(Arc::new(Archives::new(self.broker.clone())), sql).unwrap()
    }

    fn assert_like_the_log(&self, columns_and_filters: &[(&str, &str)]) {
        for (columns, filter) in columns_and_filters {
            let sql = format!("SELECT {columns} FROM t WHERE {filter}");
            let mut with = self.query(&sql);
            let mut without = self.try_query(Arc::new(NoHistory), &sql).unwrap();
            with.sort();
            without.sort();
            assert!(!without.is_empty(), "{sql}");
            assert_eq!(with, without, "{sql}");
        }
    }
}

fn record(body: &[u8]) -> NewRecord {
    NewRecord {
        timestamp_ms: 20_000 * DAY_MS,
        key: None,
        value: Some(Bytes::copy_from_slice(body)),
        headers: Vec::new(),
    }
}

fn read_all(keeper: &mut Keeper) {
    keeper.look().unwrap();
    while !keeper.is_caught_up() && !keeper.is_full() {
        keeper.read(Duration::from_millis(100)).unwrap();
    }
}

fn catch_up(keeper: &mut Keeper) {
    loop {
        read_all(keeper);
        keeper.commit().unwrap();
        if keeper.is_caught_up() {
            return;
        }
    }
}

/// The paths of the current snapshot's data files.
fn files(keeper: &Keeper) -> Vec<String> {
    let table = keeper.table();
    let entries = table.manifests().unwrap().into_iter().flat_map(|manifest| table.entries(&manifest).unwrap());
    entries.map(|entry| entry.file_path().trim_start_matches("file://").to_owned()).collect()
}

/// A column's sorted values as other readers find them: by the field's id.
fn stored(keeper: &Keeper, name: &str) -> Vec<String> {
    let id = keeper.table().metadata.current_schema().field_id_by_name(name).map(|id| id.to_string());
    let mut values = Vec::new();
    for path in files(keeper) {
        for batch in ParquetRecordBatchReaderBuilder::try_new(File::open(path).unwrap()).unwrap().build().unwrap() {
            let batch = batch.unwrap();
            match batch.schema().fields().iter().position(|it| it.metadata().get("PARQUET:field_id") == id.as_ref()) {
                Some(at) => values.extend(lines(&batch.project(&[at]).unwrap())),
                None => values.extend(vec!["NULL".to_owned(); batch.num_rows()]),
            }
        }
    }
    values.sort();
    values
}

fn lines(batch: &RecordBatch) -> Vec<String> {
    let line = |row| {
        let cell = |column: &datafusion::arrow::array::ArrayRef| match column.is_null(row) {
            true => "NULL".to_owned(),
            false => array_value_to_string(column, row).unwrap(),
        };
        batch.columns().iter().map(cell).collect::<Vec<_>>().join("|")
    };
    (0..batch.num_rows()).map(line).collect()
}
