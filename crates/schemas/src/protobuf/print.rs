// SPDX-License-Identifier: Apache-2.0
//! Writes the `.proto` text of a linked file.
//!
//! Owns: the canonical layout, which follows Confluent's: full names of types, no comments, fields before oneofs.
//! Must not know: whether the file came as text or as a descriptor.
//!
//! Records name a message by its index among its siblings, and the entry of a map counts as a sibling. The parser puts
//! such an entry where the map's field stands. The printer therefore writes each nested message before the right map.

use crate::bounds::TEXT_BYTES_MAX;
use crate::errors::ParseError;
use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind};
use prost_reflect::{MessageDescriptor, ServiceDescriptor, Syntax, Value};
use std::collections::{BTreeSet, VecDeque};
use std::fmt::{self, Write};

const FIELD_NUMBER_MAX: i64 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Declared,
    /// Sorts imports, fields, enum values and reservations. Messages keep their order, which records rely on.
    Sorted,
}

/// Fails if the text is longer than a schema may be.
pub(super) fn print(file: &FileDescriptor, order: Order) -> Result<String, ParseError> {
    let mut printer = Printer { out: String::new(), level: 0, order, syntax: file.syntax() };
    match printer.file(file) {
        Ok(()) => Ok(printer.out),
        Err(fmt::Error) => Err(ParseError::TooComplex(format!("the .proto text has over {TEXT_BYTES_MAX} bytes"))),
    }
}

struct Printer {
    out: String,
    level: usize,
    order: Order,
    syntax: Syntax,
}

impl Write for Printer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.out.ends_with('\n') && text != "\n" {
            self.out.extend(std::iter::repeat_n("  ", self.level));
        }
        self.out.push_str(text);
        if self.out.len() > TEXT_BYTES_MAX { Err(fmt::Error) } else { Ok(()) }
    }
}

/// A field or an extension.
struct Member {
    proto: FieldDescriptorProto,
    kind: Kind,
    options: DynamicMessage,
    is_extension: bool,
}

impl From<FieldDescriptor> for Member {
    fn from(field: FieldDescriptor) -> Member {
        let proto = field.field_descriptor_proto().clone();
        Member { proto, kind: field.kind(), options: field.options(), is_extension: false }
    }
}

impl From<ExtensionDescriptor> for Member {
    fn from(field: ExtensionDescriptor) -> Member {
        let proto = field.field_descriptor_proto().clone();
        Member { proto, kind: field.kind(), options: field.options(), is_extension: true }
    }
}

impl Member {
    /// The message that this field's own syntax defines: a group, or the entry of a map.
    fn defined(&self, scope: &str) -> Option<&MessageDescriptor> {
        let message = self.kind.as_message()?;
        let own_name = if self.proto.r#type() == Type::Group {
            message.name().to_lowercase() == self.proto.name()
        } else {
            let is_map = message.is_map_entry() && self.proto.label() == Label::Repeated && !self.is_extension;
            is_map && message.name() == camel_case(self.proto.name(), true) + "Entry"
        };
        let parent = message.full_name().rsplit_once('.').map_or("", |(parent, _)| parent);
        (own_name && parent == scope).then_some(message)
    }

    fn oneof(&self) -> Option<i32> {
        self.proto.oneof_index.filter(|_| !self.proto.proto3_optional())
    }
}

/// The messages of a scope that are still unwritten. `None` holds the place of a message that a field defines.
struct Siblings<'a> {
    scope: &'a str,
    waiting: VecDeque<Option<MessageDescriptor>>,
}

impl<'a> Siblings<'a> {
    fn new(scope: &'a str, messages: impl Iterator<Item = MessageDescriptor>, members: &[&[Member]]) -> Siblings<'a> {
        let members = members.iter().copied().flatten();
        let defined: BTreeSet<_> = members.filter_map(|member| Some(member.defined(scope)?.name())).collect();
        Siblings { scope, waiting: messages.map(|one| (!defined.contains(one.name())).then_some(one)).collect() }
    }
}

impl Printer {
    fn sorted<T, K: Ord>(&self, items: impl Iterator<Item = T>, key: impl FnMut(&T) -> K) -> Vec<T> {
        let mut items: Vec<_> = items.collect();
        if self.order == Order::Sorted {
            items.sort_by_key(key);
        }
        items
    }

    /// Starts a paragraph, unless a block has just begun.
    fn gap(&mut self) -> fmt::Result {
        if self.out.ends_with("{\n") || self.out.ends_with("\n\n") { Ok(()) } else { self.write_str("\n") }
    }

    fn block(&mut self, body: impl FnOnce(&mut Printer) -> fmt::Result) -> fmt::Result {
        self.write_str(" {\n")?;
        self.level += 1;
        body(self)?;
        self.level -= 1;
        self.write_str("}\n")
    }

