// SPDX-License-Identifier: Apache-2.0
//! Turns the value and the key of one record into one row of fields, and finds the record's effect on a table.
//!
//! Owns: the choice of each record's format, and the meaning of each envelope. Must not know: the system columns.
//! Invariant: an undecodable value with a usable key replaces its row with NULLs, so no superseded value survives.

use super::debezium::{Event, Image, ImageFilter, Operation};
use super::resolver::{Encoded, Part, Resolver};
use super::rows::Rows;
use super::{Change, json, schema_header};
use crate::broker::Broker;
use crate::columns::{Columns, Envelope, Origin};
use model::batch::Record;
use schemas::{KEY_HEADER, SchemaId, VALUE_HEADER};
use sql_api::query::Failure;

pub(super) const NO_KEY: &str = "the record has no key, so it changes no row of the table";
const NO_EVENT: &str = "the body is no change event of Debezium";
const NO_ROW: &str = "the change event has no row in its field after";
const TRUNCATED: &str = "the database has truncated the table, but the earlier rows are still here; \
                         delete the topic's records up to this one, and replay the jobs that read them";
const KEY_CHANGED: &str = "the update changes the primary key, and the record has no key; set message.key.columns";

/// The outer error means that the registry does not answer, and the inner error that the record is at fault.
type Outcome<T> = Result<Result<T, String>, Failure>;

pub(super) struct Body {
    pub rows: Rows,
    envelope: Envelope,
    values: Resolver,
    keys: Resolver,
    /// The schema of bodies that name none.
    assumed: Option<SchemaId>,
}

impl Body {
    pub fn new(broker: &Broker, columns: &Columns, wanted: &[bool]) -> Body {
        Body {
            rows: Rows::new(columns, wanted),
            envelope: columns.envelope,
            values: Resolver::new(broker, columns, Part::Value),
            keys: Resolver::new(broker, columns, Part::Key),
            assumed: match columns.origin {
                Origin::Registry { schema_id } => Some(SchemaId::Number(schema_id)),
                Origin::Declared | Origin::Sample => None,
            },
        }
    }

    /// Adds one row, or none if the registry does not answer or the record is a `TRUNCATE`.
    #[inline]
    pub fn push(&mut self, record: &Record<'_>) -> Result<Change, Failure> {
        if record.value.is_none() {
            self.rows.push_nulls(None);
            return self.complete_key(record, Change::Delete);
        }
        if self.envelope == Envelope::Debezium {
            return self.push_event(record);
        }
        if let Err(why) = self.read(record, |rows, value| rows.push(|rows| visit(rows, value)))? {
            self.rows.push_nulls(Some(why));
        }
        self.complete_key(record, Change::Upsert)
    }

    fn push_event(&mut self, record: &Record<'_>) -> Result<Change, Failure> {
        match self.push_image(record, Image::After)? {
            Ok(Operation::Truncate) => {
                self.rows.pop();
                return Err(Failure::new("22000", TRUNCATED));
            }
            Ok(Operation::Delete) => {
                self.rows.pop();
                self.rows.push_nulls(None);
                return self.complete_key(record, Change::Delete);
            }
            Ok(_) if self.rows.is_last_null() => self.rows.set_error(Some(NO_ROW.to_owned())),
            // With a key in its records, Debezium sends a change of that key as a delete and a create.
            Ok(Operation::Update) if record.key.is_none() && self.has_key_changed(record)? => {
                return Ok(self.unusable(KEY_CHANGED.to_owned()));
            }
            Ok(Operation::Create | Operation::Update) => {}
            Err(why) => self.rows.push_nulls(Some(why)),
        }
        self.complete_key(record, Change::Upsert)
    }

    fn push_image(&mut self, record: &Record<'_>, image: Image) -> Outcome<Operation> {
        self.read(record, |rows, value| rows.push(|rows| visit_image(rows, value, image)))
    }

    fn has_key_changed(&mut self, record: &Record<'_>) -> Result<bool, Failure> {
        let error = self.rows.error().map(str::to_owned);
        let mut has_changed = false;
        if self.push_image(record, Image::Before).inspect_err(|_| self.rows.pop())?.is_ok() {
            has_changed = self.rows.has_key_changed();
            self.rows.pop();
        }
        self.rows.set_error(error);
        Ok(has_changed)
    }

