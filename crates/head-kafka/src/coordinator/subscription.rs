// SPDX-License-Identifier: Apache-2.0
//! Reads a classic consumer's member metadata and assignment.
//!
//! Owns: the `consumer` protocol, the only client-side format that the coordinator parses:
//! ```text
//! version i16 | topics: count i32, { length i16, name } | user data: length i32 (-1: null), bytes |
//! from 1: owned: { name | partitions: { i32 } } | from 2: generation i32 | from 3: rack or null | later fields
//! ```
//! Unparsable metadata is not an error, because the format belongs to the clients.

use crate::wire::consumer_protocol::Assigned;
use crate::wire::{Field, Format, Malformed, Reader, Text};
use bytes::Bytes;

const FORMAT: Format = Format { version: 0, flexible: false };

/// The subscribed topics, or `None` if the metadata cannot be parsed.
pub fn topics(metadata: &Bytes) -> Option<Vec<Text>> {
    let reader = &mut Reader::new(metadata.clone());
    let mut read = || -> Result<Vec<Text>, Malformed> {
        reader.i16()?;
        let topics = Field::read(reader, FORMAT)?;
        reader.byte_string(FORMAT)?;
        Ok(topics)
    };
    read().ok()
}

/// The fields of a member's metadata that a consumer group needs.
pub struct Subscription {
    pub topics: Vec<Text>,
    /// Empty for a client that gives up all partitions before each join.
    pub owned: Assigned,
    pub rack_id: Option<Text>,
}

impl Subscription {
    /// `None` if the metadata cannot be parsed.
    pub fn read(metadata: &Bytes) -> Option<Subscription> {
        let reader = &mut Reader::new(metadata.clone());
        let version = reader.i16().ok()?;
        let topics = Field::read(reader, FORMAT).ok()?;
        reader.byte_string(FORMAT).ok()?;
        // Some clients announce a version and omit its fields. Such a client owns nothing while it joins.
        let owned = if version >= 1 { partitions(reader).unwrap_or_default() } else { Assigned::new() };
        let rack_id = reader.i32().and_then(|_| Option::<Text>::read(reader, FORMAT)).ok().flatten();
        Some(Subscription { topics, owned, rack_id: rack_id.filter(|rack_id| version >= 3 && !rack_id.is_empty()) })
    }
}

/// The partitions of an assignment. `None` if the assignment cannot be parsed, or has an assignor's own data.
pub fn plain_assignment(assignment: &Bytes) -> Option<Assigned> {
    if assignment.is_empty() {
        return Some(Assigned::new());
    }
    let reader = &mut Reader::new(assignment.clone());
    reader.i16().ok()?;
    let assigned = partitions(reader).ok()?;
    reader.byte_string(FORMAT).ok()?.is_none_or(|user_data| user_data.is_empty()).then_some(assigned)
}

fn partitions(reader: &mut Reader) -> Result<Assigned, Malformed> {
    let mut partitions = Assigned::new();
    for _ in 0..reader.count(FORMAT)?.unwrap_or(0) {
        let topic = Text::read(reader, FORMAT)?;
        reader.grow(size_of::<(String, Vec<i32>)>() + topic.as_str().len())?;
        partitions.entry(topic.to_string()).or_default().extend(Vec::<i32>::read(reader, FORMAT)?);
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_read_whatever_follows_and_nothing_else_is_taken_for_them() {
        let metadata = b"\0\x03\0\0\0\x02\0\x01a\0\x02bb\xff\xff\xff\xff and more";
        assert_eq!(topics(&Bytes::from_static(metadata)), Some(vec![Text::from("a"), Text::from("bb")]));
        for cut in 0..17 {
            assert_eq!(topics(&Bytes::from_static(&metadata[..cut])), None, "{cut}");
        }
        assert_eq!(topics(&Bytes::from_static(b"\0\0\x7f\xff\xff\xff\0\x01a")), None);
    }
}
