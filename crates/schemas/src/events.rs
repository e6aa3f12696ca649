// SPDX-License-Identifier: Apache-2.0
//! The events into which a payload is decoded.
//!
//! Owns: `Visitor` and its scalars.
//! Must not know: any format, or what a visitor builds.

/// A value without parts. An enum's symbol and a UUID are `Text`. Times are UTC.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scalar<'a> {
    Null,
    Boolean(bool),
    Long(i64),
    /// Protobuf's `uint64` and `fixed64`, whose type is `Decimal { precision: 20, scale: 0 }`.
    Unsigned(u64),
    Float(f32),
    Double(f64),
    Decimal {
        unscaled: i128,
        scale: i8,
    },
    Text(&'a str),
    Bytes(&'a [u8]),
    /// Days since 1970.
    Date(i32),
    /// Microseconds since midnight.
    TimeMicros(i64),
    /// Microseconds since 1970.
    TimestampMicros(i64),
}

/// Receives a value as a stream of events, as from JSON. Records, messages and maps are objects, and unions vanish.
pub trait Visitor {
    fn scalar(&mut self, value: Scalar);
    fn begin_list(&mut self);
    fn end_list(&mut self);
    fn begin_object(&mut self);
    fn end_object(&mut self);
    /// Announces a field, whose value follows unless the answer is false. `number` is Protobuf's field number.
    ///
    /// A field of a record or message comes at most once. A key of an Avro map or of a JSON object can repeat.
    fn field(&mut self, name: &str, number: Option<u32>) -> bool;
}

/// Ignores all events. A decoder that is generic over its visitor becomes a validator with this one.
pub(crate) struct Ignore;

impl Visitor for Ignore {
    fn scalar(&mut self, _: Scalar) {}
    fn begin_list(&mut self) {}
    fn end_list(&mut self) {}
    fn begin_object(&mut self) {}
    fn end_object(&mut self) {}
    fn field(&mut self, _: &str, _: Option<u32>) -> bool {
        true
    }
}

/// Reads a big-endian two's complement number, as Avro's and Confluent's decimals hold one. `None` beyond 128 bits.
pub fn unscaled(bytes: &[u8]) -> Option<i128> {
    let sign = if bytes.first().is_some_and(|first| *first >= 0x80) { -1 } else { 0 };
    bytes.iter().try_fold(sign, |sum: i128, byte| Some(sum.checked_mul(256)? | i128::from(*byte)))
}
