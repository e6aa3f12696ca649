// SPDX-License-Identifier: Apache-2.0
//! Adds a field to a type between nodes, and keeps the bytes of every value that does not use the field.
//!
//! The type must begin with an `Option`, whose first byte is 0 or 1. A value with the new field begins with 2 instead:
//! ```text
//! [2 | the new field] | the former encoding
//! ```
//! Such a value is like an appended variant, so nobody sends the value before the format that brought the field.
//! Source: `docs/internals/forwarding.md`, "Changing the encoding".

use borsh::{BorshDeserialize, BorshSerialize};
use std::io::{self, Read};

const EXTENDED: u8 = 2;

/// Writes the new field, if the value uses it. The former encoding must follow.
pub fn write(extension: Option<impl BorshSerialize>, writer: &mut impl io::Write) -> io::Result<()> {
    extension.map_or(Ok(()), |extension| (EXTENDED, extension).serialize(writer))
}

/// Returns the new field, and the `Option` with which the former encoding begins.
pub fn read<E: BorshDeserialize, T: BorshDeserialize>(reader: &mut impl Read) -> io::Result<(Option<E>, Option<T>)> {
    match u8::deserialize_reader(reader)? {
        EXTENDED => Ok((Some(E::deserialize_reader(reader)?), Option::deserialize_reader(reader)?)),
        tag => Ok((None, Option::deserialize_reader(&mut [tag].as_slice().chain(reader))?)),
    }
}
