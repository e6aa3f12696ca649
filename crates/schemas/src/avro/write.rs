// SPDX-License-Identifier: Apache-2.0
//! Encodes a JSON value by an Avro schema. Source: Avro 1.12, "Binary Encoding" and "Logical Types".
//!
//! Invariant: a value that the schema cannot hold is an error. No field and no digit of a decimal is dropped; only a
//! time loses the part below its type's unit.

use super::{Avro, Field, Meaning, Node};
use base64::Engine;
use chrono::{DateTime, NaiveDate, NaiveTime};
use serde_json::from_str;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// A value is refused beyond this depth, or after this many steps. Unions of records can multiply the steps.
const DEPTH_MAX: usize = 64;
const STEPS_MAX: usize = 1 << 22;

type Object<'a> = BTreeMap<String, &'a RawValue>;

/// A JSON text within the whole value.
#[derive(Clone, Copy)]
struct Part<'a> {
    json: &'a str,
    depth: usize,
    /// A schema spells a default without its logical type, and bytes as the letters U+0000 to U+00FF.
    is_default: bool,
}

struct Writer<'a> {
    nodes: &'a [Node],
    out: Vec<u8>,
    step_count: usize,
}

impl Avro {
    pub(crate) fn encode_json(&self, json: &str) -> Result<Vec<u8>, String> {
        let mut writer = Writer { nodes: &self.nodes, out: Vec::new(), step_count: 0 };
        writer.value(self.root, Part { json, depth: 0, is_default: false })?;
        Ok(writer.out)
    }
}

impl Writer<'_> {
    fn value(&mut self, node: usize, part: Part) -> Result<(), String> {
        self.step_count += 1;
        if part.depth > DEPTH_MAX || self.step_count > STEPS_MAX {
            return Err("the value is too large or too deep".to_owned());
        }
        let node = &self.nodes[node];
        let unfit = || format!("{:.40} does not fit the type {}", part.json, node.label());
        match node {
            Node::Record { fields, .. } => self.record(fields, from_str(part.json).map_err(|_| unfit())?, part),
            Node::Array(item) => {
                let items: Vec<&RawValue> = from_str(part.json).map_err(|_| unfit())?;
                self.block(items.iter().map(|json| (None, part.inner(json.get()))), *item)
            }
            Node::Map(value) => {
                let entries: Object = from_str(part.json).map_err(|_| unfit())?;
                self.block(entries.iter().map(|(key, json)| (Some(key), part.inner(json.get()))), *value)
            }
            Node::Union(branches) => {
                let start = self.out.len();
                let mut reason = unfit();
                for (index, branch) in branches.iter().enumerate() {
                    self.out.truncate(start);
                    self.long(index as i64);
                    match self.value(*branch, part.inner(part.json)) {
                        Ok(()) => return Ok(()),
                        Err(_) if matches!(self.nodes[*branch], Node::Null) => {}
                        Err(why) => reason = why,
                    }
                }
                Err(reason)
            }
            scalar => self.scalar(scalar, part).ok_or_else(unfit),
        }
    }

    fn record(&mut self, fields: &[Field], mut given: Object, part: Part) -> Result<(), String> {
        for Field { name, node, default, .. } in fields {
            let value = match (given.remove(name), default) {
                (Some(json), _) => part.inner(json.get()),
                (None, Some(default)) => Part { is_default: true, ..part.inner(default) },
                (None, None) => part.inner("null"),
            };
            self.value(*node, value).map_err(|why| format!("{name}: {why}"))?;
        }
        given.keys().next().map_or(Ok(()), |name| Err(format!("the schema has no field {name:?}")))
    }

    fn block<'a>(
        &mut self,
        items: impl ExactSizeIterator<Item = (Option<&'a String>, Part<'a>)>,
        node: usize,
    ) -> Result<(), String> {
        if items.len() > 0 {
            self.long(items.len() as i64);
        }
        for (key, part) in items {
            if let Some(key) = key {
                self.sized(key.as_bytes());
            }
            self.value(node, part)?;
        }
        self.long(0);
        Ok(())
    }

    fn scalar(&mut self, node: &Node, part: Part) -> Option<()> {
        match node {
            Node::Null => from_str::<()>(part.json).ok()?,
            Node::Boolean => self.out.push(from_str::<bool>(part.json).ok()?.into()),
            Node::Int(meaning) => self.long(i32::try_from(part.integer(*meaning)?).ok()?.into()),
            Node::Long(meaning) => self.long(part.integer(*meaning)?),
            Node::Float => self.out.extend(part.json.parse::<f32>().ok().filter(|it| it.is_finite())?.to_le_bytes()),
            Node::Double => self.out.extend(from_str::<f64>(part.json).ok()?.to_le_bytes()),
            Node::Text => self.sized(part.text()?.as_bytes()),
            Node::Bytes(meaning) => self.sized(&part.bytes(*meaning, 0)?),
            Node::Fixed { size, meaning, .. } => {
                self.out.extend(part.bytes(*meaning, *size).filter(|bytes| bytes.len() == *size)?);
            }
            Node::Enum { symbols, .. } => {
                let text = part.text()?;
                self.long(symbols.iter().position(|symbol| *symbol == text)? as i64);
            }
            Node::Record { .. } | Node::Array(_) | Node::Map(_) | Node::Union(_) => return None,
        }
        Some(())
    }

    fn sized(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.out.extend(bytes);
    }

    fn long(&mut self, value: i64) {
        let mut zigzag = ((value << 1) ^ (value >> 63)) as u64;
        while zigzag >= 0x80 {
            self.out.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.out.push(zigzag as u8);
    }
}

