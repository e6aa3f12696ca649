// SPDX-License-Identifier: Apache-2.0
//! Protocol Buffers, in the syntaxes proto2 and proto3.
//!
//! Owns: the flat tables of messages that the decoder reads, and the row type.
//! Must not know: other formats, files.

mod compare;
mod known;
mod load;
mod print;
mod read;
mod shape;
mod wire;

pub(crate) use compare::compare;

use crate::Source;
use crate::bounds::Allowance;
use crate::errors::ParseError;
use crate::events::Scalar;
use crate::rows::{self, Expansion, Type};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use print::Order;
use prost_reflect::{FieldDescriptor, FileDescriptor, MapKey, MessageDescriptor, Value};
use std::collections::BTreeMap;

pub(crate) struct Protobuf {
    file: FileDescriptor,
    /// The messages of the file and of its imports. Fields name messages and enums by their indexes.
    messages: Vec<Message>,
    enums: Vec<Symbols>,
    /// The file's outermost messages.
    outermost: Vec<usize>,
    memory_bytes: usize,
    pub allowance: Allowance,
}

/// The name of each number. The first of several aliases wins.
type Symbols = BTreeMap<i32, String>;

struct Message {
    full_name: String,
    /// In the order of their numbers.
    fields: Vec<Field>,
    nested: Vec<usize>,
    required_count: usize,
    meaning: Meaning,
}

/// Some well-known messages are one scalar for a table.
#[derive(Clone, Copy, PartialEq)]
enum Meaning {
    Plain,
    Wrapper,
    Timestamp,
    Decimal,
}

