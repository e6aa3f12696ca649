// SPDX-License-Identifier: Apache-2.0
//! A message's key or body as JSON, by the schema that the message names in a prefix or in a header. A body with a
//! `content-encoding` is inflated first.
//!
//! Owns: the schemas of one operation, and their bounds. Must not know: where the message lies.
//! Invariant: decoding never fails an operation. Without a readable schema, the caller shows the plain bytes.

use super::SchemaRegistry;
use crate::admin::Scope;
use crate::admin::messages::Payload;
use contract::service::SchemaDecoding;
use model::batch::Record;
use model::content_encoding;
use schemars::JsonSchema;
use schemas::{KEY_HEADER, SchemaId, VALUE_HEADER};
use serde::{Deserialize, Serialize};
use service_schemas::requests::SchemaKey;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One operation asks for at most this many schemas, and holds at most this memory. Further messages stay undecoded.
const SCHEMAS_MAX: usize = 256;
const SCHEMAS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// One answer takes this much JSON. Further messages stay undecoded.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// One operation spends this time on the JSON of its answer.
const ANSWER_US_MAX: u64 = 2_000_000;
/// A decoded key is cut at this size.
const KEY_BYTES_MAX: usize = 4 * 1024;

/// Bytes as their schema reads them, or compressed text after inflation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Decoded {
    /// The id of the schema; null for compressed text without one.
    pub schema_id: Option<u32>,
    /// `AVRO`, `PROTOBUF`, `JSON` or `TEXT`.
    pub format: String,
    /// The value as JSON text, cut like the bytes; null if the bytes do not fit the schema.
    pub json: Option<String>,
    /// The inflated text of a compressed body that is not JSON, cut like the bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The text is only the start of the value.
    pub truncated: bool,
    /// The reason why the bytes do not fit the schema.
    pub error: Option<String>,
}

impl Decoded {
    /// The decoded value, as JSON or as text.
    pub fn value(&self) -> Option<&str> {
        self.json.as_deref().or(self.text.as_deref())
    }
}

pub struct Decoder {
    registry: SchemaRegistry,
    /// `None` stands for a schema that is missing, forbidden or unavailable.
    known: BTreeMap<SchemaId, Option<(u32, Arc<schemas::Schema>)>>,
    schemas_bytes: usize,
    answer_bytes: usize,
    spent_us: u64,
}

/// The JSON text of a payload. A JSON body keeps its order and its digits.
///
/// # Errors
/// The reason why the payload does not fit the schema.
pub fn json_of(schema: &schemas::Schema, payload: schemas::Payload<'_>) -> Result<String, String> {
    if schema.format() != schemas::Format::Json {
        return schema.to_json(payload).map(|value| value.to_string()).map_err(|invalid| invalid.to_string());
    }
    json_text(payload.body())
}

/// # Errors
/// The reason why the bytes are not JSON.
pub fn json_text(bytes: &[u8]) -> Result<String, String> {
    let text = str::from_utf8(bytes).map_err(|error| error.to_string())?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// The schema that `bytes`, the key or the body of `record`, name in their prefix or in the record's `header`.
pub fn named_schema<'a>(
    record: &Record<'a>,
    bytes: &'a [u8],
    header: &str,
) -> Option<(SchemaId, schemas::Payload<'a>)> {
    let header = record.headers().filter(|(name, _)| *name == header.as_bytes()).last().and_then(|(_, value)| value);
    let (id, payload) = schemas::identify(bytes, header);
    Some((id?, payload))
}

/// A payload for patterns and transforms. `None` stands for a schema that does not exist.
pub fn decode_with(schema: Option<&schemas::Schema>, payload: schemas::Payload<'_>) -> SchemaDecoding {
    schema.and_then(|schema| json_of(schema, payload).ok()).map_or(SchemaDecoding::Unfit, SchemaDecoding::Json)
}

pub fn key_of(id: SchemaId) -> SchemaKey {
    match id {
        SchemaId::Number(number) => SchemaKey::Id(number),
        SchemaId::Guid(guid) => SchemaKey::Guid(guid),
    }
}

impl Decoder {
    pub(in crate::admin) fn new(scope: &Scope) -> Decoder {
        let registry = SchemaRegistry { scope: scope.clone() };
        Decoder { registry, known: BTreeMap::new(), schemas_bytes: 0, answer_bytes: 0, spent_us: 0 }
    }

