// SPDX-License-Identifier: Apache-2.0
//! Functions of texts and bytes.

use crate::kernel::{Operand, Row, builtin, by_row, by_row_with_nulls};
use base64::prelude::{BASE64_STANDARD, Engine};
use datafusion::arrow::datatypes::DataType::{Binary, BinaryView, Int32, Int64, LargeBinary, Utf8};
use datafusion::common::{Result, exec_err};
use datafusion::functions::string;

pub(crate) const DECLARED: &str = "format quote_ident quote_literal quote_nullable split_index";

/// PostgreSQL's key words that need quotes in some place.
const KEY_WORDS: &str = "\
    all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case \
    cast char character check coalesce collate collation column concurrently constraint create cross current_catalog \
    current_date current_role current_schema current_time current_timestamp current_user dec decimal default \
    deferrable desc distinct do else end except exists extract false fetch float for foreign freeze from full grant \
    greatest group grouping having ilike in initially inner inout int integer intersect interval into is isnull join \
    lateral leading least left like limit localtime localtimestamp national natural nchar none normalize not notnull \
    null nullif numeric offset on only or order out outer overlaps overlay placing position precision primary real \
    references returning right row select session_user setof similar smallint some substring symmetric table \
    tablesample then time timestamp to trailing treat trim true union unique user using values varchar variadic \
    verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse \
    xmlpi xmlroot xmlserialize xmltable";

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let outputs = || operands.iter().map(Operand::output).collect::<Vec<_>>();
    Ok(Some(match (name, operands) {
        ("concat", _) if !operands.iter().all(Operand::is_text) => builtin(&string::concat(), &outputs())?,
        ("concat_ws", _) if !operands.iter().all(Operand::is_text) => builtin(&string::concat_ws(), &outputs())?,
        ("format", [_, ..]) => by_row_with_nulls(name, outputs(), Utf8, |row| {
            row.optional_text(0).map(|text| format(text, row)).transpose()
        }),
        ("quote_ident", [_]) => by_row(name, outputs(), Utf8, |row| Ok(Some(quote_ident(row.text(0))))),
        ("quote_literal", [value]) => {
            by_row(name, [value.to(&Utf8)?], Utf8, |row| Ok(Some(literal(Some(row.text(0))))))
        }
        ("quote_nullable", [value]) => {
            by_row_with_nulls(name, [value.to(&Utf8)?], Utf8, |row| Ok(Some(literal(row.optional_text(0)))))
        }
        ("replace", [_, old, _]) if old.quoted().is_none_or(str::is_empty) => by_row(name, outputs(), Utf8, |row| {
            let [text, old, new] = [0, 1, 2].map(|at| row.text(at));
            Ok(Some(if old.is_empty() { text.to_owned() } else { text.replace(old, new) }))
        }),
        ("chr", [code]) => by_row(name, [code.to(&Int64)?], Utf8, |row| {
            match u32::try_from(row.integer(0)).ok().and_then(char::from_u32) {
                None | Some('\0') => exec_err!("The argument of chr() is no character."),
                Some(letter) => Ok(Some(letter.to_string())),
            }
        }),
        ("character_length", [bytes]) if matches!(bytes.kind, Binary | LargeBinary | BinaryView) => {
            by_row(name, [bytes.arrow_cast(&Binary)], Int32, |row| Ok(Some(row.bytes(0).len() as i32)))
        }
        ("to_hex", [value]) if value.kind == Int32 || value.integer().is_some_and(|own| i32::try_from(own).is_ok()) => {
            by_row(name, [value.to(&Int64)?], Utf8, |row| Ok(Some(format!("{:x}", row.integer(0) as i32))))
        }
        ("encode", [bytes, encoding]) if encoding.quoted() == Some("base64") => {
            by_row(name, [bytes.arrow_cast(&Binary)], Utf8, |row| {
                // A line break follows each 76 letters, which hold 57 bytes.
                let line = |bytes: &[u8]| BASE64_STANDARD.encode(bytes) + if bytes.len() == 57 { "\n" } else { "" };
                Ok(Some(row.bytes(0).chunks(57).map(line).collect::<String>()))
            })
        }
        ("decode", [text, encoding]) if encoding.quoted() == Some("base64") && text.is_text() => {
            let line = builtin(&string::replace(), &[text.clone(), Operand::constant("\n"), Operand::constant("")])?;
            builtin(&datafusion::functions::encoding::decode(), &[line, encoding.clone()])?
        }
        // Flink's function counts from 0, and an empty separator stands for any whitespace.
        ("split_index", [text, separator, index]) if !separator.kind.is_numeric() => {
            by_row(name, [text.to(&Utf8)?, separator.to(&Utf8)?, index.to(&Int64)?], Utf8, |row| {
                let part = |index| match row.text(1).as_bytes() {
                    _ if row.text(0).is_empty() => None,
                    [] => row.text(0).split(char::is_whitespace).nth(index),
                    [letter] => row.text(0).split(char::from(*letter)).nth(index),
                    _ => row.text(0).split(row.text(1)).nth(index),
                };
                Ok(usize::try_from(row.integer(2)).ok().and_then(part).map(str::to_owned))
            })
        }
        _ => return Ok(None),
    }))
}

/// A name as SQL's text, with quotes only where PostgreSQL needs them.
pub fn quote_ident(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| matches!(letter, 'a'..='z' | '0'..='9' | '_'))
        && !KEY_WORDS.split(' ').any(|word| word == name);
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn literal(text: Option<&str>) -> String {
    let Some(text) = text else { return "NULL".to_owned() };
    format!("{}'{}'", if text.contains('\\') { "E" } else { "" }, text.replace('\\', "\\\\").replace('\'', "''"))
}

/// A specifier is `%[position$][-][width]type`.
fn format(mut template: &str, row: &Row) -> Result<String> {
    let mut result = String::new();
    let mut position = 0;
    while let Some((plain, specifier)) = template.split_once('%') {
        result += plain;
        if let Some(rest) = specifier.strip_prefix('%') {
            result.push('%');
            template = rest;
            continue;
        }
        let rest = specifier.trim_start_matches(|letter| matches!(letter, '0'..='9' | '$' | '-'));
        let options = &specifier[..specifier.len() - rest.len()];
        let (written, width) = options.split_once('$').unwrap_or(("", options));
        position = if written.is_empty() { position + 1 } else { written.parse().unwrap_or(0) };
        if !(1..row.count()).contains(&position) {
            return exec_err!("format() has too few arguments.");
        }
        let text = match (rest.chars().next(), row.optional_text(position)) {
            (Some('s'), text) => text.unwrap_or_default().to_owned(),
            (Some('L'), text) => literal(text),
            (Some('I'), Some(name)) => quote_ident(name),
            _ => return exec_err!("format() takes %s, %L, and %I for a name that is not null."),
        };
        result += &match width.trim_start_matches('-').parse::<u16>().map(usize::from) {
            _ if width.is_empty() => text,
            Ok(count) if width.starts_with('-') => format!("{text:<count$}"),
            Ok(count) => format!("{text:>count$}"),
            Err(_) => return exec_err!("A width in format() is out of range."),
        };
        template = &rest[1..];
    }
    Ok(result + template)
}