    fn file(&mut self, file: &FileDescriptor) -> fmt::Result {
        let proto = file.file_descriptor_proto();
        writeln!(self, "syntax = \"{}\";", if self.syntax == Syntax::Proto3 { "proto3" } else { "proto2" })?;
        if !proto.package().is_empty() {
            writeln!(self, "package {};", proto.package())?;
        }
        let public: BTreeSet<_> = proto.public_dependency.iter().collect();
        let mut imports = self.sorted(proto.dependency.iter().zip(0..), |(name, _)| *name);
        imports.sort_by_key(|(_, index)| public.contains(index));
        for (position, (name, index)) in imports.into_iter().enumerate() {
            if position == 0 {
                self.gap()?;
            }
            writeln!(
                self,
                "import {}{};",
                if public.contains(&index) { "public " } else { "" },
                Quoted(name.as_bytes())
            )?;
        }
        if !entries(&file.options()).is_empty() {
            self.gap()?;
            self.option_statements(&file.options())?;
        }
        let extensions: Vec<_> = file.extensions().map(Member::from).collect();
        let siblings = Siblings::new(proto.package(), file.messages(), &[&extensions]);
        self.definitions(siblings, file.enums(), &extensions)?;
        file.services().try_for_each(|service| self.service(&service))
    }

    fn definitions(
        &mut self,
        mut siblings: Siblings,
        enums: impl Iterator<Item = EnumDescriptor>,
        extensions: &[Member],
    ) -> fmt::Result {
        for extension in extensions {
            self.make_way(extension, &mut siblings)?;
            self.gap()?;
            write!(self, "extend {}", extension.proto.extendee())?;
            self.block(|printer| printer.field(extension, siblings.scope))?;
        }
        siblings.waiting.into_iter().flatten().try_for_each(|message| self.message(&message))?;
        enums.into_iter().try_for_each(|enumeration| self.enumeration(&enumeration))
    }

    /// Writes the messages whose indexes precede the message that `member` defines.
    fn make_way(&mut self, member: &Member, siblings: &mut Siblings) -> fmt::Result {
        if member.defined(siblings.scope).is_some() {
            while let Some(Some(message)) = siblings.waiting.pop_front() {
                self.message(&message)?;
            }
        }
        Ok(())
    }

    fn message(&mut self, message: &MessageDescriptor) -> fmt::Result {
        self.gap()?;
        write!(self, "message {}", message.name())?;
        self.block(|printer| printer.message_body(message))
    }

    fn message_body(&mut self, message: &MessageDescriptor) -> fmt::Result {
        let proto = message.descriptor_proto();
        let scope = message.full_name();
        self.option_statements(&message.options())?;
        let last = |start: i32, end: i32| (i64::from(start), i64::from(end) - 1);
        let reserved = proto.reserved_range.iter().map(|range| last(range.start(), range.end()));
        self.ranges("reserved", reserved, FIELD_NUMBER_MAX)?;
        self.reserved_names(&proto.reserved_name)?;
        let extensible = proto.extension_range.iter().map(|range| last(range.start(), range.end()));
        self.ranges("extensions", extensible, FIELD_NUMBER_MAX)?;

        let declared = proto.field.iter().filter_map(|field| message.get_field(field.number() as u32));
        let mut fields = self.sorted(declared.map(Member::from), |field| field.proto.number());
        fields.sort_by_key(Member::oneof);
        let extensions: Vec<_> = message.child_extensions().map(Member::from).collect();
        let mut siblings = Siblings::new(scope, message.child_messages(), &[&fields, &extensions]);
        let oneofs: Vec<_> = message.oneofs().collect();
        let runs = fields.chunk_by(|one, next| one.oneof() == next.oneof());
        for run in self.sorted(runs, |run| run[0].oneof().map(|_| run[0].proto.number())) {
            let Some(oneof) = run[0].oneof().and_then(|index| oneofs.get(index as usize)) else {
                for field in run {
                    self.make_way(field, &mut siblings)?;
                    self.field(field, scope)?;
                }
                continue;
            };
            run.iter().try_for_each(|field| self.make_way(field, &mut siblings))?;
            self.gap()?;
            write!(self, "oneof {}", oneof.name())?;
            self.block(|printer| {
                printer.option_statements(&oneof.options())?;
                run.iter().try_for_each(|field| printer.field(field, scope))
            })?;
        }
        self.definitions(siblings, message.child_enums(), &extensions)
    }