    /// Passes the record's value to `take`, with the rows prepared for that value's schema.
    #[inline]
    fn read<T>(
        &mut self,
        record: &Record<'_>,
        take: impl Fn(&mut Rows, Encoded<'_>) -> Result<T, String>,
    ) -> Outcome<T> {
        let value = record.value.unwrap_or_default();
        let (named, payload) = schemas::identify(value, schema_header(record, VALUE_HEADER));
        if named.is_none() && (self.assumed.is_none() || value.starts_with(b"{")) {
            self.rows.follow(None);
            let json = match self.envelope {
                Envelope::Debezium => self.values.embedded(&mut self.rows, value).unwrap_or(value),
                Envelope::Append | Envelope::Upsert => value,
            };
            let taken = take(&mut self.rows, Encoded::Json(json));
            // One Avro body in 256 begins like a JSON object.
            if taken.is_ok() || self.assumed.is_none() {
                return Ok(taken);
            }
        }
        let id = named.or(self.assumed).expect("a body without any schema was read as JSON");
        Ok(self.values.registered(&mut self.rows, id, payload)?.and_then(|value| take(&mut self.rows, value)))
    }

    #[inline]
    fn complete_key(&mut self, record: &Record<'_>, change: Change) -> Result<Change, Failure> {
        let is_complete = if self.rows.has_primary_key() { !self.rows.lacks_key() } else { record.key.is_some() };
        if self.envelope == Envelope::Append || is_complete {
            return Ok(change);
        }
        let filled = match record.key {
            Some(key) => self.read_key(key, schema_header(record, KEY_HEADER)),
            None if change == Change::Delete && record.value.is_some() && self.rows.has_primary_key() => {
                let walk = |rows: &mut Rows, value: Encoded<'_>| visit_image(rows, value, Image::Before).map(drop);
                self.read(record, |rows, value| rows.fill_key(|rows| walk(rows, value)))
            }
            None => Ok(Ok(())),
        };
        Ok(match filled.inspect_err(|_| self.rows.pop())? {
            _ if record.key.is_none() && (self.rows.lacks_key() || !self.rows.has_primary_key()) => {
                self.unusable(self.rows.error().map_or(NO_KEY.to_owned(), |why| format!("{NO_KEY}; {why}")))
            }
            Ok(()) => change,
            Err(why) => self.unusable(format!("the record's key does not give the primary key: {why}")),
        })
    }

    fn read_key(&mut self, key: &[u8], header: Option<&[u8]>) -> Outcome<()> {
        let encoded = match schemas::identify(key, header) {
            (Some(id), payload) => self.keys.registered(&mut self.rows, id, payload)?,
            (None, _) => match self.keys.embedded(&mut self.rows, key) {
                Some(payload) => Ok(Encoded::Json(payload)),
                None => return Ok(self.rows.fill_key(|rows| rows.visit_key(key))),
            },
        };
        Ok(encoded.and_then(|key| self.rows.fill_key(|rows| visit(rows, key))))
    }

    fn unusable(&mut self, reason: String) -> Change {
        self.rows.set_error(Some(reason));
        Change::Unusable
    }
}

#[inline]
fn visit(rows: &mut Rows, value: Encoded<'_>) -> Result<(), String> {
    match value {
        Encoded::Json(body) => json::visit(rows, body),
        Encoded::Binary(schema, payload) => schema.visit(payload, rows).map_err(|why| why.to_string()),
    }
}

fn visit_image(rows: &mut Rows, event: Encoded<'_>, image: Image) -> Result<Operation, String> {
    let operation = match event {
        Encoded::Json(body) => {
            let event: Event<'_> = serde_json::from_slice(body).map_err(|why| format!("{NO_EVENT}: {why}"))?;
            let row = if image == Image::After { event.after } else { event.before };
            json::visit(rows, row.map_or("null", |row| row.get()).as_bytes())?;
            Operation::named(event.op)
        }
        Encoded::Binary(schema, payload) => {
            let mut filter = ImageFilter::new(rows, image);
            schema.visit(payload, &mut filter).map_err(|why| why.to_string())?;
            filter.finish()
        }
    };
    operation.ok_or_else(|| format!("{NO_EVENT}: its field op is none of c, r, u, d and t"))
}
