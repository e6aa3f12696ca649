// SPDX-License-Identifier: Apache-2.0
//! Fetches schemas with their references from the broker's registry, and keeps the compiled schemas.
//!
//! Bounds: the cache is emptied at [`CACHE_BYTES_MAX`]; a schema with over [`REFERENCES_MAX`] references is unusable.

use crate::broker::{Broker, escape};
use schemas::{Format, Schema, SchemaId, Source};
use serde::Deserialize;
use sql_api::query::Failure;
use std::collections::BTreeMap;

const CACHE_BYTES_MAX: usize = 64 << 20;
const REFERENCES_MAX: usize = 256;
/// The memory of a cache entry beside its schema.
const ENTRY_BYTES: usize = 256;

/// A schema, or the reason that its records cannot be decoded.
pub(crate) type Found = Result<Registered, String>;

pub(crate) struct Registered {
    pub schema: Schema,
    /// The texts of the schemas that this schema refers to.
    pub references: Vec<String>,
}

impl Registered {
    fn memory_bytes(&self) -> usize {
        self.schema.memory_bytes() + self.references.iter().map(String::len).sum::<usize>()
    }
}

pub(crate) struct Schemas {
    broker: Broker,
    found: BTreeMap<(u32, [u8; 16]), Found>,
    bytes: usize,
}

/// A schema as Confluent's API gives it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    schema: String,
    id: Option<u32>,
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<Reference>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i64,
}

impl Schemas {
    pub fn new(broker: &Broker) -> Schemas {
        Schemas { broker: broker.clone(), found: BTreeMap::new(), bytes: 0 }
    }

    /// # Errors
    /// The registry does not answer.
    pub fn by_id(&mut self, id: SchemaId) -> Result<&Found, Failure> {
        let key = match id {
            SchemaId::Number(number) => (number, [0; 16]),
            SchemaId::Guid(guid) => (0, guid),
        };
        if !self.found.contains_key(&key) {
            let found = self.fetch(id)?.1;
            if self.bytes > CACHE_BYTES_MAX {
                (self.found, self.bytes) = (BTreeMap::new(), 0);
            }
            self.bytes += ENTRY_BYTES + found.as_ref().map_or(0, Registered::memory_bytes);
            self.found.insert(key, found);
        }
        Ok(&self.found[&key])
    }

    /// Also gives the schema's number, if the registry tells it.
    pub fn fetch(&self, id: SchemaId) -> Result<(Option<u32>, Found), Failure> {
        let (number, kind, name) = match id {
            SchemaId::Number(number) => (Some(number), "ids", number.to_string()),
            SchemaId::Guid(guid) => {
                let hex = format!("{:032x}", u128::from_be_bytes(guid));
                (None, "guids", [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
            }
        };
        match self.broker.find::<Stored>(&format!("/registry/schemas/{kind}/{name}"))? {
            None => Ok((number, Err(format!("the registry has no schema {name}")))),
            Some(stored) => Ok((number.or(stored.id), self.compile(&stored)?)),
        }
    }

    /// The id and the schema of a subject's latest version.
    pub fn latest(&self, subject: &str) -> Result<Option<(u32, Found)>, Failure> {
        let stored = self.broker.find::<Stored>(&format!("/registry/subjects/{}/versions/latest", escape(subject)))?;
        let Some(stored @ Stored { id: Some(id), .. }) = stored else { return Ok(None) };
        Ok(Some((id, self.compile(&stored)?)))
    }

    fn compile(&self, stored: &Stored) -> Result<Found, Failure> {
        let format = match stored.schema_type.as_deref() {
            None | Some("AVRO") => Format::Avro,
            Some("PROTOBUF") => Format::Protobuf,
            Some("JSON") => Format::Json,
            Some(other) => return Ok(Err(format!("the schema has the unknown type {other:?}"))),
        };
        let mut texts = Vec::new();
        let mut fetches_left = REFERENCES_MAX;
        if let Err(why) = self.gather(&stored.references, &mut texts, &mut fetches_left)? {
            return Ok(Err(why));
        }
        let sources: Vec<_> = texts.iter().map(|(name, text)| Source { name, text }).collect();
        Ok(match Schema::parse(format, &stored.schema, &sources) {
            Ok(schema) => Ok(Registered { schema, references: texts.into_iter().map(|(_, text)| text).collect() }),
            Err(why) => Err(format!("the schema is unusable: {why}")),
        })
    }

    /// Collects names and texts, with each schema after its own references. `fetches_left` bounds the recursion.
    fn gather(
        &self,
        references: &[Reference],
        texts: &mut Vec<(String, String)>,
        fetches_left: &mut usize,
    ) -> Result<Result<(), String>, Failure> {
        for Reference { name, subject, version } in references {
            if texts.iter().any(|(known, _)| known == name) {
                continue;
            }
            let Some(left) = fetches_left.checked_sub(1) else {
                return Ok(Err(format!("the schema has more than {REFERENCES_MAX} references")));
            };
            *fetches_left = left;
            let path = format!("/registry/subjects/{}/versions/{version}?deleted=true", escape(subject));
            let Some(stored) = self.broker.find::<Stored>(&path)? else {
                return Ok(Err(format!(
                    "the schema refers to version {version} of {subject:?}, which is missing or hidden"
                )));
            };
            if let Err(why) = self.gather(&stored.references, texts, fetches_left)? {
                return Ok(Err(why));
            }
            texts.push((name.clone(), stored.schema));
        }
        Ok(Ok(()))
    }
}