    fn field(&mut self, member: &Member, scope: &str) -> fmt::Result {
        let proto = &member.proto;
        let label = match proto.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if member.oneof().is_some() => "",
            Label::Optional if self.syntax == Syntax::Proto2 || proto.proto3_optional() => "optional ",
            Label::Optional => "",
        };
        let defined = member.defined(scope);
        let group = defined.filter(|_| proto.r#type() == Type::Group);
        match (group, defined) {
            (Some(group), _) => write!(self, "{label}group {}", group.name())?,
            (None, Some(entry)) => {
                let key = entry.map_entry_key_field().kind();
                let value = entry.map_entry_value_field().kind();
                write!(self, "map<{}, {}> {}", type_name(&key), type_name(&value), proto.name())?;
            }
            (None, None) => write!(self, "{label}{} {}", type_name(&member.kind), proto.name())?,
        }
        write!(self, " = {}", proto.number())?;
        let mut pseudo_options = Vec::new();
        if let Some(default) = &proto.default_value {
            pseudo_options.push(format!("default = {}", default_text(default, &member.kind)));
        }
        // Some clients send the JSON name of every field, and others only a chosen one.
        if !member.is_extension && proto.json_name() != camel_case(proto.name(), false) {
            pseudo_options.push(format!("json_name = {}", Quoted(proto.json_name().as_bytes())));
        }
        self.option_list(&pseudo_options, &member.options)?;
        match group {
            // A group lies inside its field's scope, so the depth of names bounds the recursion.
            Some(group) => self.block(|printer| printer.message_body(group)),
            None => self.write_str(";\n"),
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) -> fmt::Result {
        let proto = enumeration.enum_descriptor_proto();
        self.gap()?;
        write!(self, "enum {}", enumeration.name())?;
        self.block(|printer| {
            printer.option_statements(&enumeration.options())?;
            let reserved = proto.reserved_range.iter().map(|range| (range.start().into(), range.end().into()));
            printer.ranges("reserved", reserved, i32::MAX.into())?;
            printer.reserved_names(&proto.reserved_name)?;
            // The first value is the default, and stays first.
            for (index, value) in printer.sorted(proto.value.iter().enumerate(), |(at, one)| (*at > 0, one.number())) {
                write!(printer, "{} = {}", value.name(), value.number())?;
                if let Some(value) = enumeration.get_value_by_name(proto.value[index].name()) {
                    printer.option_list(&[], &value.options())?;
                }
                printer.write_str(";\n")?;
            }
            Ok(())
        })
    }

    fn service(&mut self, service: &ServiceDescriptor) -> fmt::Result {
        self.gap()?;
        write!(self, "service {}", service.name())?;
        self.block(|printer| {
            printer.option_statements(&service.options())?;
            for method in service.methods() {
                let stream = |is_streaming| if is_streaming { "stream " } else { "" };
                let input = method.input();
                let output = method.output();
                write!(
                    printer,
                    "rpc {}({}.{})",
                    method.name(),
                    stream(method.is_client_streaming()),
                    input.full_name()
                )?;
                write!(printer, " returns ({}.{})", stream(method.is_server_streaming()), output.full_name())?;
                if entries(&method.options()).is_empty() {
                    printer.write_str(";\n")?;
                } else {
                    printer.block(|printer| printer.option_statements(&method.options()))?;
                }
            }
            Ok(())
        })
    }

    /// Each range includes its last number.
    fn ranges(&mut self, keyword: &str, ranges: impl Iterator<Item = (i64, i64)>, max: i64) -> fmt::Result {
        self.sorted(ranges, |range| *range).into_iter().try_for_each(|(first, last)| match last {
            _ if last == first => writeln!(self, "{keyword} {first};"),
            _ if last >= max => writeln!(self, "{keyword} {first} to max;"),
            _ => writeln!(self, "{keyword} {first} to {last};"),
        })
    }

    fn reserved_names(&mut self, names: &[String]) -> fmt::Result {
        let names = self.sorted(names.iter(), |name| *name);
        names.into_iter().try_for_each(|name| writeln!(self, "reserved {};", Quoted(name.as_bytes())))
    }

    fn option_statements(&mut self, options: &DynamicMessage) -> fmt::Result {
        self.each_entry(options, ["(", ") = ", " = "], &mut |printer, is_start| {
            printer.write_str(if is_start { "option " } else { ";\n" })
        })
    }

    fn option_list(&mut self, pseudo_options: &[String], options: &DynamicMessage) -> fmt::Result {
        let mut is_open = false;
        let mut separate =
            |printer: &mut Printer| printer.write_str(if std::mem::replace(&mut is_open, true) { ", " } else { " [" });
        for option in pseudo_options {
            separate(self)?;
            self.write_str(option)?;
        }
        self.each_entry(options, ["(", ") = ", " = "], &mut |printer, is_start| {
            if is_start { separate(printer) } else { Ok(()) }
        })?;
        if is_open { self.write_str("]") } else { Ok(()) }
    }

    /// Writes each value of `message` with its name, and calls `frame` before (true) and after (false) each value.
    ///
    /// `signs` open an extension's name, close that name, and follow a plain name. A list repeats its name.
    fn each_entry(
        &mut self,
        message: &DynamicMessage,
        signs: [&str; 3],
        frame: &mut dyn FnMut(&mut Printer, bool) -> fmt::Result,
    ) -> fmt::Result {
        for (name, is_extension, kind, value) in entries(message) {
            let name = if is_extension { [signs[0], &name, signs[1]].concat() } else { name + signs[2] };
            let mut pairs: Vec<_> = value.as_map().into_iter().flatten().collect();
            pairs.sort_by_key(|(key, _)| *key);
            for (key, value) in pairs {
                let Kind::Message(entry) = &kind else { continue };
                frame(self, true)?;
                write!(self, "{name}{{ key: ")?;
                self.value(&key.clone().into(), &entry.map_entry_key_field().kind())?;
                self.write_str(", value: ")?;
                self.value(value, &entry.map_entry_value_field().kind())?;
                self.write_str(" }")?;
                frame(self, false)?;
            }
            for item in
                value.as_list().unwrap_or(std::slice::from_ref(value)).iter().filter(|one| one.as_map().is_none())
            {
                frame(self, true)?;
                self.write_str(&name)?;
                self.value(item, &kind)?;
                frame(self, false)?;
            }
        }
        Ok(())
    }

    /// The decoder's limit of 100 levels bounds the recursion.
    fn value(&mut self, value: &Value, kind: &Kind) -> fmt::Result {
        match value {
            Value::Bool(value) => write!(self, "{value}"),
            Value::I32(value) => write!(self, "{value}"),
            Value::I64(value) => write!(self, "{value}"),
            Value::U32(value) => write!(self, "{value}"),
            Value::U64(value) => write!(self, "{value}"),
            Value::F32(value) => self.write_str(&float_text(value)),
            Value::F64(value) => self.write_str(&float_text(value)),
            Value::String(text) => write!(self, "{}", Quoted(text.as_bytes())),
            Value::Bytes(bytes) => write!(self, "{}", Quoted(bytes)),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|one| one.get_value(*number)) {
                Some(symbol) => self.write_str(symbol.name()),
                None => write!(self, "{number}"),
            },
            Value::Message(message) => {
                let mut separator = " ";
                self.write_str("{")?;
                self.each_entry(message, ["[", "]: ", ": "], &mut |printer, is_start| {
                    printer.write_str(if is_start { std::mem::replace(&mut separator, ", ") } else { "" })
                })?;
                self.write_str(" }")
            }
            // `each_entry` writes the parts of these values.
            Value::List(_) | Value::Map(_) => Ok(()),
        }
    }
}

/// The fields and then the extensions that are set: the name, whether that name is an extension's, kind and value.
fn entries(message: &DynamicMessage) -> Vec<(String, bool, Kind, &Value)> {
    let fields = message.fields().map(|(field, value)| (field.name().to_owned(), false, field.kind(), value));
    fields
        .chain(message.extensions().map(|(one, value)| (one.full_name().to_owned(), true, one.kind(), value)))
        .collect()
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        // The debug form of a scalar is its keyword.
        scalar => format!("{scalar:?}"),
    }
}

