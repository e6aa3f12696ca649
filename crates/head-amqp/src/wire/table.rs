// SPDX-License-Identifier: Apache-2.0
//! Field tables and arrays: slices of the input, validated once and then iterated in place.
//!
//! ```text
//! table   length u32 | (name short string | tag u8 | value)*
//! array   length u32 | (tag u8 | value)*
//! ```
//! A [`Table`] holds the bytes after the length. Tags follow RabbitMQ, not the specification: `s` is a 16-bit integer,
//! not a short string. Strings (`S`) and byte strings (`x`) stay distinct.
//!
//! Invariant: a `Table` or `Array` is well formed and at most [`NESTING_MAX`] deep, so iteration cannot fail and
//! recursion is bounded.

use super::{Malformed, ShortString};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::fmt;

/// Nesting limit, counting the outermost level; deeper input is malformed. RabbitMQ has no limit. The deepest known
/// use, `x-death`, nests three levels.
pub const NESTING_MAX: usize = 64;

/// Named fields in wire order. Names may repeat.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Table(Bytes);

/// Values in order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Array(Bytes);

/// A field with its value still encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawField<'a> {
    pub name: &'a [u8],
    pub tag: u8,
    /// The value, without the length that precedes texts, arrays and tables.
    pub value: &'a [u8],
}

impl RawField<'_> {
    /// Encodes the field as a table entry.
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.name.len() as u8);
        out.put_slice(self.name);
        out.put_u8(self.tag);
        if !matches!(extent(self.tag), Ok(Extent::Fixed(_))) {
            out.put_u32(self.value.len() as u32);
        }
        out.put_slice(self.value);
    }
}

/// A decoded value. Each variant lists its wire tag.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `t`
    Bool(bool),
    /// `b`
    I8(i8),
    /// `B`
    U8(u8),
    /// `s`
    I16(i16),
    /// `u`
    U16(u16),
    /// `I`
    I32(i32),
    /// `i`
    U32(u32),
    /// `l`, and `L` from some clients
    I64(i64),
    /// `f`
    F32(f32),
    /// `d`
    F64(f64),
    /// `D`: `value` divided by 10 to the power of `scale`
    Decimal { scale: u8, value: u32 },
    /// `S`: text, UTF-8 by convention
    String(Bytes),
    /// `x`: bytes
    Binary(Bytes),
    /// `A`
    Array(Array),
    /// `T`: seconds since 1970-01-01 UTC
    Timestamp(u64),
    /// `F`
    Table(Table),
    /// `V`: no value; a headers exchange tests only for the field's presence
    Void,
}

impl Table {
    /// The empty table.
    pub const EMPTY: Table = Table(Bytes::new());

    /// Validates an encoded table without its length prefix.
    ///
    /// # Errors
    /// [`Malformed`]: the encoding is invalid.
    pub fn new(fields: Bytes) -> Result<Table, Malformed> {
        check(&fields, Container::Table)?;
        Ok(Table(fields))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A deep copy for long-lived values, which must not pin the input buffer.
    #[must_use]
    pub fn detached(&self) -> Table {
        Table(Bytes::copy_from_slice(&self.0))
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Turns a borrowed part, such as [`RawField::value`], into shared bytes that can outlive the table.
    pub fn slice_ref(&self, part: &[u8]) -> Bytes {
        self.0.slice_ref(part)
    }

    /// Every field, in order.
    pub fn iter(&self) -> impl Iterator<Item = (ShortString, Value)> + use<> {
        let mut rest = self.0.clone();
        std::iter::from_fn(move || {
            let name = name(&mut rest)?;
            Some((name, value(&mut rest)?))
        })
    }

    /// Every field in order, without decoding values.
    pub fn raw(&self) -> impl Iterator<Item = RawField<'_>> {
        self.raw_from().map(|(field, _)| field)
    }

    /// Like `raw`, but also yields the table's bytes from each field's tag on.
    fn raw_from(&self) -> impl Iterator<Item = (RawField<'_>, &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (name_bytes, after) = rest.split_first()?;
            let (name, tagged) = after.split_at_checked(usize::from(*name_bytes))?;
            let (tag, after) = tagged.split_first()?;
            let (value, after) = match extent(*tag).ok()? {
                Extent::Fixed(length) => after.split_at_checked(length)?,
                Extent::Sized | Extent::Nested(_) => {
                    let (length, after) = after.split_first_chunk::<4>()?;
                    after.split_at_checked(u32::from_be_bytes(*length) as usize)?
                }
            };
            rest = after;
            Some((RawField { name, tag: *tag, value }, tagged))
        })
    }

    /// The first field of that name.
    pub fn get(&self, wanted: &str) -> Option<Value> {
        let (_, tagged) = self.raw_from().find(|(field, _)| field.name == wanted.as_bytes())?;
        value(&mut self.0.slice_ref(tagged))
    }
}