    /// True if the record's body is compressed, or seems to name a schema.
    pub(in crate::admin) fn can_decode(record: &Record<'_>) -> bool {
        record.value.is_some_and(|value| named_schema(record, value, VALUE_HEADER).is_some())
            || content_encoding::of(record).is_some()
    }

    /// The body for the test of a trigger. The error is the schema that [`Decoder::schema`] must fetch first.
    pub(in crate::admin) fn known_body(&self, record: &Record<'_>) -> Result<SchemaDecoding, SchemaId> {
        let inflated = content_encoding::inflate(record);
        let value = inflated.as_deref().or(record.value);
        let Some((id, payload)) = value.and_then(|value| named_schema(record, value, VALUE_HEADER)) else {
            return Ok(SchemaDecoding::Unnamed);
        };
        Ok(decode_with(self.known.get(&id).ok_or(id)?.as_ref().map(|(_, schema)| &**schema), payload))
    }

    /// The whole decoded body, for a search.
    pub(in crate::admin) async fn body(&mut self, record: &Record<'_>) -> Option<Vec<u8>> {
        let inflated = content_encoding::inflate(record);
        let Some((id, payload)) = named_schema(record, inflated.as_deref().or(record.value)?, VALUE_HEADER) else {
            return inflated;
        };
        json_of(&self.schema(id).await?.1, payload).ok().map(String::into_bytes)
    }

    /// Adds the decoded forms to the shown key and body of `record`. The body's JSON is cut at `bytes_max`.
    pub(in crate::admin) async fn add(
        &mut self,
        record: &Record<'_>,
        [key, value]: [Option<&mut Payload>; 2],
        bytes_max: usize,
    ) {
        if let Some((shown, bytes)) = key.zip(record.key) {
            shown.decoded = self.decode(record, bytes, KEY_HEADER, KEY_BYTES_MAX).await;
        }
        if let Some((shown, bytes)) = value.zip(record.value) {
            shown.decoded = self.decode(record, bytes, VALUE_HEADER, bytes_max).await;
        }
    }

    async fn decode(&mut self, record: &Record<'_>, bytes: &[u8], header: &str, bytes_max: usize) -> Option<Decoded> {
        if self.answer_bytes >= ANSWER_BYTES_MAX || self.spent_us >= ANSWER_US_MAX {
            return None;
        }
        let began_us = self.registry.scope.host.now().mono_us;
        let inflated = (header == VALUE_HEADER).then(|| content_encoding::inflate(record)).flatten();
        let found = match named_schema(record, inflated.as_deref().unwrap_or(bytes), header) {
            Some((id, payload)) => {
                self.schema(id).await.map(|(id, it)| (Some(id), Some(it.format()), json_of(&it, payload)))
            }
            None => inflated
                .and_then(|it| String::from_utf8(it).ok())
                .map(|text| (None, json_text(text.as_bytes()).is_ok().then_some(schemas::Format::Json), Ok(text))),
        };
        let decoded = found.map(|(schema_id, format, value)| {
            let (value, error) = value.map_or_else(|why| (None, Some(why)), |value| (Some(value), None));
            let bytes_max = bytes_max.min(ANSWER_BYTES_MAX);
            let truncated = value.as_ref().is_some_and(|value| value.len() > bytes_max);
            let value = value.map(|value| value[..value.floor_char_boundary(bytes_max)].to_owned());
            let (format, json, text) = match format {
                Some(format) => (format.name(), value, None),
                None => ("TEXT", None, value),
            };
            Decoded { schema_id, format: format.to_owned(), json, text, truncated, error }
        });
        self.answer_bytes += decoded.as_ref().and_then(Decoded::value).map_or(0, str::len);
        self.spent_us += self.registry.scope.host.now().mono_us - began_us;
        decoded
    }

    pub(in crate::admin) async fn schema(&mut self, id: SchemaId) -> Option<(u32, Arc<schemas::Schema>)> {
        if !self.known.contains_key(&id) && self.known.len() < SCHEMAS_MAX && self.schemas_bytes < SCHEMAS_BYTES_MAX {
            let found = self.registry.compiled(key_of(id)).await;
            let found = found.ok().map(|(stored, compiled)| (stored.id, compiled));
            self.schemas_bytes += found.as_ref().map_or(0, |(_, compiled)| compiled.memory_bytes());
            self.known.insert(id, found);
        }
        self.known.get(&id)?.clone()
    }
}
