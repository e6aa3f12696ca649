// SPDX-License-Identifier: Apache-2.0
//! Bounds a Protobuf file before a library works on that file.
//!
//! Owns: the refusal of what would make the parser or the linker recurse, copy or assert without a bound.
//! Must not know: what a name refers to.

use crate::bounds::{NAME_BYTES_MAX, check_name};
use crate::errors::{ParseError, Short};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use prost_reflect::{DynamicMessage, Value};
use std::collections::BTreeSet;

/// Both bounds count over a schema and its references. The parser keeps about 200 bytes for each token.
const TOKENS_MAX: usize = 300_000;
const DEFINITIONS_MAX: usize = 20_000;
/// The levels of brackets, and the parts of a dotted name. The linker recurses on both inside options.
const LEVELS_MAX: usize = 32;
/// The linker compares each field with each reserved range.
const RANGES_MAX: usize = 500;
/// The linker searches an enum's values for each field that states a default. Counts over the references too.
const ENUM_DEFAULTS_MAX: usize = 500;
/// The parser copies the options of an `extensions` statement for each of its ranges.
const EXTENSION_COMMAS_MAX: usize = 16;

/// The room that is left for a schema and its references.
pub(super) struct SchemaBudget {
    tokens: usize,
    definitions: usize,
    enum_defaults: usize,
}

fn too_complex<T>(reason: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError::TooComplex(reason.into()))
}

fn malformed<T>(reason: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError::Malformed(reason.into()))
}

impl SchemaBudget {
    pub(super) fn new() -> SchemaBudget {
        SchemaBudget { tokens: TOKENS_MAX, definitions: DEFINITIONS_MAX, enum_defaults: ENUM_DEFAULTS_MAX }
    }

    fn take_token(&mut self) -> Result<(), ParseError> {
        let Some(left) = self.tokens.checked_sub(1) else {
            return too_complex(format!("a schema and its references have at most {TOKENS_MAX} tokens"));
        };
        self.tokens = left;
        Ok(())
    }

    /// Checks a `.proto` text before the parser sees the text.
    pub(super) fn check_text(&mut self, text: &str) -> Result<(), ParseError> {
        let mut depth = 0_usize;
        let mut name_bytes = 0;
        let mut name_parts = 0;
        let mut previous = ";";
        let mut extension_commas = None;
        for token in tokens(text) {
            self.take_token()?;
            if token != "." && previous != "." && previous != "(" && token != ")" && token != "(" {
                (name_bytes, name_parts) = (0, 0);
            }
            match token {
                "{" | "<" | "[" => depth += 1,
                "}" | ">" | "]" => depth = depth.saturating_sub(1),
                "." => name_parts += 1,
                "extensions" if matches!(previous, ";" | "{" | "}") => extension_commas = Some(0_usize),
                "," => extension_commas = extension_commas.map(|count| count + 1),
                _ if token.starts_with(is_word) => name_bytes += token.len(),
                _ => {}
            }
            // The ranges end before any bracket. `depth` is no guide, because an option may hold unpaired brackets.
            if matches!(token, ";" | "[" | "{" | "}") {
                extension_commas = None;
            }
            if depth > LEVELS_MAX || name_parts > LEVELS_MAX || name_bytes > NAME_BYTES_MAX {
                return too_complex(format!(
                    "brackets or a name have over {LEVELS_MAX} levels, or a name has over {NAME_BYTES_MAX} bytes"
                ));
            }
            if extension_commas.is_some_and(|count| count > EXTENSION_COMMAS_MAX) {
                return too_complex("an \"extensions\" statement lists too many ranges");
            }
            previous = token;
        }
        Ok(())
    }

