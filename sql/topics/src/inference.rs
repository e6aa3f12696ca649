// SPDX-License-Identifier: Apache-2.0
//! Infers the columns of a topic without a declaration, from the registry and from records at both ends of the log.
//!
//! Owns: the detection of Debezium's change events, and of their primary key. Must not know: sources, or compaction.
//! Bounds: a sample has [`NEWEST_RECORDS`] and [`OLDEST_RECORDS`], and ends early at [`BYTES_PER_RECORD`] for each.

use crate::broker::{Broker, failure_of};
use crate::columns::{Columns, Envelope, Origin};
use crate::decode::{Event, Operation, Wrapper, WriterType, schema_header};
use crate::notices::Notices;
use crate::registry::{Registered, Schemas};
use crate::sample::Sample;
use crate::scan::{Range, read};
use kafka_client::Client;
use kafka_client::topics::Topic;
use schemas::{Format, KEY_HEADER, Payload, SchemaId, Type, VALUE_HEADER};
use sql_api::query::Failure;
use std::ops::ControlFlow;

const NEWEST_RECORDS: i64 = 1000;
/// Producers change over time, so the oldest records are the likeliest to need a wider type.
const OLDEST_RECORDS: i64 = 200;
const BYTES_PER_RECORD: usize = 8 << 10;
/// Most of this many records must be change events, so that a stray record does not change the meaning of a topic.
const VOTING_RECORDS: usize = 15;

pub(crate) struct Inference<'a> {
    schemas: Schemas,
    topic: &'a Topic,
    notices: &'a Notices,
    /// The newest records, then the oldest. Tombstones are left out.
    records: Vec<Sampled>,
    newest_count: usize,
    /// The topic has records that the sample lacks.
    pub is_partial: bool,
}

struct Sampled {
    timestamp_ms: i64,
    key: Option<Framed>,
    value: Framed,
}

/// A key or a value, with the header that names its schema.
struct Framed(Vec<u8>, Option<Vec<u8>>);

impl Framed {
    fn split(&self) -> (Option<SchemaId>, Payload<'_>) {
        schemas::identify(&self.0, self.1.as_deref())
    }

    fn body(&self) -> &[u8] {
        self.split().1.body()
    }

    /// The JSON without Connect's wrapper.
    fn payload(&self) -> &[u8] {
        Wrapper::of(self.body()).map_or(self.body(), |wrapper| wrapper.payload.get().as_bytes())
    }

    fn event(&self) -> Option<Event<'_>> {
        let event: Event<'_> = serde_json::from_slice(self.payload()).ok()?;
        let has_row = event.after.or(event.before).is_some_and(|row| row.get().starts_with('{'));
        (Operation::named(event.op)? == Operation::Truncate || has_row).then_some(event)
    }
}

