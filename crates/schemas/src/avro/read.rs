// SPDX-License-Identifier: Apache-2.0
//! Walks Avro's binary encoding without building values.
//!
//! Owns: the checks of every length, index and count, and the events of a value.
//! Must not know: a reader's schema.

use super::{Avro, Meaning, Node};
use crate::bounds::{Steps, VALUE_DEPTH_MAX, too_deep};
use crate::errors::Invalid;
use crate::events::{Ignore, Scalar, Visitor, unscaled};
use crate::input::{Input, utf8};

impl Avro {
    pub(crate) fn validate(&self, body: &[u8]) -> Result<(), Invalid> {
        self.visit(body, &mut Ignore)
    }

    pub(crate) fn visit<V: Visitor + ?Sized>(&self, body: &[u8], visitor: &mut V) -> Result<(), Invalid> {
        let steps = Steps(self.allowance.steps(body.len()));
        let mut reader = Reader { nodes: &self.nodes, input: Input(body), steps };
        reader.value(self.root, 0, visitor)?;
        match reader.input.0.len() {
            0 => Ok(()),
            left => Err(Invalid::new(format_args!("{left} of the {} bytes follow the value", body.len()))),
        }
    }
}

struct Reader<'a> {
    nodes: &'a [Node],
    input: Input<'a>,
    steps: Steps,
}

impl<'a> Reader<'a> {
    fn value<V: Visitor + ?Sized>(&mut self, node: usize, depth: usize, visitor: &mut V) -> Result<(), Invalid> {
        self.steps.spend(1)?;
        let mut uuid_text = [0; 36];
        let scalar = match &self.nodes[node] {
            Node::Null => Scalar::Null,
            Node::Boolean => match self.input.array()? {
                [byte @ (0 | 1)] => Scalar::Boolean(byte == 1),
                [byte] => return Err(Invalid::new(format_args!("the byte {byte} is no boolean"))),
            },
            Node::Int(meaning) => match i32::try_from(self.input.signed()?) {
                Ok(value) => integer(value.into(), *meaning),
                Err(_) => return Err(Invalid::new("the number is too large for an int")),
            },
            Node::Long(meaning) => integer(self.input.signed()?, *meaning),
            Node::Float => Scalar::Float(f32::from_le_bytes(self.input.array()?)),
            Node::Double => Scalar::Double(f64::from_le_bytes(self.input.array()?)),
            Node::Text => Scalar::Text(utf8(self.bytes()?)?),
            Node::Bytes(meaning) => binary(self.bytes()?, *meaning)?,
            Node::Fixed { meaning: Meaning::Uuid, .. } => Scalar::Text(uuid(self.input.array()?, &mut uuid_text)?),
            Node::Fixed { size, meaning, .. } => binary(self.input.take(*size as u64)?, *meaning)?,
            Node::Enum { symbols, .. } => Scalar::Text(self.choice(symbols, "enum has no symbol")?.as_str()),
            // A union holds no union, so the depth still bounds the recursion.
            Node::Union(branches) => {
                let branch = *self.choice(branches, "union has no branch")?;
                return self.value(branch, depth, visitor);
            }
            Node::Record { .. } | Node::Array(_) | Node::Map(_) if depth == VALUE_DEPTH_MAX => return Err(too_deep()),
            Node::Record { fields, .. } => {
                visitor.begin_object();
                for field in fields {
                    self.field(&field.name, field.node, depth + 1, visitor)?;
                }
                visitor.end_object();
                return Ok(());
            }
            Node::Array(item) => {
                visitor.begin_list();
                self.blocks(|reader, index| reader.value(*item, depth + 1, visitor).map_err(|bad| bad.in_item(index)))?;
                visitor.end_list();
                return Ok(());
            }
            Node::Map(value) => {
                visitor.begin_object();
                self.blocks(|reader, _| {
                    let key = utf8(reader.bytes()?)?;
                    reader.field(key, *value, depth + 1, visitor)
                })?;
                visitor.end_object();
                return Ok(());
            }
        };
        visitor.scalar(scalar);
        Ok(())
    }

    #[inline]
    fn field<V: Visitor + ?Sized>(
        &mut self,
        name: &str,
        node: usize,
        depth: usize,
        visitor: &mut V,
    ) -> Result<(), Invalid> {
        let is_wanted = visitor.field(name, None);
        let result = if is_wanted { self.value(node, depth, visitor) } else { self.value(node, depth, &mut Ignore) };
        result.map_err(|bad| bad.in_field(name))
    }

    /// Reads the items of an array or a map. Each item spends a step, so an announced count cannot prolong the loop.
    fn blocks(&mut self, mut item: impl FnMut(&mut Self, usize) -> Result<(), Invalid>) -> Result<(), Invalid> {
        let mut index = 0;
        loop {
            let count = self.input.signed()?;
            if count == 0 {
                return Ok(());
            }
            let announced_bytes = if count < 0 { Some(self.input.signed()?) } else { None };
            let bytes_before = self.input.0.len();
            for _ in 0..count.unsigned_abs() {
                item(self, index)?;
                index += 1;
            }
            // A reader that skips the block trusts this size.
            if announced_bytes.is_some_and(|bytes| bytes != (bytes_before - self.input.0.len()) as i64) {
                return Err(Invalid::new("a block's size differs from the size of its items"));
            }
        }
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'a [u8], Invalid> {
        let count = u64::try_from(self.input.signed()?).map_err(|_| Invalid::new("a length is negative"))?;
        self.input.take(count)
    }

    #[inline]
    fn choice<T>(&mut self, choices: &'a [T], complaint: &str) -> Result<&'a T, Invalid> {
        let index = self.input.signed()?;
        let chosen = usize::try_from(index).ok().and_then(|index| choices.get(index));
        chosen.ok_or_else(|| Invalid::new(format_args!("the {complaint} {index}")))
    }
}

#[inline]
fn integer(value: i64, meaning: Meaning) -> Scalar<'static> {
    match meaning {
        Meaning::Date => Scalar::Date(value as i32),
        Meaning::TimeMillis => Scalar::TimeMicros(value * 1000),
        Meaning::TimeMicros => Scalar::TimeMicros(value),
        // Writers use the largest long for "never".
        Meaning::TimestampMillis => Scalar::TimestampMicros(value.saturating_mul(1000)),
        Meaning::TimestampMicros => Scalar::TimestampMicros(value),
        Meaning::TimestampNanos => Scalar::TimestampMicros(value.div_euclid(1000)),
        Meaning::Plain | Meaning::Decimal { .. } | Meaning::Uuid => Scalar::Long(value),
    }
}

#[inline]
fn binary(bytes: &[u8], meaning: Meaning) -> Result<Scalar<'_>, Invalid> {
    let Meaning::Decimal { scale, .. } = meaning else { return Ok(Scalar::Bytes(bytes)) };
    let unscaled = unscaled(bytes).ok_or_else(|| Invalid::new("the decimal has over 38 digits"))?;
    Ok(Scalar::Decimal { unscaled, scale })
}

fn uuid(bytes: [u8; 16], text: &mut [u8; 36]) -> Result<&str, Invalid> {
    let mut digits = bytes.into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    for (at, letter) in text.iter_mut().enumerate() {
        let digit = if matches!(at, 8 | 13 | 18 | 23) { None } else { digits.next() };
        *letter = digit.map_or(b'-', |digit| b"0123456789abcdef"[usize::from(digit)]);
    }
    utf8(text)
}
