// SPDX-License-Identifier: Apache-2.0
//! Whether one Protobuf schema reads the data of another: Confluent's rules, and that no field is lost.
//!
//! Owns: the rules, and Confluent's codes for their breaches.
//! Must not know: compatibility levels.
//!
//! Messages correspond by name, and fields by number. Enums, services and options never break compatibility.

use super::Protobuf;
use super::print::type_name;
use crate::findings::Findings;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use std::collections::{BTreeSet, VecDeque};

pub(crate) fn compare(reader: &Protobuf, writer: &Protobuf, findings: &mut Findings) {
    let reader = &reader.file;
    let writer = &writer.file;
    if reader.package_name() != writer.package_name() {
        let reader = reader.package_name();
        let writer = writer.package_name();
        findings.report(
            "PACKAGE_CHANGED",
            format_args!("the reader has the package \"{reader}\", the writer \"{writer}\""),
        );
    }
    // A queue takes the place of recursion, because messages can refer to each other in long chains.
    let mut queue = Queue::default();
    for written in writer.parent_pool().all_messages().filter(|one| one.parent_file() == *writer && !one.is_map_entry())
    {
        let name = [reader.package_name(), local_name(&written)].join(".");
        match reader.parent_pool().get_message_by_name(&name) {
            Some(reading) => queue.add(reading, written),
            None => findings.at(local_name(&written), |inner| {
                inner.report("MESSAGE_REMOVED", "the reader lacks this message of the writer");
            }),
        }
    }
    while let Some((reading, written)) = queue.waiting.pop_front() {
        if findings.proceed(32 * (1 + reading.fields().len() + written.fields().len())) {
            findings.at(local_name(&written), |inner| message(&reading, &written, &mut queue, inner));
        }
    }
}

/// The pairs of messages to compare, each once.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: BTreeSet<[String; 2]>,
}

impl Queue {
    fn add(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self.seen.insert([reader.full_name().to_owned(), writer.full_name().to_owned()]) {
            self.waiting.push_back((reader, writer));
        }
    }
}

/// The name without the package.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// The oneof that the schema's author wrote. `optional` in proto3 makes another one.
fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional())
}

fn message(reader: &MessageDescriptor, writer: &MessageDescriptor, queue: &mut Queue, findings: &mut Findings) {
    // A oneof of the writer lives on under its name, or in the oneof that holds one of its fields.
    let is_in_oneof = |written: &FieldDescriptor| reader.get_field(written.number()).as_ref().and_then(oneof).is_some();
    let oneof_name = |field: FieldDescriptor| Some(oneof(&field)?.name().to_owned());
    let oneof_names: BTreeSet<_> = reader.fields().filter_map(oneof_name).collect();
    let continued: BTreeSet<_> = writer.fields().filter(is_in_oneof).filter_map(oneof_name).collect();
    for written in writer.fields() {
        let reading = reader.get_field(written.number());
        findings.at(written.name(), |inner| {
            if let Some(former) = oneof(&written)
                && (reading.is_none() && continued.contains(former.name())
                    || oneof_names.contains(former.name())
                        && reading.as_ref().and_then(oneof).is_none_or(|current| current.name() != former.name()))
            {
                inner.report(
                    "ONEOF_FIELD_REMOVED",
                    format_args!("the reader's oneof {} lacks this field", former.name()),
                );
            }
            // A field may pass its name to a new field, if the field itself stays under another name.
            if let Some(number) = reader.get_field_by_name(written.name()).map(|namesake| namesake.number())
                && number != written.number()
                && (reading.is_none() || writer.get_field(number).is_some())
            {
                inner.report("FIELD_NUMBER_CHANGED", format_args!("the reader expects this field as number {number}"));
            }
            if written.is_required() && reading.is_none() {
                inner.report("REQUIRED_FIELD_REMOVED", "the reader lacks this required field of the writer");
            }
            if let Some(reading) = &reading {
                field(reading, &written, queue, inner);
            }
        });
    }
    for added in reader.fields().filter(|field| field.is_required() && writer.get_field(field.number()).is_none()) {
        findings.at(added.name(), |inner| inner.report("REQUIRED_FIELD_ADDED", "the writer lacks this required field"));
    }
    for group in reader.oneofs() {
        let written: Vec<_> = group.fields().filter_map(|field| writer.get_field(field.number())).collect();
        // Fields exclude each other only if they share one oneof of the writer, whatever its name.
        let formers: BTreeSet<_> = written.iter().filter_map(oneof).map(|it| it.name().to_owned()).collect();
        let single_count = written.iter().filter(|field| oneof(field).is_none()).count();
        let code = match single_count + formers.len() {
            2.. if single_count > 1 => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            2.. => "FIELD_MOVED_TO_EXISTING_ONEOF",
            _ => continue,
        };
        findings
            .at(group.name(), |inner| inner.report(code, "the writer may set several fields of the reader's oneof"));
    }
}

fn field(reader: &FieldDescriptor, writer: &FieldDescriptor, queue: &mut Queue, findings: &mut Findings) {
    let entry = |field: &FieldDescriptor| field.kind().as_message().filter(|_| field.is_map()).cloned();
    match (entry(reader), entry(writer)) {
        (Some(reader), Some(writer)) => {
            kinds(&reader.map_entry_key_field().kind(), &writer.map_entry_key_field().kind(), queue, findings);
            kinds(&reader.map_entry_value_field().kind(), &writer.map_entry_value_field().kind(), queue, findings);
        }
        (None, None) if reader.is_group() == writer.is_group() => {
            kinds(&reader.kind(), &writer.kind(), queue, findings);
            // A list of numbers is packed, which a reader of one number cannot read.
            let is_number = |field: &FieldDescriptor| !matches!(family(&field.kind()), "message" | "bytes");
            if reader.is_list() != writer.is_list() && is_number(reader) && is_number(writer) {
                findings.report("FIELD_NUMERIC_LABEL_CHANGED", "this numeric field is repeated on one side only");
            } else if writer.is_list() && !reader.is_list() {
                findings.report("FIELD_LABEL_CHANGED", "the reader keeps only one of this field's repeated values");
            }
        }
        _ => findings.report("FIELD_KIND_CHANGED", "this field is a map or a group on one side only"),
    }
}

fn kinds(reader: &Kind, writer: &Kind, queue: &mut Queue, findings: &mut Findings) {
    let code = match (reader, writer) {
        (Kind::Message(reader), Kind::Message(writer)) if local_name(reader) == local_name(writer) => {
            return queue.add(reader.clone(), writer.clone());
        }
        (Kind::Message(_), Kind::Message(_)) => "FIELD_NAMED_TYPE_CHANGED",
        (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
        _ if family(reader) == family(writer) => return,
        _ => "FIELD_SCALAR_KIND_CHANGED",
    };
    let reader = type_name(reader);
    let writer = type_name(writer);
    findings.report(code, format_args!("the reader's {reader} cannot read the writer's {writer}"));
}

/// The types of one family read each other ("Updating A Message Type" in Protobuf's guide).
fn family(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => "varint",
        Kind::Sint32 | Kind::Sint64 => "zigzag",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::String | Kind::Bytes => "bytes",
        Kind::Message(_) => "message",
    }
}