struct Field {
    name: String,
    number: u32,
    kind: Kind,
    label: Label,
    oneof: Option<usize>,
    /// The value of an absent singular field. A field with presence has one only if the schema states one.
    default: Option<Value>,
    /// The precision and the scale in the field's `confluent.field_meta`.
    digits: Option<(u8, i8)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Label {
    Singular,
    Required,
    Repeated,
    Map,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Double,
    Float,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Bool,
    Text,
    Bytes,
    Enum(usize),
    Message(usize),
    Group(usize),
}

/// Gives the tables and the canonical text.
pub(crate) fn parse(text: &str, references: &[Source]) -> Result<(Protobuf, String), ParseError> {
    // The libraries assert properties of descriptors that only protoc guarantees. `shape` checks the known ones.
    let compiled = std::panic::catch_unwind(|| {
        let mut file = load::load(text, references)?;
        let mut canonical = print::print(&file, Order::Declared)?;
        // Compiling the canonical text makes a schema behave alike before and after the registry has stored it.
        if canonical != text {
            file = load::load(&canonical, references)?;
            canonical = print::print(&file, Order::Declared)?;
        }
        Ok((Protobuf::new(file), canonical))
    });
    compiled.unwrap_or_else(|_| Err(ParseError::Malformed("the descriptor contradicts itself".to_owned())))
}

/// The indexes of messages and of enums, by full name.
type Indexes = BTreeMap<String, usize>;

impl Protobuf {
    fn new(file: FileDescriptor) -> Protobuf {
        let pool = file.parent_pool();
        let mut indexes: Indexes = pool.all_messages().map(|one| one.full_name().to_owned()).zip(0..).collect();
        indexes.extend(pool.all_enums().map(|one| one.full_name().to_owned()).zip(0..));
        let messages: Vec<_> = pool.all_messages().map(|message| Message::new(&message, &indexes)).collect();
        let symbols = |one: prost_reflect::EnumDescriptor| {
            let values = one.enum_descriptor_proto().value.iter().rev();
            values.map(|value| (value.number(), value.name().to_owned())).collect::<Symbols>()
        };
        let enums: Vec<_> = pool.all_enums().map(symbols).collect();
        let outermost = file.messages().map(|message| indexes[message.full_name()]).collect();
        // The pool keeps each definition twice, and its full name in three places.
        let definitions = messages.iter().map(|one| (2 + one.fields.len()) * (1400 + 3 * one.full_name.len()));
        let values = pool.all_enums().map(|one| (2 + one.values().len()) * (700 + 3 * one.full_name().len()));
        let memory_bytes = definitions.chain(values).sum::<usize>() + 3 * pool.encode_to_vec().len();
        // A field takes at least two bytes. Only a group is read again, once for each group around that group.
        let allowance = Allowance { base: 1024, per_byte: 8 };
        Protobuf { file, messages, enums, outermost, memory_bytes, allowance }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(crate) fn full_name(&self) -> Option<&str> {
        self.outermost.first().map(|message| self.messages[*message].full_name.as_str())
    }

    pub(crate) fn normalized(&self) -> Option<String> {
        print::print(&self.file, Order::Sorted).ok()
    }

    pub(crate) fn serialized(&self) -> String {
        BASE64_STANDARD.encode(self.file.encode_to_vec())
    }

    pub(crate) fn row_type(&self) -> Type {
        self.outermost.first().map_or(Type::Json, |first| self.message_type(*first, &mut Expansion::new()))
    }

    pub(crate) fn named_type(&self, full_name: &str) -> Type {
        let index = self.messages.iter().position(|message| message.full_name == full_name);
        index.map_or(Type::Json, |index| self.message_type(index, &mut Expansion::new()))
    }

    fn message_type(&self, index: usize, expansion: &mut Expansion) -> Type {
        let message = &self.messages[index];
        match message.meaning {
            Meaning::Wrapper => return self.value_type(&message.fields[0], expansion),
            Meaning::Timestamp => return Type::Timestamp,
            // Each value has its own scale, so no column of decimals fits all values.
            Meaning::Decimal => return Type::Json,
            Meaning::Plain => {}
        }
        let default_bytes = |field: &Field| match self.default(field) {
            Some(Scalar::Text(text)) => text.len(),
            Some(Scalar::Bytes(bytes)) => bytes.len(),
            _ => 0,
        };
        let parts = message.fields.iter().map(|field| rows::field_parts(field.name.len() + default_bytes(field)));
        expansion.record(index, parts, |inner| message.fields.iter().map(|field| self.column(field, inner)).collect())
    }

    fn column(&self, field: &Field, expansion: &mut Expansion) -> rows::Field {
        let (kind, default) = match (field.label, field.kind) {
            (Label::Map, Kind::Message(entry)) => {
                let value = self.value_type(&self.messages[entry].fields[1], expansion);
                (Type::Map(Box::new(value)), Some(serde_json::json!({})))
            }
            (Label::Repeated, _) => {
                (Type::List(Box::new(self.value_type(field, expansion))), Some(serde_json::json!([])))
            }
            _ => (self.value_type(field, expansion), self.default(field).map(Scalar::to_json)),
        };
        rows::Field { name: field.name.clone(), kind, aliases: Vec::new(), number: Some(field.number), default }
    }

    fn value_type(&self, field: &Field, expansion: &mut Expansion) -> Type {
        match field.kind {
            Kind::Double => Type::Double,
            Kind::Float => Type::Float,
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Type::Int,
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => Type::Long,
            Kind::Uint64 | Kind::Fixed64 => Type::Decimal { precision: 20, scale: 0 },
            Kind::Bool => Type::Boolean,
            Kind::Text | Kind::Enum(_) => Type::Text,
            Kind::Bytes => Type::Bytes,
            Kind::Message(message) | Kind::Group(message) => match (self.messages[message].meaning, field.digits) {
                (Meaning::Decimal, Some((precision, scale))) => Type::Decimal { precision, scale },
                _ => self.message_type(message, expansion),
            },
        }
    }

    fn default<'a>(&'a self, field: &'a Field) -> Option<Scalar<'a>> {
        Some(match (field.default.as_ref()?, field.kind) {
            (Value::Bool(value), _) => Scalar::Boolean(*value),
            (Value::I32(value), _) => Scalar::Long((*value).into()),
            (Value::U32(value), _) => Scalar::Long((*value).into()),
            (Value::I64(value), _) => Scalar::Long(*value),
            (Value::U64(value), _) => Scalar::Unsigned(*value),
            (Value::F32(value), _) => Scalar::Float(*value),
            (Value::F64(value), _) => Scalar::Double(*value),
            (Value::String(text), _) => Scalar::Text(text),
            (Value::Bytes(bytes), _) => Scalar::Bytes(bytes),
            (Value::EnumNumber(number), Kind::Enum(index)) => Scalar::Text(self.enums[index].get(number)?),
            _ => return None,
        })
    }
}

impl Message {
    fn new(message: &MessageDescriptor, indexes: &Indexes) -> Message {
        let mut fields: Vec<_> = message.fields().map(|field| Field::new(&field, indexes)).collect();
        fields.sort_by_key(|field| field.number);
        // A file may define its own message under a well-known name, so the fields must fit too.
        let is_plain = |(field, number): (&Field, u32)| {
            field.number == number && field.label == Label::Singular && field.default.is_some()
        };
        let kinds: Vec<_> = fields.iter().map(|field| field.kind).collect();
        let wrappers = ["Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes"];
        let wrapped = message.full_name().strip_prefix("google.protobuf.").and_then(|name| name.strip_suffix("Value"));
        let meaning = match (message.full_name(), &kinds[..]) {
            _ if !fields.iter().zip(1..).all(is_plain) => Meaning::Plain,
            ("google.protobuf.Timestamp", [Kind::Int64, Kind::Int32]) => Meaning::Timestamp,
            ("confluent.type.Decimal", [Kind::Bytes, Kind::Uint32, Kind::Int32]) => Meaning::Decimal,
            (_, [_]) if wrapped.is_some_and(|name| wrappers.contains(&name)) => Meaning::Wrapper,
            _ => Meaning::Plain,
        };
        Message {
            full_name: message.full_name().to_owned(),
            nested: message.child_messages().map(|child| indexes[child.full_name()]).collect(),
            required_count: fields.iter().filter(|field| field.label == Label::Required).count(),
            fields,
            meaning,
        }
    }

