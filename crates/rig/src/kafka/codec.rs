// SPDX-License-Identifier: Apache-2.0
//! Encodes and decodes the primitive types of the Kafka protocol.
//!
//! Classic versions use big-endian integers, 16-bit string lengths and 32-bit array lengths. Flexible versions use
//! varints of the length plus one (0 is null), 16-byte ids and tagged fields. Tagged fields are never written and are
//! skipped when read.
//!
//! The decoder rejects any count that exceeds the remaining bytes.

/// The bytes violate the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

/// Appends values to a request.
#[derive(Default)]
pub struct Encoder {
    pub bytes: Vec<u8>,
}

impl Encoder {
    pub fn i8(&mut self, value: i8) -> &mut Encoder {
        self.bytes.push(value as u8);
        self
    }

    pub fn bool(&mut self, value: bool) -> &mut Encoder {
        self.i8(i8::from(value))
    }

    pub fn i16(&mut self, value: i16) -> &mut Encoder {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub fn i32(&mut self, value: i32) -> &mut Encoder {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub fn i64(&mut self, value: i64) -> &mut Encoder {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes the length of an array or byte string.
    ///
    /// # Panics
    /// If it does not fit in 32 bits.
    pub fn count(&mut self, count: usize) -> &mut Encoder {
        self.i32(i32::try_from(count).expect("a count of a request fits 32 bits"))
    }

    /// # Panics
    /// When the text is longer than 32,767 bytes.
    pub fn string(&mut self, text: &str) -> &mut Encoder {
        self.i16(i16::try_from(text.len()).expect("a name fits 16 bits"));
        self.bytes.extend_from_slice(text.as_bytes());
        self
    }

    pub fn nullable_string(&mut self, text: Option<&str>) -> &mut Encoder {
        match text {
            Some(text) => self.string(text),
            None => self.i16(-1),
        }
    }

    pub fn byte_string(&mut self, bytes: &[u8]) -> &mut Encoder {
        self.count(bytes.len());
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// An array's length, in a flexible version.
    pub fn compact_count(&mut self, count: usize) -> &mut Encoder {
        let mut rest = count as u64 + 1;
        while rest >= 0x80 {
            self.bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.bytes.push(rest as u8);
        self
    }

    pub fn compact_string(&mut self, text: &str) -> &mut Encoder {
        self.compact_count(text.len());
        self.bytes.extend_from_slice(text.as_bytes());
        self
    }

    /// A null string or array, in a flexible version.
    pub fn compact_null(&mut self) -> &mut Encoder {
        self.i8(0)
    }

    pub fn uuid(&mut self, id: &[u8; 16]) -> &mut Encoder {
        self.bytes.extend_from_slice(id);
        self
    }

    /// The empty tagged fields that end a structure in a flexible version.
    pub fn tags(&mut self) -> &mut Encoder {
        self.i8(0)
    }
}

/// Reads values from a response.
pub struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    pub fn of(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes }
    }

    /// The bytes that are not read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (chunk, rest) = self.rest.split_at_checked(count).ok_or(Malformed("the response is truncated"))?;
        self.rest = rest;
        Ok(chunk)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (chunk, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed("the response is truncated"))?;
        self.rest = rest;
        Ok(*chunk)
    }

    pub fn i8(&mut self) -> Result<i8, Malformed> {
        Ok(i8::from_be_bytes(self.fixed()?))
    }

    pub fn i16(&mut self) -> Result<i16, Malformed> {
        Ok(i16::from_be_bytes(self.fixed()?))
    }

    pub fn i32(&mut self) -> Result<i32, Malformed> {
        Ok(i32::from_be_bytes(self.fixed()?))
    }

    pub fn i64(&mut self) -> Result<i64, Malformed> {
        Ok(i64::from_be_bytes(self.fixed()?))
    }

    /// An array's length; null counts as 0.
    pub fn count(&mut self) -> Result<usize, Malformed> {
        match self.i32()? {
            -1 => Ok(0),
            count => match usize::try_from(count) {
                Ok(count) if count <= self.rest.len() => Ok(count),
                _ => Err(Malformed("an array is longer than the response")),
            },
        }
    }

    /// `None` for null.
    pub fn string(&mut self) -> Result<Option<&'a str>, Malformed> {
        match self.i16()? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| Malformed("a string of negative length"))?;
                std::str::from_utf8(self.take(length)?).map(Some).map_err(|_| Malformed("a string is not UTF-8"))
            }
        }
    }

    fn unsigned_varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed("a varint does not end"))
    }

    /// An array's length in a flexible version; null counts as 0.
    pub fn compact_count(&mut self) -> Result<usize, Malformed> {
        match usize::try_from(self.unsigned_varint()?.saturating_sub(1)) {
            Ok(count) if count <= self.rest.len() => Ok(count),
            _ => Err(Malformed("an array is longer than the response")),
        }
    }

    /// Bytes in a flexible version; null counts as empty.
    pub fn compact_bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.compact_count()?;
        self.take(length)
    }

    /// `None` for null.
    pub fn compact_string(&mut self) -> Result<Option<&'a str>, Malformed> {
        match self.unsigned_varint()? {
            0 => Ok(None),
            length => {
                let length = usize::try_from(length - 1).map_err(|_| Malformed("a string is too long"))?;
                std::str::from_utf8(self.take(length)?).map(Some).map_err(|_| Malformed("a string is not UTF-8"))
            }
        }
    }

    pub fn uuid(&mut self) -> Result<[u8; 16], Malformed> {
        self.fixed()
    }

    /// Skips the tagged fields that a structure of a flexible version ends with.
    pub fn tags(&mut self) -> Result<(), Malformed> {
        for _ in 0..self.unsigned_varint()? {
            self.unsigned_varint()?;
            let length = usize::try_from(self.unsigned_varint()?).map_err(|_| Malformed("a field is too long"))?;
            self.take(length)?;
        }
        Ok(())
    }

    /// Null counts as empty.
    pub fn byte_string(&mut self) -> Result<&'a [u8], Malformed> {
        match self.i32()? {
            -1 => Ok(&[]),
            length => self.take(usize::try_from(length).map_err(|_| Malformed("bytes of negative length"))?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let mut out = Encoder::default();
        out.i8(-1).bool(true).i16(-2).i32(3).i64(-4).string("naïve").nullable_string(None).byte_string(b"xyz").count(0);
        let mut bytes = Decoder::of(&out.bytes);
        assert_eq!((bytes.i8(), bytes.i8(), bytes.i16(), bytes.i32()), (Ok(-1), Ok(1), Ok(-2), Ok(3)));
        assert_eq!((bytes.i64(), bytes.string(), bytes.string()), (Ok(-4), Ok(Some("naïve")), Ok(None)));
        assert_eq!((bytes.byte_string(), bytes.count()), (Ok(b"xyz".as_slice()), Ok(0)));
        assert!(bytes.i8().is_err());
    }

    #[test]
    fn flexible_values_round_trip() {
        let mut out = Encoder::default();
        let long = "x".repeat(300);
        out.compact_count(2).compact_string("naïve").compact_string(&long).compact_null().uuid(&[7; 16]).tags().i8(5);
        // A tagged field, as a broker may send one: its number, its length, its bytes.
        out.i8(1).i8(9).i8(3).i8(0).i8(0).i8(0);
        let mut bytes = Decoder::of(&out.bytes);
        assert_eq!((bytes.compact_count(), bytes.compact_string()), (Ok(2), Ok(Some("naïve"))));
        assert_eq!((bytes.compact_string(), bytes.compact_string()), (Ok(Some(long.as_str())), Ok(None)));
        assert_eq!((bytes.uuid(), bytes.tags(), bytes.i8(), bytes.tags()), (Ok([7; 16]), Ok(()), Ok(5), Ok(())));
        assert!(bytes.i8().is_err());
    }

    #[test]
    fn a_lying_length_is_malformed() {
        assert!(Decoder::of(&i32::MAX.to_be_bytes()).count().is_err());
        assert!(Decoder::of(&1000i32.to_be_bytes()).byte_string().is_err());
        assert!(Decoder::of(&i16::MIN.to_be_bytes()).string().is_err());
        assert!(Decoder::of(&i32::MIN.to_be_bytes()).count().is_err());
        assert!(Decoder::of(&[0xff, 0xff, 0x03, 0]).compact_count().is_err());
        assert!(Decoder::of(&[0xff, 0xff, 0x03, 0]).compact_string().is_err());
        assert!(Decoder::of(&[0xff; 8]).compact_count().is_err());
    }
}