impl Array {
    /// The empty array.
    pub const EMPTY: Array = Array(Bytes::new());

    /// Validates an encoded array without its length prefix.
    ///
    /// # Errors
    /// [`Malformed`]: the encoding is invalid.
    pub fn new(values: Bytes) -> Result<Array, Malformed> {
        check(&values, Container::Array)?;
        Ok(Array(values))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Every value, in order.
    pub fn iter(&self) -> impl Iterator<Item = Value> + use<> {
        let mut rest = self.0.clone();
        std::iter::from_fn(move || value(&mut rest))
    }
}

/// Builds a table or an array.
#[derive(Debug, Default)]
pub struct TableWriter {
    out: BytesMut,
}

impl TableWriter {
    pub fn new() -> TableWriter {
        TableWriter::default()
    }

    /// Appends a table field.
    #[must_use]
    pub fn field(mut self, name: &str, value: &Value) -> TableWriter {
        let name = ShortString::from(name);
        self.out.put_u8(name.as_bytes().len() as u8);
        self.out.put_slice(name.as_bytes());
        self.value(value)
    }

    /// Appends a field whose value is already encoded.
    #[must_use]
    pub fn raw(mut self, field: &RawField<'_>) -> TableWriter {
        field.put(&mut self.out);
        self
    }

    /// Appends already encoded fields.
    #[must_use]
    pub fn fields(mut self, written: &[u8]) -> TableWriter {
        self.out.put_slice(written);
        self
    }

    /// Appends an array element.
    #[must_use]
    pub fn value(mut self, value: &Value) -> TableWriter {
        put(&mut self.out, value);
        self
    }

    /// Appends a string field.
    #[must_use]
    pub fn string(self, name: &str, text: &str) -> TableWriter {
        self.field(name, &Value::String(Bytes::copy_from_slice(text.as_bytes())))
    }

    /// Finishes a table. The result is empty if nested too deeply.
    pub fn table(self) -> Table {
        Table::new(self.out.freeze()).unwrap_or_default()
    }

    /// Finishes an array. The result is empty if nested too deeply.
    pub fn array(self) -> Array {
        Array::new(self.out.freeze()).unwrap_or_default()
    }
}

fn put(out: &mut BytesMut, value: &Value) {
    let sized = |out: &mut BytesMut, tag: u8, bytes: &[u8]| {
        out.put_u8(tag);
        out.put_u32(bytes.len() as u32);
        out.put_slice(bytes);
    };
    match value {
        Value::Bool(value) => out.put_slice(&[b't', u8::from(*value)]),
        Value::I8(value) => {
            out.put_u8(b'b');
            out.put_i8(*value);
        }
        Value::U8(value) => out.put_slice(&[b'B', *value]),
        Value::I16(value) => {
            out.put_u8(b's');
            out.put_i16(*value);
        }
        Value::U16(value) => {
            out.put_u8(b'u');
            out.put_u16(*value);
        }
        Value::I32(value) => {
            out.put_u8(b'I');
            out.put_i32(*value);
        }
        Value::U32(value) => {
            out.put_u8(b'i');
            out.put_u32(*value);
        }
        Value::I64(value) => {
            out.put_u8(b'l');
            out.put_i64(*value);
        }
        Value::F32(value) => {
            out.put_u8(b'f');
            out.put_f32(*value);
        }
        Value::F64(value) => {
            out.put_u8(b'd');
            out.put_f64(*value);
        }
        Value::Decimal { scale, value } => {
            out.put_slice(&[b'D', *scale]);
            out.put_u32(*value);
        }
        Value::String(text) => sized(out, b'S', text),
        Value::Binary(bytes) => sized(out, b'x', bytes),
        Value::Array(array) => sized(out, b'A', array.as_bytes()),
        Value::Timestamp(value) => {
            out.put_u8(b'T');
            out.put_u64(*value);
        }
        Value::Table(table) => sized(out, b'F', table.as_bytes()),
        Value::Void => out.put_u8(b'V'),
    }
}

/// The kind of container being validated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Table,
    Array,
}

/// A value's size by tag: fixed, length-prefixed, or a length-prefixed container.
enum Extent {
    Fixed(usize),
    Sized,
    Nested(Container),
}

fn extent(tag: u8) -> Result<Extent, Malformed> {
    Ok(match tag {
        b'V' => Extent::Fixed(0),
        b't' | b'b' | b'B' => Extent::Fixed(1),
        b's' | b'u' => Extent::Fixed(2),
        b'I' | b'i' | b'f' => Extent::Fixed(4),
        b'D' => Extent::Fixed(5),
        b'l' | b'L' | b'd' | b'T' => Extent::Fixed(8),
        b'S' | b'x' => Extent::Sized,
        b'A' => Extent::Nested(Container::Array),
        b'F' => Extent::Nested(Container::Table),
        tag => return Err(Malformed::FieldType(tag)),
    })
}