    /// The index of the field with this number.
    #[inline]
    fn find(&self, number: u32) -> Option<usize> {
        // Most messages number their fields from 1, without gaps.
        let guess = (number as usize).wrapping_sub(1);
        match self.fields.get(guess) {
            Some(field) if field.number == number => Some(guess),
            _ => self.fields.binary_search_by_key(&number, |field| field.number).ok(),
        }
    }
}

impl Field {
    fn new(field: &FieldDescriptor, indexes: &Indexes) -> Field {
        use prost_reflect::Kind as Declared;
        let kind = match field.kind() {
            Declared::Double => Kind::Double,
            Declared::Float => Kind::Float,
            Declared::Int32 => Kind::Int32,
            Declared::Int64 => Kind::Int64,
            Declared::Uint32 => Kind::Uint32,
            Declared::Uint64 => Kind::Uint64,
            Declared::Sint32 => Kind::Sint32,
            Declared::Sint64 => Kind::Sint64,
            Declared::Fixed32 => Kind::Fixed32,
            Declared::Fixed64 => Kind::Fixed64,
            Declared::Sfixed32 => Kind::Sfixed32,
            Declared::Sfixed64 => Kind::Sfixed64,
            Declared::Bool => Kind::Bool,
            Declared::String => Kind::Text,
            Declared::Bytes => Kind::Bytes,
            Declared::Enum(one) => Kind::Enum(indexes[one.full_name()]),
            Declared::Message(one) if field.is_group() => Kind::Group(indexes[one.full_name()]),
            Declared::Message(one) => Kind::Message(indexes[one.full_name()]),
        };
        let label = match () {
            () if field.is_map() && !field.is_group() => Label::Map,
            () if field.is_map() || field.is_list() => Label::Repeated,
            () if field.is_required() => Label::Required,
            () => Label::Singular,
        };
        let proto = field.field_descriptor_proto();
        let is_scalar = !matches!(kind, Kind::Message(_) | Kind::Group(_)) && label != Label::Repeated;
        let has_default =
            !field.supports_presence() || proto.default_value.is_some() || field.parent_message().is_map_entry();
        let oneof = proto.oneof_index.filter(|_| !proto.proto3_optional()).and_then(|index| index.try_into().ok());
        let default = (is_scalar && has_default && oneof.is_none()).then(|| field.default_value());
        Field {
            name: field.name().to_owned(),
            number: field.number(),
            kind,
            label,
            oneof,
            default,
            digits: digits(field),
        }
    }
}

fn digits(field: &FieldDescriptor) -> Option<(u8, i8)> {
    field.field_descriptor_proto().options.as_ref()?;
    let options = field.options();
    let (_, meta) = options.extensions().find(|(extension, _)| extension.full_name() == "confluent.field_meta")?;
    let parameters = meta.as_message()?.get_field_by_name("params")?;
    let parameter =
        |name: &str| parameters.as_map()?.get(&MapKey::String(name.to_owned()))?.as_str()?.parse::<u8>().ok();
    let precision = parameter("precision")?;
    let scale = parameter("scale")?;
    ((1..=38).contains(&precision) && scale <= precision).then_some((precision, scale as i8))
}