impl Part<'_> {
    fn inner(self, json: &str) -> Part<'_> {
        Part { json, depth: self.depth + 1, is_default: self.is_default }
    }

    fn text(self) -> Option<String> {
        from_str(self.json).ok()
    }

    fn integer(self, meaning: Meaning) -> Option<i64> {
        let time = || Some(self.text()?.parse::<NaiveTime>().ok()? - NaiveTime::MIN);
        let moment = || DateTime::parse_from_rfc3339(&self.text()?).ok();
        match if self.is_default { Meaning::Plain } else { meaning } {
            Meaning::Date => Some(self.text()?.parse::<NaiveDate>().ok()?.to_epoch_days().into()),
            Meaning::TimeMillis => Some(time()?.num_milliseconds()),
            Meaning::TimeMicros => time()?.num_microseconds(),
            Meaning::TimestampMillis => Some(moment()?.timestamp_millis()),
            Meaning::TimestampMicros => Some(moment()?.timestamp_micros()),
            Meaning::TimestampNanos => moment()?.timestamp_nanos_opt(),
            Meaning::Plain | Meaning::Decimal { .. } | Meaning::Uuid => from_str(self.json).ok(),
        }
    }

    /// A decimal gets at least `bytes_min` bytes, and at most 16.
    fn bytes(self, meaning: Meaning, bytes_min: usize) -> Option<Vec<u8>> {
        match meaning {
            _ if self.is_default => self.text()?.chars().map(|letter| u8::try_from(letter).ok()).collect(),
            Meaning::Decimal { precision, scale } => {
                let (whole, fraction) = self.json.split_once('.').unwrap_or((self.json, ""));
                let scale = usize::try_from(scale).ok()?;
                let fraction = Some(fraction.trim_end_matches('0')).filter(|digits| digits.len() <= scale)?;
                let unscaled: i128 = format!("{whole}{fraction:0<scale$}").parse().ok()?;
                let sign_bits = if unscaled < 0 { unscaled.leading_ones() } else { unscaled.leading_zeros() };
                let skipped = ((sign_bits as usize - 1) / 8).min(16usize.saturating_sub(bytes_min));
                let fits = unscaled.unsigned_abs() < 10u128.checked_pow(precision.into())?;
                fits.then(|| unscaled.to_be_bytes()[skipped..].to_vec())
            }
            Meaning::Uuid => {
                let digits = Some(self.text()?.replace('-', "")).filter(|digits| digits.len() == 32)?;
                Some(u128::from_str_radix(&digits, 16).ok()?.to_be_bytes().to_vec())
            }
            _ => base64::engine::general_purpose::STANDARD.decode(self.text()?).ok(),
        }
    }
}
