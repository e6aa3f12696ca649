// SPDX-License-Identifier: Apache-2.0
//! The imports that need no reference: Google's well-known and common types, and Confluent's.
//!
//! Owns: their names and field numbers, from which the descriptors are built.
//! Must not know: who imports them.
//!
//! Stock serializers register none of these files. Each of these messages numbers its fields from 1, without gaps.

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto};
use prost_reflect::prost_types::{FieldDescriptorProto, FileDescriptorProto, MessageOptions, OneofDescriptorProto};
use protox::file::{FileResolver, GoogleFileResolver};

/// A file, a message in that file, and the message's fields as `NAME:TYPE`, or `NAME:TYPE:ONEOF`.
///
/// A type that ends with `*` is repeated. A nested message follows its parent.
const MESSAGES: &[(&str, &str, &str)] = &[
    ("confluent/meta", "Meta", "doc:string params:ParamsEntry* tags:string* rules:Rule*"),
    ("confluent/meta", "Meta.ParamsEntry", "key:string value:string"),
    ("confluent/meta", "Rule", "name:string doc:string expr:string sql:string"),
    ("confluent/type/decimal", "Decimal", "value:bytes precision:uint32 scale:int32"),
    ("confluent/type/variant", "Variant", "metadata:bytes value:bytes"),
    ("google/type/color", "Color", "red:float green:float blue:float alpha:.google.protobuf.FloatValue"),
    ("google/type/date", "Date", "year:int32 month:int32 day:int32"),
    (
        "google/type/datetime",
        "DateTime",
        "year:int32 month:int32 day:int32 hours:int32 minutes:int32 seconds:int32 nanos:int32 \
        utc_offset:.google.protobuf.Duration:time_offset time_zone:TimeZone:time_offset",
    ),
    ("google/type/datetime", "TimeZone", "id:string version:string"),
    ("google/type/decimal", "Decimal", "value:string"),
    ("google/type/expr", "Expr", "expression:string title:string description:string location:string"),
    ("google/type/fraction", "Fraction", "numerator:int64 denominator:int64"),
    ("google/type/interval", "Interval", "start_time:.google.protobuf.Timestamp end_time:.google.protobuf.Timestamp"),
    ("google/type/latlng", "LatLng", "latitude:double longitude:double"),
    ("google/type/localized_text", "LocalizedText", "text:string language_code:string"),
    ("google/type/money", "Money", "currency_code:string units:int64 nanos:int32"),
    ("google/type/phone_number", "PhoneNumber", "e164_number:string:kind short_code:ShortCode:kind extension:string"),
    ("google/type/phone_number", "PhoneNumber.ShortCode", "region_code:string number:string"),
    (
        "google/type/postal_address",
        "PostalAddress",
        "revision:int32 region_code:string language_code:string postal_code:string sorting_code:string \
        administrative_area:string locality:string sublocality:string address_lines:string* recipients:string* \
        organization:string",
    ),
    ("google/type/quaternion", "Quaternion", "x:double y:double z:double w:double"),
    ("google/type/timeofday", "TimeOfDay", "hours:int32 minutes:int32 seconds:int32 nanos:int32"),
];

/// A file, its enum, and the enum's symbols from 0.
const ENUMS: &[(&str, &str, &str)] = &[
    (
        "google/type/calendar_period",
        "CalendarPeriod",
        "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR",
    ),
    (
        "google/type/dayofweek",
        "DayOfWeek",
        "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY",
    ),
    (
        "google/type/month",
        "Month",
        "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER",
    ),
];

const IMPORTS: &[(&str, &str)] = &[
    ("confluent/meta", "google/protobuf/descriptor.proto"),
    ("confluent/types/decimal", "confluent/type/decimal.proto"),
    ("google/type/color", "google/protobuf/wrappers.proto"),
    ("google/type/datetime", "google/protobuf/duration.proto"),
    ("google/type/interval", "google/protobuf/timestamp.proto"),
];

/// The options that `confluent.Meta` extends, each under the number 1088.
const META_OPTIONS: [(&str, &str); 5] =
    [("file", "File"), ("message", "Message"), ("field", "Field"), ("enum", "Enum"), ("enum_value", "EnumValue")];

/// A file under `google/protobuf/`. The resolver reads descriptors that the library holds in memory.
pub(super) fn well_known(name: &str) -> Option<FileDescriptorProto> {
    GoogleFileResolver::new().open_file(name).ok().map(Into::into)
}

/// A file under `google/type/` or `confluent/`.
pub(super) fn common(name: &str) -> Option<FileDescriptorProto> {
    let stem = name.strip_suffix(".proto")?;
    let mut file = FileDescriptorProto {
        name: Some(name.to_owned()),
        package: Some(stem.rsplit_once('/')?.0.replace('/', ".")),
        syntax: Some("proto3".to_owned()),
        dependency: IMPORTS.iter().filter(|row| row.0 == stem).map(|row| row.1.to_owned()).collect(),
        enum_type: ENUMS.iter().filter(|row| row.0 == stem).map(|row| enumeration(row.1, row.2)).collect(),
        ..Default::default()
    };
    for (_, name, fields) in MESSAGES.iter().filter(|row| row.0 == stem) {
        match name.split_once('.') {
            Some((_, inner)) => file.message_type.last_mut()?.nested_type.push(message(inner, fields)),
            None => file.message_type.push(message(name, fields)),
        }
    }
    match stem {
        // Older Python clients import the decimal under this name.
        "confluent/types/decimal" => file.public_dependency.push(0),
        "confluent/meta" => file.extension.extend(META_OPTIONS.map(|(prefix, options)| FieldDescriptorProto {
            extendee: Some(format!(".google.protobuf.{options}Options")),
            ..field(&format!("{prefix}_meta"), "Meta", 1088)
        })),
        _ if file.message_type.is_empty() && file.enum_type.is_empty() => return None,
        _ => {}
    }
    Some(file)
}

fn message(name: &str, fields: &str) -> DescriptorProto {
    let mut message = DescriptorProto { name: Some(name.to_owned()), ..Default::default() };
    if name.ends_with("Entry") {
        message.options = Some(MessageOptions { map_entry: Some(true), ..Default::default() });
    }
    for (described, number) in fields.split(' ').zip(1..) {
        let parts: Vec<_> = described.split(':').collect();
        let mut field = field(parts[0], parts[1], number);
        if let Some(oneof) = parts.get(2) {
            message.oneof_decl = vec![OneofDescriptorProto { name: Some((*oneof).to_owned()), options: None }];
            field.oneof_index = Some(0);
        }
        message.field.push(field);
    }
    message
}

fn field(name: &str, kind: &str, number: i32) -> FieldDescriptorProto {
    let (kind, label) = kind.strip_suffix('*').map_or((kind, Label::Optional), |item| (item, Label::Repeated));
    let scalar = Type::from_str_name(&format!("TYPE_{}", kind.to_uppercase()));
    FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        label: Some(label.into()),
        r#type: Some(scalar.unwrap_or(Type::Message).into()),
        type_name: scalar.is_none().then(|| kind.to_owned()),
        ..Default::default()
    }
}

fn enumeration(name: &str, symbols: &str) -> EnumDescriptorProto {
    let value = |(symbol, number): (&str, i32)| EnumValueDescriptorProto {
        name: Some(symbol.to_owned()),
        number: Some(number),
        options: None,
    };
    let value = symbols.split(' ').zip(0..).map(value).collect();
    EnumDescriptorProto { name: Some(name.to_owned()), value, ..Default::default() }
}