/// A descriptor holds a string's default as it is, the default of bytes with escapes, and a float in any spelling.
fn default_text(default: &str, kind: &Kind) -> String {
    match kind {
        Kind::String => Quoted(default.as_bytes()).to_string(),
        Kind::Bytes => format!("\"{default}\""),
        Kind::Float => default.parse::<f32>().map_or(default.to_owned(), float_text),
        Kind::Double => default.parse::<f64>().map_or(default.to_owned(), float_text),
        _ => default.to_owned(),
    }
}

fn float_text(value: impl fmt::Debug) -> String {
    format!("{value:?}").to_lowercase()
}

fn camel_case(name: &str, mut is_upper: bool) -> String {
    let mut camel = String::new();
    for letter in name.chars() {
        if letter != '_' {
            camel.push(if is_upper { letter.to_ascii_uppercase() } else { letter });
        }
        is_upper = letter == '_';
    }
    camel
}

/// A string literal.
struct Quoted<'a>(&'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for letter in chunk.valid().chars() {
                match letter {
                    '"' | '\\' => write!(formatter, "\\{letter}")?,
                    '\n' => formatter.write_str("\\n")?,
                    _ if letter.is_ascii_control() => write!(formatter, "\\{:03o}", u32::from(letter))?,
                    _ => formatter.write_char(letter)?,
                }
            }
            chunk.invalid().iter().try_for_each(|byte| write!(formatter, "\\{byte:03o}"))?;
        }
        formatter.write_char('"')
    }
}
