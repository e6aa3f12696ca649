// SPDX-License-Identifier: Apache-2.0
//! Everything that a job writes, inside one open transaction: results, rejected records, state and offsets.
//!
//! Invariant: a record that the job leaves out is in the errors topic when its offset commits, or the job has stopped.
//! Only a record with [`CopyCounts::SPENT`] is merely counted.

use super::encode::{Encoder, Parts};
use super::hops::{CopyCounts, EpochCounts, Origin};
use super::now_ms;
use super::plan::{Encoding, Recipe};
use super::reader::Observer;
use super::state::{Counts, Progress, key_of};
use kafka_client::Client;
use kafka_client::groups::TopicPartition;
use kafka_client::transactions::{Outgoing, Target, TransactionalProducer};
use serde::Serialize;
use sql_api::job::Object;
use sql_api::query::Failure;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use topics::{Broker, failure_of, text_of};

/// A dead job's open transaction holds its readers back for this long, unless a successor starts earlier.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// A larger result goes to the errors topic. A topic's default limit is 1 MiB for a batch.
const RECORD_BYTES_MAX: usize = 1_000_000;
/// The errors topic quotes this much of a key or a value. JSON's escapes can make the text six times longer.
const QUOTED_BYTES_MAX: usize = 32 * 1024;

pub struct Output {
    pub client: Client,
    producer: TransactionalProducer,
    job_id: u64,
    /// The transactional id, and the group that shows the job's lag.
    group: String,
    results: Target,
    errors: Target,
    state: Target,
    encoding: Encoding,
    fails_on_error: bool,
    is_updating: bool,
    parts: Parts,
    pub counts: Counts,
    pub copy_counts: EpochCounts,
    /// The transaction holds a record.
    pub is_open: bool,
}

/// One record of the errors topic.
#[derive(Default, Serialize)]
pub struct Rejection<'a> {
    pub reason: &'a str,
    pub is_late: bool,
    pub topic: Option<&'a str>,
    pub partition: Option<i32>,
    pub offset: Option<i64>,
    pub key: Option<Cow<'a, str>>,
    /// The record's body, or a computed row as JSON.
    pub value: Option<Cow<'a, str>>,
    /// The counts of the record that has caused the rejection.
    #[serde(skip)]
    pub copy_counts: CopyCounts,
}

impl Rejection<'_> {
    pub fn place(&self) -> String {
        match *self {
            Rejection { topic: Some(topic), partition: Some(partition), offset: Some(offset), .. } => {
                format!("offset {offset} of {topic}-{partition}")
            }
            _ => "a computed row".to_owned(),
        }
    }
}

pub fn quoted(bytes: &[u8]) -> Cow<'_, str> {
    let start = &bytes[..bytes.len().min(QUOTED_BYTES_MAX)];
    match std::str::from_utf8(start) {
        // The cut has split a character.
        Err(cut) if cut.error_len().is_none() && start.len() < bytes.len() => text_of(&start[..cut.valid_up_to()]),
        _ => text_of(start),
    }
}

impl Output {
    /// Fences every earlier process of this job.
    pub fn begin(broker: &Broker, object: &Object, recipe: &Recipe) -> Result<Output, Failure> {
        let mut client = broker.kafka()?;
        let group = format!("{}.job", object.name);
        let mut producer =
            TransactionalProducer::begin(&mut client, &group, TRANSACTION_TIMEOUT).map_err(failure_of)?;
        let mut topic = client.topic(&object.definition.topic).map_err(failure_of)?;
        topic.partitions.truncate(recipe.partition_count.unwrap_or(usize::MAX));
        let results = producer.target(topic);
        let mut target = |name: &str| client.topic(name).map(|topic| producer.target(topic)).map_err(failure_of);
        let errors = target(&format!("{}.errors", object.name))?;
        let state = target(&format!("{}.state", object.name))?;
        Ok(Output {
            client,
            producer,
            job_id: object.state_id.unwrap_or(object.id),
            group,
            results,
            errors,
            state,
            encoding: recipe.encoding,
            fails_on_error: recipe.fails_on_error,
            is_updating: recipe.partition_count.is_some(),
            parts: Parts::default(),
            counts: Counts::default(),
            copy_counts: EpochCounts::default(),
            is_open: false,
        })
    }

    fn add(
        &mut self,
        target: Target,
        copy_counts: CopyCounts,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), Failure> {
        self.is_open = true;
        let headers = &mut self.parts.headers;
        headers.clear();
        let header_count = copy_counts.write(headers);
        let record = Outgoing { timestamp_ms: now_ms(), key, value, headers: (header_count, headers), lane: 0 };
        self.producer.add(&mut self.client, target, record).map_err(failure_of)
    }

