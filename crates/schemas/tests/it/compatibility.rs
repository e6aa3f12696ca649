// SPDX-License-Identifier: Apache-2.0
//! The rules of compatibility, as tables.
//!
//! A row is `OLD => NEW | BACKWARD | FORWARD`. Each verdict is `ok` or the code of the first fault.

use crate::parse;
use schemas::{Format, Schema, Source};

fn check(format: Format, table: &str, expand: impl Fn(&str) -> String) {
    let mut wrong = Vec::new();
    for row in table.split(";;").map(str::trim).filter(|row| !row.is_empty()) {
        let [change, backward, forward] = row.split(" | ").map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        let (old, new) = change.split_once("=>").unwrap();
        let [old, new] = [old, new].map(|text| parse(format, &expand(text.trim())));
        for (reader, writer, code) in
            [(&new, &old, backward), (&old, &new, forward), (&old, &old, "ok"), (&new, &new, "ok")]
        {
            let messages = reader.incompatibilities(writer);
            if messages.first().map_or("ok", |message| message.split(' ').next().unwrap()) != code {
                wrong.push(format!("{row}\n    expected {code}, found {messages:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Quotes the bare words of a JSON text.
fn quoted(text: &str) -> String {
    let is_sign = |letter: char| "{}[]:, \n".contains(letter);
    let quote = |part: &str| {
        let word = part.trim_end_matches(is_sign);
        let is_bare = word.is_empty() || word.starts_with('"') || word.parse::<f64>().is_ok();
        if is_bare || matches!(word, "true" | "false") {
            part.to_owned()
        } else {
            part.replacen(word, &format!("\"{word}\""), 1)
        }
    };
    text.split_inclusive(is_sign).map(quote).collect()
}

/// `(FIELDS)` is a record, and `enum(…)` and `fixed(…)` are named types.
fn avro(text: &str) -> String {
    let text = text.replace("enum(", "{type:enum,name:E,").replace("fixed(", "{type:fixed,name:F,");
    quoted(&text.replace('(', "{type:record,name:R,fields:").replace(')', "}"))
}

#[test]
fn avro_follows_schema_resolution() {
    let table = "
        int => long | ok | TYPE_MISMATCH;;
        long => float | ok | TYPE_MISMATCH;;
        float => double | ok | TYPE_MISMATCH;;
        string => bytes | ok | ok;;
        int => string | TYPE_MISMATCH | TYPE_MISMATCH;;
        int => {type:int,logicalType:date} | ok | ok;;
        int => [null,long] | ok | TYPE_MISMATCH;;
        [null,int] => [int,null,string] | ok | MISSING_UNION_BRANCH;;
        [int,long] => double | ok | MISSING_UNION_BRANCH;;
        {type:array,items:int} => {type:array,items:long} | ok | TYPE_MISMATCH;;
        {type:map,values:int} => {type:array,items:int} | TYPE_MISMATCH | TYPE_MISMATCH;;
        enum(symbols:[A]) => enum(symbols:[B,A]) | ok | MISSING_ENUM_SYMBOLS;;
        enum(symbols:[A],default:A) => enum(symbols:[A,B]) | ok | ok;;
        fixed(size:1) => fixed(size:2) | FIXED_SIZE_MISMATCH | FIXED_SIZE_MISMATCH;;
        fixed(size:1) => bytes | TYPE_MISMATCH | TYPE_MISMATCH;;
        ([]) => ([{name:a,type:int,default:1}]) | ok | ok;;
        ([]) => ([{name:a,type:[null,int]}]) | READER_FIELD_MISSING_DEFAULT_VALUE | ok;;
        ([{name:a,type:int},{name:b,type:int}]) => ([{name:b,type:int},{name:a,type:int}]) | ok | ok;;
        ([{name:a,type:int}]) => ([{name:b,type:int,aliases:[a]}]) | ok | READER_FIELD_MISSING_DEFAULT_VALUE;;
        ([{name:a,type:int,default:1}]) => ([{name:a,type:string,default:x}]) | TYPE_MISMATCH | TYPE_MISMATCH;;
        ([{name:a,type:int,default:1}]) => ([{name:b,type:int,aliases:[a]}]) | ok | FIELD_RENAMED;;
        ([{name:a,type:int},{name:b,type:int}]) => ([{name:b,type:int,aliases:[a]}])
            | FIELDS_MERGED | READER_FIELD_MISSING_DEFAULT_VALUE;;
        ([{name:a,type:int}]) => ([{name:a,type:int},{name:b,type:int,aliases:[a]}]) | ok | ok;;
        ([]) => ([],namespace:other) | ok | ok;;
        ([]) => {type:record,name:S,fields:[]} | NAME_MISMATCH | NAME_MISMATCH;;
        ([]) => {type:record,name:S,aliases:[R],fields:[]} | ok | NAME_MISMATCH;;
        ([{name:n,type:[null,R]},{name:a,type:int}]) => ([{name:n,type:[null,R]},{name:a,type:long}])
            | ok | TYPE_MISMATCH;;
        ([]) => [([{name:a,type:int}],namespace:x),([],namespace:y)] | ok | ok;;";
    check(Format::Avro, table, avro);
}

#[test]
fn protobuf_follows_confluents_rules_and_loses_no_field() {
    let table = "
        int32 a = 1; => int32 a = 1; string b = 2; | ok | ok;;
        int32 a = 1; => int32 renamed = 1; | ok | ok;;
        int32 a = 1; => int32 a = 2; | FIELD_NUMBER_CHANGED | FIELD_NUMBER_CHANGED;;
        int32 a = 1; => uint64 a = 1; | ok | ok;;
        bool a = 1; => E a = 1; enum E { X = 0; } | ok | ok;;
        enum E { X = 0; Y = 1; } => enum E { Z = 0; } | ok | ok;;
        sint32 a = 1; => sint64 a = 1; | ok | ok;;
        fixed32 a = 1; => sfixed32 a = 1; | ok | ok;;
        string a = 1; => repeated bytes a = 1; | ok | FIELD_LABEL_CHANGED;;
        M a = 1; => repeated M a = 1; | ok | FIELD_LABEL_CHANGED;;
        int32 a = 1; => optional int32 a = 1; | ok | ok;;
        int32 a = 1; => sint32 a = 1; | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED;;
        float a = 1; => double a = 1; | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED;;
        fixed32 a = 1; => fixed64 a = 1; | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED;;
        int32 a = 1; => repeated int32 a = 1; | FIELD_NUMERIC_LABEL_CHANGED | FIELD_NUMERIC_LABEL_CHANGED;;
        bytes a = 1; => M a = 1; | FIELD_KIND_CHANGED | FIELD_KIND_CHANGED;;
        map<string, M> a = 1; => repeated M a = 1; | FIELD_KIND_CHANGED | FIELD_KIND_CHANGED;;
        map<string, int32> a = 1; => map<string, int64> b = 1; | ok | ok;;
        map<string, int32> a = 1; => reserved 1; | ok | ok;;
        map<string, M> a = 1; => map<int32, M> a = 1; | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED;;
        M a = 1; message N {} => N a = 1; message N {} | FIELD_NAMED_TYPE_CHANGED | FIELD_NAMED_TYPE_CHANGED;;
        message A {} => message B {} message A {} | ok | MESSAGE_REMOVED;;
        message A { bool a = 1; } => message A { string a = 1; }
            | FIELD_SCALAR_KIND_CHANGED | FIELD_SCALAR_KIND_CHANGED;;
        oneof o { bool a = 1; } => oneof o { bool a = 1; bool b = 2; } | ok | ONEOF_FIELD_REMOVED;;
        oneof o { bool a = 1; } => oneof p { bool a = 1; } | ok | ok;;
        oneof o { bool a = 1; } => oneof p { M a = 1; } | FIELD_KIND_CHANGED | FIELD_KIND_CHANGED;;
        bool a = 1; => oneof o { bool a = 1; bool b = 2; } | ok | ok;;
        bool a = 1; bool b = 2; => oneof o { bool a = 1; bool b = 2; } | MULTIPLE_FIELDS_MOVED_TO_ONEOF | ok;;
        oneof x { int32 a = 1; } oneof y { int32 b = 2; } => oneof y { int32 a = 1; int32 b = 2; }
            | FIELD_MOVED_TO_EXISTING_ONEOF | ONEOF_FIELD_REMOVED;;
        oneof x { bool a = 1; bool b = 2; } => oneof y { bool a = 1; } | ONEOF_FIELD_REMOVED | ok;;
        bool a = 1; bool b = 2; => bool b = 1; bool a = 2; | FIELD_NUMBER_CHANGED | FIELD_NUMBER_CHANGED;;
        bool a = 1; => bool old = 1; string a = 2; | ok | FIELD_NUMBER_CHANGED;;
        bool a = 1; oneof o { bool b = 2; } => oneof o { bool a = 1; bool b = 2; }
            | FIELD_MOVED_TO_EXISTING_ONEOF | ONEOF_FIELD_REMOVED;;";
    check(Format::Protobuf, table, |body| format!("syntax = 'proto3'; message M {{ {body} }}"));
    let table = "
        message M {} => message M { required bool a = 1; } | REQUIRED_FIELD_ADDED | REQUIRED_FIELD_REMOVED;;
        message M { optional bool a = 1; } => message M { required bool a = 1; } | ok | ok;;
        package a; message M {} => package b; message M {} | PACKAGE_CHANGED | PACKAGE_CHANGED;;
        message A {} message B {} => message B {} message A {} service S {} | ok | ok;;";
    check(Format::Protobuf, table, str::to_owned);
}

/// `closed` stands for `additionalProperties: false`.
fn json(text: &str) -> String {
    quoted(&text.replace("closed", "additionalProperties:false"))
}

#[test]
fn a_json_schema_must_accept_all_that_the_writer_accepts() {
    let table = "
        {type:integer} => {type:number,title:T,description:D} | ok | TYPE_NARROWED;;
        {type:integer} => {type:string} | TYPE_CHANGED | TYPE_CHANGED;;
        {type:string} => {} | ok | TYPE_NARROWED;;
        false => {type:string} | ok | TYPE_CHANGED;;
        {type:string} => {type:string,format:email} | ok | ok;;
        {maxLength:3} => {maxLength:4} | ok | MAX_LENGTH_DECREASED;;
        {minLength:3} => {} | ok | MIN_LENGTH_ADDED;;
        {pattern:a} => {} | ok | PATTERN_ADDED;;
        {pattern:a} => {pattern:b} | PATTERN_CHANGED | PATTERN_CHANGED;;
        {minimum:2} => {minimum:1.5} | ok | MINIMUM_INCREASED;;
        {exclusiveMaximum:2} => {maximum:2} | ok | MAXIMUM_DECREASED;;
        {maximum:9007199254740992} => {maximum:9007199254740993} | ok | MAXIMUM_DECREASED;;
        {multipleOf:0.3} => {multipleOf:0.1} | ok | MULTIPLE_OF_CHANGED;;
        {enum:[a]} => {enum:[b,a]} | ok | ENUM_ARRAY_NARROWED;;
        {const:a} => {type:string,maxLength:1} | ok | ENUM_ADDED;;
        {type:boolean} => {enum:[true,false]} | ok | ok;;
        {} => {properties:{a:{type:string}}} | PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL | ok;;
        {} => {properties:{a:{title:T}}} | ok | ok;;
        {closed} => {properties:{a:{type:string}},closed} | ok | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL;;
        {closed} => {properties:{a:false},closed} | ok | ok;;
        {closed} => {} | ok | ADDITIONAL_PROPERTIES_REMOVED;;
        {additionalProperties:{type:integer}} => {additionalProperties:{type:number}}
            | ok | ADDITIONAL_PROPERTIES_NARROWED;;
        {additionalProperties:{type:integer}} => {properties:{a:{type:number}}} | ok | TYPE_NARROWED;;
        {patternProperties:{^a:{type:integer}},closed} => {properties:{ab:{type:number}}} | ok | TYPE_NARROWED;;
        {patternProperties:{^a:{type:integer}}} => {patternProperties:{^a:{type:number}}}
            | ok | PATTERN_PROPERTIES_NARROWED;;
        {properties:{a:{}},required:[a]} => {properties:{a:{}}} | ok | REQUIRED_ATTRIBUTE_ADDED;;
        {properties:{a:{}}} => {properties:{a:{default:1}},required:[a]} | ok | ok;;
        {maxProperties:1} => {maxProperties:2} | ok | MAX_PROPERTIES_DECREASED;;
        {propertyNames:{maxLength:1}} => {propertyNames:{maxLength:2}} | ok | MAX_LENGTH_DECREASED;;
        {dependencies:{a:[b,c]}} => {dependentRequired:{a:[b]}} | ok | REQUIRED_ATTRIBUTE_ADDED;;
        {items:{type:integer}} => {items:{type:number}} | ok | TYPE_NARROWED;;
        {items:[{}],additionalItems:false} => {prefixItems:[{},{type:string}],items:false} | ok | TYPE_CHANGED;;
        {items:[{}]} => {items:[{},{type:string}]} | TYPE_NARROWED | ok;;
        {uniqueItems:true,minItems:1} => {minItems:1} | ok | UNIQUE_ITEMS_ADDED;;
        {contains:{type:integer}} => {contains:{type:number}} | ok | CONTAINS_NARROWED;;
        {type:string} => {oneOf:[{type:null},{type:string}]} | ok | TYPE_NARROWED;;
        {type:[string,integer]} => {anyOf:[{type:integer},{type:string}]} | ok | ok;;
        {anyOf:[{required:[a]},{required:[b]}]} => {anyOf:[{required:[c]},{required:[b]},{required:[a]}]}
            | ok | SUM_TYPE_NARROWED;;
        {allOf:[{minLength:1},{maxLength:2}]} => {allOf:[{maxLength:2}]} | ok | MIN_LENGTH_ADDED;;
        {allOf:[{minLength:1},{maxLength:2}]} => {minLength:1,maxLength:2} | ok | ok;;
        {not:{type:number}} => {not:{type:integer}} | ok | NOT_TYPE_EXTENDED;;
        {if:{required:[a]},then:{required:[b,c]}} => {if:{required:[a]},then:{required:[b]}}
            | ok | REQUIRED_ATTRIBUTE_ADDED;;
        {if:{},then:{if:{},then:{minimum:1}}} => {} | ok | MINIMUM_ADDED;;
        {allOf:[{properties:{a:{}}}],unevaluatedProperties:false}
            => {allOf:[{properties:{a:{},b:{}}}],unevaluatedProperties:false} | ok | UNEVALUATED_NARROWED;;
        {properties:{n:{$ref:#},a:{type:integer}}} => {properties:{n:{$ref:#},a:{type:number}}} | ok | TYPE_NARROWED;;
        {$ref:#/$defs/a,$defs:{a:{type:string}}} => {type:string} | ok | ok;;";
    check(Format::Json, table, json);
}

#[test]
fn a_message_names_the_place_and_the_reason() {
    let faults = |format, reader: &str, writer: &str| parse(format, reader).incompatibilities(&parse(format, writer));
    let nested = |kind: &str| avro(&format!("([{{name:lines,type:[null,{{type:array,items:{kind}}}]}}])"));
    assert_eq!(
        faults(Format::Avro, &nested("int"), &nested("string")),
        ["TYPE_MISMATCH at /lines/items: the reader's int cannot read the writer's string"]
    );
    let nested = |kind: &str| format!("package p; message A {{ message B {{ optional {kind} id = 1; }} }}");
    assert_eq!(
        faults(Format::Protobuf, &nested("int32"), &nested("string")),
        ["FIELD_SCALAR_KIND_CHANGED at /A.B/id: the reader's int32 cannot read the writer's string"]
    );
    let nested =
        |most: u8| json(&format!("{{properties:{{a:{{oneOf:[{{type:null}},{{type:string,maxLength:{most}}}]}}}}}}"));
    assert_eq!(
        faults(Format::Json, &nested(1), &nested(2)),
        ["MAX_LENGTH_DECREASED at /properties/a: the reader allows at most 1, and the writer more"]
    );
    let across = parse(Format::Json, "{}").incompatibilities(&parse(Format::Avro, r#""int""#));
    assert_eq!(across, ["the reader's format is JSON, but the writer's format is AVRO"]);
}

#[test]
fn a_change_inside_a_reference_counts() {
    for (format, text, referenced) in [
        (Format::Avro, avro("F"), [avro("fixed(size:1)"), avro("fixed(size:2)")]),
        (Format::Json, json("{$ref:F}"), [json("{type:string}"), json("{type:null}")]),
        (
            Format::Protobuf,
            "import 'F'; message M { optional F f = 1; }".to_owned(),
            ["bool", "string"].map(|kind| format!("message F {{ optional {kind} a = 1; }}")),
        ),
    ] {
        let [old, new] =
            referenced.map(|one| Schema::parse(format, &text, &[Source { name: "F", text: &one }]).unwrap());
        assert_eq!((new.incompatibilities(&old).len(), new.incompatibilities(&new).len()), (1, 0), "{format:?}");
    }
}