    /// Checks a decoded descriptor before the descriptor takes its larger, typed form.
    pub(super) fn check_descriptor(&mut self, part: &DynamicMessage) -> Result<(), ParseError> {
        for (field, value) in part.fields() {
            // Such an option holds text that `check_text` has not seen.
            if field.name() == "uninterpreted_option" {
                return malformed("the descriptor has uninterpreted options: send the .proto text instead");
            }
            for value in value.as_list().unwrap_or(std::slice::from_ref(value)) {
                self.take_token()?;
                // The decoder's limit of 100 levels bounds the recursion.
                if let Value::Message(inner) = value {
                    self.take_token()?;
                    self.check_descriptor(inner)?;
                }
            }
        }
        Ok(())
    }

    /// Checks a parsed or decoded file before the linker sees the file.
    pub(super) fn check_file(&mut self, file: &FileDescriptorProto) -> Result<(), ParseError> {
        // The linker accepts an absent syntax, but panics on an empty one.
        if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
            return malformed(format!("the syntax {} is not supported: use proto2 or proto3", Short(file.syntax())));
        }
        let mut scope = String::new();
        for part in file.package().split('.').filter(|_| !file.package().is_empty()) {
            scope = self.define(&scope, part)?;
        }
        if file.dependency.iter().collect::<BTreeSet<_>>().len() < file.dependency.len() {
            return malformed("a file is imported twice");
        }
        let is_import = |index: &i32| usize::try_from(*index).is_ok_and(|index| index < file.dependency.len());
        if !file.public_dependency.iter().chain(&file.weak_dependency).all(is_import) {
            return malformed("a public or weak import is none of the imports");
        }
        for service in &file.service {
            let scope = self.define(&scope, service.name())?;
            for method in &service.method {
                self.define(&scope, method.name())?;
                check_name(method.input_type()).and(check_name(method.output_type()))?;
            }
        }
        self.check_members(&scope, &file.message_type, &file.enum_type, &file.extension)
    }

    /// Gives the full name. The bound on that name bounds the recursion through nested messages.
    fn define(&mut self, scope: &str, name: &str) -> Result<String, ParseError> {
        if name.is_empty() || !name.chars().all(is_word) || name.starts_with(|letter: char| letter.is_ascii_digit()) {
            return malformed(format!("\"{}\" is no name", Short(name)));
        }
        let full = format!("{scope}.{name}");
        check_name(&full)?;
        match self.definitions.checked_sub(1) {
            _ if full.matches('.').count() > LEVELS_MAX => return too_complex(format!("{full} is nested too deeply")),
            Some(left) => self.definitions = left,
            None => return too_complex(format!("a schema and its references define at most {DEFINITIONS_MAX} names")),
        }
        Ok(full)
    }

    fn check_members(
        &mut self,
        scope: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
        extensions: &[FieldDescriptorProto],
    ) -> Result<(), ParseError> {
        for message in messages {
            let full = self.define(scope, message.name())?;
            self.check_message(&full, message).map_err(|error| error.within(message.name()))?;
        }
        for enumeration in enums {
            self.define(scope, enumeration.name())?;
            enumeration.value.iter().try_for_each(|value| self.define(scope, value.name()).map(drop))?;
            check_ranges(enumeration.reserved_range.iter().map(|one| (one.start().into(), i64::from(one.end()) + 1)))?;
            if enumeration.value.is_empty() {
                return malformed(format!("the enum {} has no value", enumeration.name()));
            }
        }
        extensions.iter().try_for_each(|extension| self.check_field(scope, extension, 0))
    }

    fn check_message(&mut self, full: &str, message: &DescriptorProto) -> Result<(), ParseError> {
        message.oneof_decl.iter().try_for_each(|oneof| self.define(full, oneof.name()).map(drop))?;
        message.field.iter().try_for_each(|field| self.check_field(full, field, message.oneof_decl.len()))?;
        let reserved = message.reserved_range.iter().map(|range| (range.start().into(), range.end().into()));
        check_ranges(reserved.chain(message.extension_range.iter().map(|one| (one.start().into(), one.end().into()))))?;
        if message.reserved_name.len() > RANGES_MAX {
            return too_complex(format!("a message reserves at most {RANGES_MAX} names"));
        }
        // Java's clients spell a map as a message with this option, which the parser leaves uninterpreted.
        let is_entry = message.options.as_ref().is_some_and(|options| {
            let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
            options.map_entry() || names.any(|part| part.name_part == "map_entry")
        });
        if is_entry && !is_map_entry(message) {
            return malformed(
                "a map's entry has only the fields key = 1, which is a number or a string, and value = 2",
            );
        }
        self.check_members(full, &message.nested_type, &message.enum_type, &message.extension)
    }

    fn check_field(&mut self, scope: &str, field: &FieldDescriptorProto, oneof_count: usize) -> Result<(), ParseError> {
        self.define(scope, field.name())?;
        check_name(field.type_name()).and(check_name(field.extendee()))?;
        if field.default_value.is_some() && field.type_name.is_some() {
            let Some(left) = self.enum_defaults.checked_sub(1) else {
                return too_complex(format!("at most {ENUM_DEFAULTS_MAX} fields of enums may state a default"));
            };
            self.enum_defaults = left;
        }
        if field.r#type() == Type::Bytes && !is_escaped_bytes(field.default_value()) {
            return malformed(format!("the default of the field {} has a bad escape", field.name()));
        }
        if field.oneof_index.is_some_and(|index| !usize::try_from(index).is_ok_and(|index| index < oneof_count)) {
            return malformed(format!("the field {} names no oneof of its message", field.name()));
        }
        Ok(())
    }
}