    /// Rows without a key share one partition, which keeps their order.
    pub fn rows(&mut self, rows: &continuous::Rows, key: Option<&[usize]>) -> Result<(), Failure> {
        let encoder = Encoder::new(&rows.batch, key, self.encoding)?;
        // With its event time, a result from old records could fall to retention before anybody has read it.
        let mut parts = std::mem::take(&mut self.parts);
        let now_ms = now_ms();
        for (row, origin) in rows.origins.iter().enumerate() {
            encoder.encode(row, &mut parts);
            let of_row = self.copy_counts.of_row(*origin);
            if let Ok(copy_counts) = of_row {
                parts.header_count += copy_counts.write(&mut parts.headers);
            }
            let record = Outgoing {
                timestamp_ms: parts.timestamp_ms.unwrap_or(now_ms).max(0),
                key: parts.has_key.then_some(&parts.key),
                value: (parts.has_value && !rows.is_deletion).then_some(&parts.value),
                headers: (parts.header_count, &parts.headers),
                lane: 0,
            };
            let bytes = parts.key.len() + record.value.map_or(0, <[u8]>::len) + parts.headers.len();
            if of_row.is_err() || bytes > RECORD_BYTES_MAX {
                self.counts.withheld_changes += u64::from(self.is_updating && of_row.is_err());
                let of_record = self.copy_counts.of_record(*origin);
                let (reason, copy_counts) = match of_row {
                    Ok(_) => {
                        (format!("The result has {bytes} bytes, and a record holds {RECORD_BYTES_MAX}."), of_record)
                    }
                    Err(reason) => (reason, of_record.at_limit()),
                };
                let key = record.key.map(quoted);
                let value = record.value.map(quoted);
                self.reject(&Rejection { reason: &reason, key, value, copy_counts, ..Rejection::default() })?;
                // The key's earlier row must not pass for the current one.
                if self.is_updating && bytes > RECORD_BYTES_MAX && parts.key.len() < RECORD_BYTES_MAX {
                    self.add(self.results, copy_counts, Some(&parts.key), None)?;
                }
                continue;
            }
            self.producer.add(&mut self.client, self.results, record).map_err(failure_of)?;
            self.is_open = true;
            self.counts.records_out += 1;
        }
        self.parts = parts;
        Ok(())
    }

    /// Deletes a key of a view.
    pub fn forget_row(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.add(self.results, CopyCounts::default(), Some(key), None)
    }

    /// `key` is a whole key of the state topic.
    pub fn forget_state(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.add(self.state, CopyCounts::SPENT, Some(key), None)
    }

    pub fn state(&mut self, own_key: &[u8], value: Option<&[u8]>) -> Result<(), Failure> {
        self.add(self.state, CopyCounts::SPENT, Some(&key_of(self.job_id, own_key)), value)
    }

    /// Lets the readers of the job's topics go on, before the transaction's timeout does.
    pub fn abort(mut self) {
        if self.is_open
            && let Err(why) = self.producer.abort(&mut self.client)
        {
            tracing::warn!("the failed job's transaction stays open until its timeout: {why}");
        }
    }

    pub fn commit(&mut self, progress: &Progress, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Failure> {
        self.state(&[], Some(&serde_json::to_vec(progress).expect("progress is plain data")))?;
        self.producer.commit(&mut self.client, &self.group, offsets).map_err(failure_of)?;
        self.is_open = false;
        Ok(())
    }
}

impl Observer for Output {
    fn record(&mut self, origin: Option<Origin>, copy_counts: CopyCounts) {
        self.counts.records_in += 1;
        if let Some(origin) = origin {
            self.copy_counts.add(origin, copy_counts);
        }
    }

    fn reject(&mut self, rejection: &Rejection<'_>) -> Result<(), Failure> {
        if self.fails_on_error {
            let place = rejection.place();
            let reason = rejection.reason;
            return Err(Failure::new(
                "22000",
                format!("The job has on_error = 'fail', and stopped at {place}: {reason}"),
            ));
        }
        *if rejection.is_late { &mut self.counts.late_records } else { &mut self.counts.bad_records } += 1;
        let Some(copy_counts) = rejection.copy_counts.of_error() else { return Ok(()) };
        let reason = &quoted(rejection.reason.as_bytes());
        let shown = Rejection { reason, key: rejection.key.clone(), value: rejection.value.clone(), ..*rejection };
        self.add(self.errors, copy_counts, None, Some(&serde_json::to_vec(&shown).expect("a rejection is plain data")))
    }
}