impl<'a> Inference<'a> {
    pub fn new(broker: &Broker, topic: &'a Topic, notices: &'a Notices) -> Inference<'a> {
        let schemas = Schemas::new(broker);
        Inference { schemas, topic, notices, records: Vec::new(), newest_count: 0, is_partial: false }
    }

    /// A compacted topic takes no such record.
    pub fn has_keyless_record(&self) -> bool {
        self.records.iter().any(|record| record.key.is_none())
    }

    /// The envelope of the result is `Debezium` or `Append`. A `declared` envelope replaces the detection.
    pub fn columns(
        &mut self,
        client: &mut Client,
        subject: &str,
        declared: Option<Envelope>,
    ) -> Result<Columns, Failure> {
        let latest = match self.schemas.latest(subject)? {
            Some((_, Err(why))) if declared.is_none() => {
                let message = format!("topic {:?}: {why}; declare a source with an envelope", self.topic.name);
                return Err(Failure::new("0A000", message));
            }
            Some((schema_id, Ok(found))) if has_columns(&found) => Some((Origin::Registry { schema_id }, found)),
            _ => None,
        };
        // Only records tell the message of a Protobuf file, and the key of a change event.
        let needs_records = |(_, Registered { schema, .. }): &(Origin, Registered)| {
            schema.format() == Format::Protobuf || WriterType::of(schema.row_type()).row().is_some()
        };
        if latest.as_ref().is_none_or(needs_records) {
            match self.sample(client) {
                // A user who may describe a topic, and not read it, still gets the registered columns.
                Err(failure) if failure.code == "42501" && latest.is_some() => {}
                sampled => sampled?,
            }
        }
        // Producers may name their subjects after the records' types, and not after the topic.
        let mut named = None;
        let mut message = None;
        if let Some((Some(id), payload)) = self.newest().map(|it| it.value.split()).find(|(id, _)| id.is_some())
            && let (number, Ok(found)) = self.schemas.fetch(id)?
            && has_columns(&found)
        {
            message = found.schema.message_name(payload).map(str::to_owned);
            named = Some((number.map_or(Origin::Sample, |schema_id| Origin::Registry { schema_id }), found));
        }
        let has_message =
            |(_, found): &(Origin, Registered)| found.schema.message_type(message.as_deref()) != Type::Json;
        let registered = latest.filter(has_message).or(named.filter(has_message));
        if matches!(declared, None | Some(Envelope::Debezium))
            && let Some(columns) = self.change_columns(registered.as_ref(), message.as_deref(), declared)?
        {
            return Ok(Columns { message, ..columns });
        }
        Ok(match registered {
            _ if declared == Some(Envelope::Debezium) => Columns::of(Origin::Declared, Type::Struct(Vec::new())),
            Some((origin, found)) => {
                let body = found.schema.message_type(message.as_deref());
                Columns { message, ..Columns::of(origin, body) }
            }
            None => sampled_columns(self.records.iter().map(|record| record.value.body())),
        })
    }

    /// The columns of the table whose changes the topic holds, if it holds Debezium's events.
    fn change_columns(
        &self,
        registered: Option<&(Origin, Registered)>,
        message: Option<&str>,
        declared: Option<Envelope>,
    ) -> Result<Option<Columns>, Failure> {
        let voters: Vec<&Sampled> = self.newest().take(VOTING_RECORDS).collect();
        let is_event = |record: &&Sampled| registered.is_some() || record.value.event().is_some();
        let events: Vec<&Sampled> = voters.iter().copied().filter(is_event).collect();
        let (origin, written) = match registered {
            Some((origin, found)) => (*origin, Some(WriterType::of_registered(found, message))),
            None if declared.is_none() && events.len() * 2 <= voters.len() => return Ok(None),
            None => {
                let wrapper = events.first().and_then(|record| Wrapper::of(record.value.body()));
                let schema = wrapper.and_then(|wrapper| serde_json::from_str(wrapper.schema.get()).ok());
                (Origin::Sample, schema.as_ref().map(WriterType::of_embedded))
            }
        };
        let row = written.as_ref().and_then(WriterType::row);
        let key = events.iter().find_map(|record| record.key.as_ref());
        if registered.is_some() && row.is_none() {
            return Ok(None);
        }
        if declared.is_none() && key.is_none() && !events.is_empty() {
            self.notice(
                "holds Debezium's change events without keys, so each event is a row; for the table's rows, \
                         declare a source with a PRIMARY KEY and envelope = 'debezium'",
            );
            return Ok(None);
        }
        let mut columns = row.map(|row| Columns::of(origin, row.kind())).unwrap_or_else(|| {
            let rows = self.records.iter().filter_map(|it| it.value.event().and_then(|it| it.after.or(it.before)));
            sampled_columns(rows.map(|row| row.get().as_bytes()))
        });
        if columns.fields.is_empty() {
            return Ok(None);
        }
        columns.envelope = Envelope::Debezium;
        let names = key.map(|key| self.key_names(key)).transpose()?.unwrap_or_default();
        if names.iter().all(|name| columns.fields.iter().any(|field| field.name == *name)) {
            columns.primary_key = names;
        }
        if declared.is_none() {
            self.notice(
                "holds Debezium's change events, and is read as the table that they describe; \
                         a source with envelope = 'append' shows the events",
            );
        }
        if row.is_none() || registered.is_some_and(|(_, found)| found.schema.format() != Format::Avro) {
            self.notice(
                "has no Connect schemas, so its times are numbers and its decimals may be base64; \
                         a source's declared types decode them, by guessing each unit and assuming each scale",
            );
        }
        Ok(Some(columns))
    }

    /// The fields of a key that is a struct.
    fn key_names(&self, key: &Framed) -> Result<Vec<String>, Failure> {
        let kind = match key.split() {
            (Some(id), payload) => match self.schemas.fetch(id)?.1 {
                Ok(Registered { schema, .. }) => schema.message_type(schema.message_name(payload)),
                Err(_) => Type::Json,
            },
            (None, _) => sampled_type([key.payload()].into_iter()),
        };
        let Type::Struct(fields) = kind else { return Ok(Vec::new()) };
        Ok(fields.into_iter().map(|field| field.name).collect())
    }

    fn notice(&self, predicate: &str) {
        self.notices.add(format!("topic {:?} {predicate}", self.topic.name));
    }

    /// The newest record comes first.
    fn newest(&self) -> impl Iterator<Item = &Sampled> {
        let (newest, oldest) = self.records.split_at(self.newest_count);
        let mut newest: Vec<&Sampled> = newest.iter().collect();
        newest.sort_by_key(|record| record.timestamp_ms);
        oldest.iter().chain(newest).rev()
    }

    fn sample(&mut self, client: &mut Client) -> Result<(), Failure> {
        let mut bounds = client.bounds(self.topic).map_err(failure_of)?;
        bounds.retain(|_, (start, end)| start < end);
        // Markers of transactions take offsets too, so a partition's share must not be tiny.
        let share = |records: i64| (records / bounds.len().max(1) as i64).max(8);
        let mut newest = Vec::new();
        let mut oldest = Vec::new();
        for (&partition, &(start, end)) in &bounds {
            let newest_start = start.max(end - share(NEWEST_RECORDS));
            let oldest_end = newest_start.min(start + share(OLDEST_RECORDS));
            newest.push(Range { partition, start: newest_start, end });
            if start < oldest_end {
                oldest.push(Range { partition, start, end: oldest_end });
            }
            self.is_partial |= oldest_end < newest_start;
        }
        self.read(client, &newest, NEWEST_RECORDS as usize * BYTES_PER_RECORD)?;
        self.newest_count = self.records.len();
        self.read(client, &oldest, OLDEST_RECORDS as usize * BYTES_PER_RECORD)
    }

    fn read(&mut self, client: &mut Client, ranges: &[Range], mut bytes_left: usize) -> Result<(), Failure> {
        read(client, self.topic, ranges, &mut |step| {
            let Some((_, _, record)) = step.record() else { return Ok(ControlFlow::Continue(())) };
            let inflated = model::content_encoding::inflate(record);
            let Some(value) = inflated.as_deref().or(record.value) else { return Ok(ControlFlow::Continue(())) };
            let framed =
                |bytes: &[u8], header| Framed(bytes.to_vec(), schema_header(record, header).map(<[u8]>::to_vec));
            let key = record.key.map(|key| framed(key, KEY_HEADER));
            self.records.push(Sampled { timestamp_ms: record.timestamp_ms, key, value: framed(value, VALUE_HEADER) });
            bytes_left = bytes_left.saturating_sub(size_of::<Sampled>() + record.fields.len().max(value.len()));
            self.is_partial |= bytes_left == 0;
            Ok(if bytes_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })
    }
}

/// A JSON Schema without properties says less than the records do. A Protobuf file may begin with an empty message.
fn has_columns(Registered { schema, .. }: &Registered) -> bool {
    schema.format() == Format::Protobuf || schema.row_type() != Type::Json
}

fn sampled_columns<'a>(bodies: impl Iterator<Item = &'a [u8]>) -> Columns {
    Columns::of(Origin::Sample, sampled_type(bodies))
}

fn sampled_type<'a>(bodies: impl Iterator<Item = &'a [u8]>) -> Type {
    let mut sample = Sample::default();
    bodies.for_each(|body| sample.add(body));
    sample.into_type()
}
