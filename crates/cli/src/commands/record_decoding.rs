// SPDX-License-Identifier: Apache-2.0
//! Turns the keys and values that `polylog consume --decode` reads into JSON, by the schemas that they name.
//!
//! Owns: the compiled schemas of one run. Must not know: how a record is printed.

use crate::outcome::CommandError;
use crate::remote::api::Api;
use crate::terminal::output::plain;
use model::batch::Record;
use ops::admin::schemas::shapes::SchemaAnswer;
use ops::admin::schemas::{json_of, json_text, named_schema, write_guid};
use schemas::{Format, KEY_HEADER, Schema, SchemaId, Source, VALUE_HEADER};
use std::collections::BTreeMap;

/// The decoder forgets all schemas when one of these bounds is reached.
const SCHEMAS_MAX: usize = 10_000;
const SCHEMAS_BYTES_MAX: usize = 256 * 1024 * 1024;

pub struct RecordDecoder {
    api: Api,
    /// `None` stands for an id that the registry lacks. Binary data may begin like an id by chance.
    known: BTreeMap<SchemaId, Option<Schema>>,
    known_bytes: usize,
}

impl RecordDecoder {
    pub fn new(api: Api) -> RecordDecoder {
        RecordDecoder { api, known: BTreeMap::new(), known_bytes: 0 }
    }

    /// Returns the key and the value as JSON. `None` leaves the bytes as they are.
    ///
    /// # Errors
    /// The registry is unreachable, or refuses the user.
    pub fn decode(&mut self, record: &Record<'_>, offset: i64) -> Result<[Option<String>; 2], CommandError> {
        let inflated = model::content_encoding::inflate(record);
        let value = self.one(record, inflated.as_deref().or(record.value), VALUE_HEADER, offset)?;
        let value = value.or_else(|| json_text(&inflated?).ok());
        Ok([self.one(record, record.key, KEY_HEADER, offset)?, value])
    }

    fn one(
        &mut self,
        record: &Record<'_>,
        bytes: Option<&[u8]>,
        header: &str,
        offset: i64,
    ) -> Result<Option<String>, CommandError> {
        let Some((id, payload)) = bytes.and_then(|bytes| named_schema(record, bytes, header)) else { return Ok(None) };
        if !self.known.contains_key(&id) {
            if self.known.len() >= SCHEMAS_MAX || self.known_bytes >= SCHEMAS_BYTES_MAX {
                (self.known, self.known_bytes) = (BTreeMap::new(), 0);
            }
            let schema = self.fetch(id)?;
            self.known_bytes += schema.as_ref().map_or(0, Schema::memory_bytes);
            self.known.insert(id, schema);
        }
        let Some(schema) = &self.known[&id] else { return Ok(None) };
        let warn =
            |why: &String| tell!("polylog: the record at offset {offset} does not fit its schema: {}", plain(why));
        Ok(json_of(schema, payload).inspect_err(warn).ok())
    }

    fn fetch(&self, id: SchemaId) -> Result<Option<Schema>, CommandError> {
        let key = match id {
            SchemaId::Number(number) => number.to_string(),
            SchemaId::Guid(guid) => write_guid(guid),
        };
        let Some(found) = self.api.find_in_registry::<SchemaAnswer>(&format!("polylog/schemas/{key}"))? else {
            return Ok(None);
        };
        let sources: Vec<_> = found.sources.iter().map(|it| Source { name: &it.name, text: &it.schema }).collect();
        let failed = |why: String| CommandError::failed(format!("cannot use the schema {key}: {why}"));
        let format =
            Format::from_name(&found.format).ok_or_else(|| failed(format!("unknown format {}", found.format)))?;
        Schema::parse(format, &found.schema, &sources).map(Some).map_err(|error| failed(error.to_string()))
    }
}
