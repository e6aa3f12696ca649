// SPDX-License-Identifier: Apache-2.0
//! Links a Protobuf file with its imports.
//!
//! Owns: the choice between text and descriptor, and the search for an import.
//! Must not know: files on a disk. An import's path is only a name.

use super::known;
use super::shape::SchemaBudget;
use crate::Source;
use crate::errors::{ParseError, Short};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, ReflectMessage, Value};

/// The name that Confluent's registry gives to a schema's own file.
const OWN_NAME: &str = "default";
/// A longer chain of imports is refused, and so is a circle.
const IMPORT_DEPTH_MAX: usize = 32;

pub(super) fn load(text: &str, references: &[Source]) -> Result<FileDescriptor, ParseError> {
    let mut loader =
        Loader { references, pool: DescriptorPool::new(), capacity: SchemaBudget::new(), importers: Vec::new() };
    let file = loader.read(OWN_NAME, text)?;
    loader.link(file)?;
    loader.pool.get_file_by_name(OWN_NAME).ok_or_else(|| malformed("the schema defines no file"))
}

/// A library's message can quote a whole token.
fn malformed(error: impl ToString) -> ParseError {
    let mut reason = error.to_string();
    reason.truncate(reason.floor_char_boundary(400));
    ParseError::Malformed(reason)
}

struct Loader<'a> {
    references: &'a [Source<'a>],
    pool: DescriptorPool,
    capacity: SchemaBudget,
    importers: Vec<String>,
}

struct File {
    proto: FileDescriptorProto,
    /// A descriptor's bytes. Only they hold its custom options.
    encoded: Option<Vec<u8>>,
}

impl Loader<'_> {
    fn read(&mut self, name: &str, text: &str) -> Result<Box<File>, ParseError> {
        // Every statement of a `.proto` text has a sign that base64 lacks.
        let file = match BASE64_STANDARD.decode(text.trim()) {
            Ok(bytes) if bytes.is_empty() => return Err(malformed("the schema is empty")),
            Ok(bytes) => self.decode(name, &bytes)?,
            Err(_) => {
                self.capacity.check_text(text)?;
                // The debug form adds the line and the column.
                let parsed = protox::file::File::from_source(name, text)
                    .map_err(|error| malformed(format!("{error:?}").replacen(&format!("{name}:"), "line ", 1)))?;
                // The linker would search all source locations for each option and each error.
                File { proto: FileDescriptorProto { source_code_info: None, ..parsed.into() }, encoded: None }
            }
        };
        self.capacity.check_file(&file.proto)?;
        Ok(Box::new(file))
    }

    fn decode(&mut self, name: &str, bytes: &[u8]) -> Result<File, ParseError> {
        let no_descriptor = |error| malformed(format!("the schema is neither a .proto text nor a descriptor: {error}"));
        let mut file =
            DynamicMessage::decode(FileDescriptorProto::default().descriptor(), bytes).map_err(no_descriptor)?;
        file.clear_field_by_name("source_code_info");
        file.set_field_by_name("name", Value::String(name.to_owned()));
        self.capacity.check_descriptor(&file)?;
        let encoded = file.encode_to_vec();
        Ok(File { proto: FileDescriptorProto::decode(&encoded[..]).map_err(no_descriptor)?, encoded: Some(encoded) })
    }

    fn link(&mut self, file: Box<File>) -> Result<(), ParseError> {
        self.importers.push(file.proto.name().to_owned());
        for name in &file.proto.dependency {
            self.import(name)?;
        }
        self.importers.pop();
        match &file.encoded {
            Some(encoded) => self.pool.decode_file_descriptor_proto(&encoded[..]),
            None => self.pool.add_file_descriptor_proto(file.proto),
        }
        .map_err(malformed)
    }

    fn import(&mut self, name: &str) -> Result<(), ParseError> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }
        if self.importers.iter().any(|importer| importer == name) {
            return Err(malformed(format!("{} imports itself", Short(name))));
        }
        if self.importers.len() > IMPORT_DEPTH_MAX {
            return Err(ParseError::TooComplex(format!("a chain of imports has at most {IMPORT_DEPTH_MAX} files")));
        }
        let built = |proto| Ok(Box::new(File { proto, encoded: None }));
        // The linker interprets options through `descriptor.proto`, so no reference may replace a well-known file.
        let file = match (known::well_known(name), self.references.iter().find(|source| source.name == name)) {
            (Some(proto), _) => built(proto),
            (None, Some(source)) => self.read(name, source.text),
            (None, None) => match known::common(name) {
                Some(proto) => built(proto),
                None => {
                    return Err(ParseError::Unresolved(format!("no reference supplies the import {}", Short(name))));
                }
            },
        };
        file.and_then(|file| self.link(file)).map_err(|error| error.within(name))
    }
}
