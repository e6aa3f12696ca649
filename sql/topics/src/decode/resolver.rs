// SPDX-License-Identifier: Apache-2.0
//! Finds the writer's schema of each key or value, and remembers how the columns resolve against that schema.
//!
//! Bounds: each cache is emptied when it is full, and then fills again from the records.

use super::debezium::Wrapper;
use super::rows::{Resolution, Rows, Version};
use super::writer::WriterType;
use crate::broker::Broker;
use crate::columns::{Columns, Envelope, Origin};
use crate::registry::Schemas;
use schemas::{Format, Payload, Schema, SchemaId};
use sql_api::query::Failure;
use std::sync::Arc;

const REGISTERED_MAX: usize = 256;
/// An embedded schema is at most as large as its record.
const EMBEDDED_MAX: usize = 8;

/// A key or a value without its framing.
#[derive(Clone, Copy)]
pub(super) enum Encoded<'a> {
    Json(&'a [u8]),
    Binary(&'a Schema, Payload<'a>),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Key,
    Value,
}

pub(super) struct Resolver {
    part: Part,
    is_event: bool,
    origin: Origin,
    message: Option<String>,
    schemas: Schemas,
    /// By schema and Protobuf message.
    registered: Vec<(SchemaId, Option<String>, Option<Arc<Resolution>>)>,
    /// By the schema's text.
    embedded: Vec<(String, Option<Arc<Resolution>>)>,
}

impl Resolver {
    pub fn new(broker: &Broker, columns: &Columns, part: Part) -> Resolver {
        Resolver {
            part,
            is_event: part == Part::Value && columns.envelope == Envelope::Debezium,
            origin: columns.origin,
            message: columns.message.clone(),
            schemas: Schemas::new(broker),
            registered: Vec::new(),
            embedded: Vec::new(),
        }
    }

    /// Lets `rows` follow a registered schema. The inner error says why that schema is unusable.
    pub fn registered<'a>(
        &'a mut self,
        rows: &mut Rows,
        id: SchemaId,
        payload: Payload<'a>,
    ) -> Result<Result<Encoded<'a>, String>, Failure> {
        let found = match self.schemas.by_id(id)? {
            Ok(found) => found,
            Err(why) => return Ok(Err(why.clone())),
        };
        if found.schema.format() == Format::Json {
            rows.follow(None);
            return Ok(Ok(Encoded::Json(payload.body())));
        }
        let message = found.schema.message_name(payload);
        if let Some((.., known)) = self.registered.iter().find(|it| it.0 == id && it.1.as_deref() == message) {
            rows.follow(known.clone());
        } else {
            let written = WriterType::of_registered(found, message);
            let name = found.schema.full_name().map(str::to_owned);
            let message = message.map(str::to_owned);
            let version = self.version(id, name.as_deref(), message.as_deref())?;
            let resolution = self.resolve(rows, &written, version);
            if self.registered.len() == REGISTERED_MAX {
                self.registered.clear();
            }
            self.registered.push((id, message, resolution));
        }
        Ok(self.schemas.by_id(id)?.as_ref().map(|found| Encoded::Binary(&found.schema, payload)).map_err(String::clone))
    }

    /// Lets `rows` follow the schema in Connect's wrapper, and returns the payload. `None` for JSON without a wrapper.
    pub fn embedded<'a>(&mut self, rows: &mut Rows, json: &'a [u8]) -> Option<&'a [u8]> {
        // The schema is most of each record, and comparing its bytes is far quicker than parsing them.
        let payload_after = |schema: &str| {
            let rest = json.strip_prefix(br#"{"schema":"#)?.strip_prefix(schema.as_bytes())?;
            rest.strip_prefix(br#","payload":"#)?.strip_suffix(b"}")
        };
        if let Some((payload, known)) = self.embedded.iter().find_map(|it| Some((payload_after(&it.0)?, &it.1))) {
            rows.follow(known.clone());
            return Some(payload);
        }
        rows.follow(None);
        let Wrapper { schema, payload } = Wrapper::of(json)?;
        if let Some((_, known)) = self.embedded.iter().find(|(text, _)| text == schema.get()) {
            rows.follow(known.clone());
        } else if let Ok(parsed @ serde_json::Value::Object(_)) = serde_json::from_str(schema.get()) {
            let resolution = self.resolve(rows, &WriterType::of_embedded(&parsed), Version::Known);
            if self.embedded.len() == EMBEDDED_MAX {
                self.embedded.clear();
            }
            self.embedded.push((schema.get().to_owned(), resolution));
        }
        Some(payload.get().as_bytes())
    }

    fn resolve(&self, rows: &mut Rows, written: &WriterType, version: Version<'_>) -> Option<Arc<Resolution>> {
        let version = if self.part == Part::Key { Version::Key } else { version };
        let written = if self.is_event { written.row() } else { Some(written) };
        let resolution = written.map(|written| Arc::new(rows.resolve(written, version)));
        rows.follow(resolution.clone());
        resolution
    }

    /// `name` is the full name of the writer's schema. The registry gives each new schema a higher id.
    fn version<'a>(
        &mut self,
        id: SchemaId,
        name: Option<&str>,
        message: Option<&'a str>,
    ) -> Result<Version<'a>, Failure> {
        let mut own_name = self.message.as_deref();
        let mut is_newer = false;
        if let Origin::Registry { schema_id } = self.origin {
            let own = self.schemas.by_id(SchemaId::Number(schema_id))?.as_ref().ok();
            own_name = own_name.or(own.and_then(|own| own.schema.full_name()));
            is_newer = matches!(id, SchemaId::Number(number) if number > schema_id);
        }
        Ok(match message {
            Some(message) if own_name.is_some_and(|own| own != message) => Version::OtherMessage(message),
            _ if is_newer && own_name == message.or(name) => Version::Newer,
            _ => Version::Known,
        })
    }
}