/// The linker panics on an octal escape above 255, and on a hexadecimal escape with other letters than ASCII.
fn is_escaped_bytes(default: &str) -> bool {
    let is_too_high = |escape: &str| matches!(escape.as_bytes(), [b'4'..=b'7', b'0'..=b'7', b'0'..=b'7', ..]);
    default.is_ascii() && !default.split(r"\\").any(|part| part.split('\\').skip(1).any(is_too_high))
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    let [key, value] = &message.field[..] else { return false };
    let is_plain = |field: &FieldDescriptorProto| field.label() == Label::Optional && field.r#type() != Type::Group;
    let is_key = !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes | Type::Message | Type::Enum);
    let has_members = !(message.nested_type.is_empty() && message.enum_type.is_empty() && message.extension.is_empty());
    (key.number(), value.number()) == (1, 2)
        && is_plain(key)
        && is_plain(value)
        && is_key
        && !has_members
        && key.type_name.is_none()
}

/// The ranges are half-open. The linker would report each field once for each of several overlapping ranges.
fn check_ranges(ranges: impl Iterator<Item = (i64, i64)>) -> Result<(), ParseError> {
    let mut ranges: Vec<_> = ranges.collect();
    ranges.sort_unstable();
    if ranges.len() > RANGES_MAX {
        return too_complex(format!("a message or an enum has at most {RANGES_MAX} ranges"));
    }
    if ranges.iter().any(|(start, end)| start >= end) || ranges.windows(2).any(|pair| pair[0].1 > pair[1].0) {
        return malformed("ranges of numbers are empty, or overlap");
    }
    Ok(())
}

fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// The words, strings and signs of a text, without its comments.
fn tokens(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            rest = rest.trim_start();
            let first = rest.chars().next()?;
            let (end, is_comment) = if first == '#' || rest.starts_with("//") {
                (rest.find('\n'), true)
            } else if let Some(comment) = rest.strip_prefix("/*") {
                (comment.find("*/").map(|at| at + 4), true)
            } else if first == '"' || first == '\'' {
                let mut is_escaped = true;
                let closes = |letter: char| {
                    let closes = !is_escaped && letter == first;
                    is_escaped = !is_escaped && letter == '\\';
                    closes
                };
                (rest.find(closes).map(|at| at + 1), false)
            } else if is_word(first) {
                (rest.find(|letter| !is_word(letter)), false)
            } else {
                (Some(first.len_utf8()), false)
            };
            let token;
            (token, rest) = rest.split_at(end.unwrap_or(rest.len()));
            if !is_comment {
                return Some(token);
            }
        }
    })
}