/// Validates in one pass. A fixed array tracks the open containers, so nesting cannot overflow the call stack.
fn check(bytes: &[u8], outermost: Container) -> Result<(), Malformed> {
    let mut open = [(bytes.len(), outermost); NESTING_MAX];
    let mut depth = 0;
    let mut at = 0;
    loop {
        let (end, inside) = open[depth];
        if at == end {
            let Some(outer) = depth.checked_sub(1) else { return Ok(()) };
            depth = outer;
            continue;
        }
        // A value must end within its own container, even if more bytes follow.
        let here = &bytes[..end];
        if inside == Container::Table {
            let name_bytes = usize::from(*here.get(at).ok_or(Malformed::Short)?);
            at += 1 + name_bytes;
        }
        let tag = *here.get(at).ok_or(Malformed::Short)?;
        at += 1;
        match extent(tag)? {
            Extent::Fixed(length) => at += length,
            Extent::Sized => at += 4 + sized(here, at)?,
            Extent::Nested(inside) => {
                let end = at + 4 + sized(here, at)?;
                depth += 1;
                *open.get_mut(depth).ok_or(Malformed::TooDeep)? = (end, inside);
                at += 4;
            }
        }
        if at > end {
            return Err(Malformed::Short);
        }
    }
}

/// Reads the length at `at` and checks that enough bytes follow.
fn sized(here: &[u8], at: usize) -> Result<usize, Malformed> {
    let length = here.get(at..).and_then(|rest| rest.first_chunk::<4>()).ok_or(Malformed::Short)?;
    let length = u32::from_be_bytes(*length) as usize;
    if length > here.len() - at - 4 { Err(Malformed::Length) } else { Ok(length) }
}

/// Returns `None` only at the end, because the table is already validated.
fn name(rest: &mut Bytes) -> Option<ShortString> {
    let length = usize::from(rest.try_get_u8().ok()?);
    (length <= rest.len()).then(|| rest.split_to(length)).and_then(ShortString::new)
}

fn value(rest: &mut Bytes) -> Option<Value> {
    let tag = rest.try_get_u8().ok()?;
    Some(match tag {
        b't' => Value::Bool(rest.try_get_u8().ok()? != 0),
        b'b' => Value::I8(rest.try_get_i8().ok()?),
        b'B' => Value::U8(rest.try_get_u8().ok()?),
        b's' => Value::I16(rest.try_get_i16().ok()?),
        b'u' => Value::U16(rest.try_get_u16().ok()?),
        b'I' => Value::I32(rest.try_get_i32().ok()?),
        b'i' => Value::U32(rest.try_get_u32().ok()?),
        b'l' | b'L' => Value::I64(rest.try_get_i64().ok()?),
        b'f' => Value::F32(rest.try_get_f32().ok()?),
        b'd' => Value::F64(rest.try_get_f64().ok()?),
        b'D' => Value::Decimal { scale: rest.try_get_u8().ok()?, value: rest.try_get_u32().ok()? },
        b'S' => Value::String(sized_slice(rest)?),
        b'x' => Value::Binary(sized_slice(rest)?),
        b'A' => Value::Array(Array(sized_slice(rest)?)),
        b'T' => Value::Timestamp(rest.try_get_u64().ok()?),
        b'F' => Value::Table(Table(sized_slice(rest)?)),
        b'V' => Value::Void,
        _ => return None,
    })
}

fn sized_slice(rest: &mut Bytes) -> Option<Bytes> {
    let length = rest.try_get_u32().ok()? as usize;
    (length <= rest.len()).then(|| rest.split_to(length))
}

impl Value {
    /// The type's name in RabbitMQ's error texts.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Bool(_) => "bool",
            Value::I8(_) => "byte",
            Value::U8(_) => "unsignedbyte",
            Value::I16(_) => "short",
            Value::U16(_) => "unsignedshort",
            Value::I32(_) => "signedint",
            Value::U32(_) => "unsignedint",
            Value::I64(_) => "long",
            Value::F32(_) => "float",
            Value::F64(_) => "double",
            Value::Decimal { .. } => "decimal",
            Value::String(_) => "longstr",
            Value::Binary(_) => "binary",
            Value::Array(_) => "array",
            Value::Timestamp(_) => "timestamp",
            Value::Table(_) => "table",
            Value::Void => "void",
        }
    }

    /// The value of an integer of any width.
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Value::I8(value) => Some(i64::from(*value)),
            Value::U8(value) => Some(i64::from(*value)),
            Value::I16(value) => Some(i64::from(*value)),
            Value::U16(value) => Some(i64::from(*value)),
            Value::I32(value) => Some(i64::from(*value)),
            Value::U32(value) => Some(i64::from(*value)),
            Value::I64(value) => Some(*value),
            _ => None,
        }
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Array {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
