// SPDX-License-Identifier: Apache-2.0
//! A message's body for people: as indented JSON, as text, as raw Protobuf fields, or as hex.
//!
//! Must not know: where the text is shown. The caller still escapes control characters.
//! Bound: the output has at most about 70 bytes for each byte of the body, so the caller cuts the body first.

use model::varint;
use std::fmt::Write;

/// Deeper levels of JSON get no further indent, and deeper levels of Protobuf appear as bytes.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Json,
    Text,
    Protobuf,
    Hex,
}

/// Every form in which the body can appear, the most fitting form first. Hex is always among the forms.
pub fn forms(body: &[u8]) -> Vec<Form> {
    let text = str::from_utf8(body).ok();
    let is_json = text.is_some_and(|text| {
        text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    });
    let is_printable = text.is_some_and(is_printable);
    let is_protobuf = !body.is_empty() && protobuf(body, DEPTH_MAX).is_some();
    let fits = [
        (Form::Json, is_json),
        (Form::Text, is_printable),
        (Form::Protobuf, is_protobuf),
        (Form::Text, text.is_some() && !is_printable),
        (Form::Hex, true),
    ];
    fits.into_iter().filter(|(_, fits)| *fits).map(|(form, _)| form).collect()
}

/// Shows a body in one of its [`forms`].
pub fn show(body: &[u8], form: Form) -> String {
    match form {
        Form::Json => indented(&unescaped(&String::from_utf8_lossy(body))),
        Form::Text => String::from_utf8_lossy(body).into_owned(),
        Form::Protobuf => protobuf(body, 0).unwrap_or_else(|| hex(body)),
        Form::Hex => hex(body),
    }
}

/// Undoes the escapes that JSON allows but does not need: Python and PHP write `\u5f20`, and PHP writes `\/`.
pub fn unescaped(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let unit = |at: usize| u16::from_str_radix(rest.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        let letter = char::decode_utf16([0, 6].into_iter().map_while(unit)).next().and_then(Result::ok);
        let (letter, bytes) = match letter {
            Some(letter) if !matches!(letter, '"' | '\\') && !super::shell::is_hidden(letter) => {
                (letter, 6 * letter.len_utf16())
            }
            _ if rest.starts_with("\\/") => ('/', 2),
            // An escaped backslash begins no further escape.
            _ if rest.starts_with("\\\\") => {
                out.push('\\');
                ('\\', 2)
            }
            _ => ('\\', 1),
        };
        out.push(letter);
        rest = &rest[bytes..];
    }
    out + rest
}

fn is_printable(text: &str) -> bool {
    !text.chars().any(|letter| letter.is_control() && !matches!(letter, '\n' | '\r' | '\t'))
}

/// Indents valid JSON without parsing the values, so that the order of members and the digits of numbers stay.
fn indented(json: &str) -> String {
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    let mut previous = ' ';
    for letter in json.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || letter != '"', !is_escaped && letter == '\\');
            out.push(letter);
            continue;
        }
        if letter.is_whitespace() {
            continue;
        }
        let has_opened = matches!(previous, '{' | '[');
        let closes = matches!(letter, '}' | ']');
        depth = depth.saturating_sub(usize::from(closes));
        if previous == ',' || has_opened != closes {
            out.push('\n');
            out.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
        }
        out.push(letter);
        match letter {
            '{' | '[' => depth += 1,
            ':' => out.push(' '),
            '"' => in_string = true,
            _ => {}
        }
        previous = letter;
    }
    out
}

/// Lists the fields by number, as `protoc --decode_raw` does. `None` unless the bytes are whole fields.
///
/// Source: the Protocol Buffers guide, "Encoding".
fn protobuf(mut rest: &[u8], depth: usize) -> Option<String> {
    let mut out = String::new();
    let indent = "  ".repeat(depth);
    while !rest.is_empty() {
        let tag = varint::read_u32(&mut rest).filter(|tag| tag >> 3 > 0)?;
        let value = match tag & 7 {
            0 => format!(": {}", varint::read_u64(&mut rest)?),
            1 => format!(": {:#018x}", u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?)),
            5 => format!(": {:#010x}", u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?)),
            2 => {
                let length = varint::read_u32(&mut rest)? as usize;
                let inner = rest.split_off(..length)?;
                let text = str::from_utf8(inner).ok().filter(|text| !text.contains(char::is_control));
                let nested = (text.is_none() && depth < DEPTH_MAX).then(|| protobuf(inner, depth + 1)).flatten();
                match (text, nested) {
                    (Some(text), _) => format!(": {text:?}"),
                    (None, Some(fields)) => format!(" {{\n{fields}{indent}}}"),
                    (None, None) => format!(": \"{}\"", inner.escape_ascii()),
                }
            }
            _ => return None,
        };
        writeln!(out, "{indent}{}{value}", tag >> 3).ok()?;
    }
    Some(out)
}

fn hex(body: &[u8]) -> String {
    let line = |(number, bytes): (usize, &[u8])| {
        let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let letters = bytes.iter().map(|byte| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' });
        format!("{:06x}  {:47}  {}\n", number * 16, digits.join(" "), letters.collect::<String>())
    };
    body.chunks(16).enumerate().map(line).collect()
}
