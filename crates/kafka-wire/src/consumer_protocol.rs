// SPDX-License-Identifier: Apache-2.0
//! The subscriptions and assignments that consumers exchange through the broker.
//!
//! Layout: `version i16 | topics | user data, nullable`. A subscription lists topic names; an assignment adds partition
//! numbers to each name. Readers ignore the fields that later versions append.
//!
//! Source: the protocol guide's "consumer" embedded protocol.

use crate::{Field, Format, Malformed, Reader, Text, Writer};
use bytes::Bytes;
use std::collections::BTreeMap;

const FORMAT: Format = Format { version: 0, flexible: false };

/// Topics and their partitions.
pub type Assigned = BTreeMap<String, Vec<i32>>;

/// Encodes a subscription to `topics`.
pub fn write_subscription(topics: &[String]) -> Bytes {
    let mut writer = Writer::body();
    writer.i16(FORMAT.version);
    writer.count(FORMAT, Some(topics.len()));
    topics.iter().for_each(|topic| writer.string(FORMAT, Some(topic)));
    writer.count(FORMAT, None);
    writer.into_bytes()
}

/// Decodes the topics of a subscription.
pub fn read_subscription(bytes: Bytes) -> Result<Vec<String>, Malformed> {
    let mut reader = Reader::new(bytes);
    reader.i16()?;
    let topics = Vec::<Text>::read(&mut reader, FORMAT)?;
    Ok(topics.iter().map(ToString::to_string).collect())
}

/// Encodes an assignment.
pub fn write_assignment(assigned: &Assigned) -> Bytes {
    let mut writer = Writer::body();
    writer.i16(FORMAT.version);
    writer.count(FORMAT, Some(assigned.len()));
    for (topic, partitions) in assigned {
        writer.string(FORMAT, Some(topic));
        partitions.write(&mut writer, FORMAT);
    }
    writer.count(FORMAT, None);
    writer.into_bytes()
}

/// Decodes an assignment. Empty input means that the member has no partitions.
pub fn read_assignment(bytes: Bytes) -> Result<Assigned, Malformed> {
    let mut assigned = Assigned::new();
    if bytes.is_empty() {
        return Ok(assigned);
    }
    let mut reader = Reader::new(bytes);
    reader.i16()?;
    let count = reader.count(FORMAT)?.unwrap_or(0);
    for _ in 0..count {
        let topic = Text::read(&mut reader, FORMAT)?;
        reader.grow(topic.as_str().len())?;
        assigned.insert(topic.to_string(), Vec::<i32>::read(&mut reader, FORMAT)?);
    }
    Ok(assigned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_newer_fields_are_ignored() {
        let topics = vec!["a".to_owned(), "b".to_owned()];
        let mut bytes = write_subscription(&topics).to_vec();
        bytes.extend_from_slice(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]);
        assert_eq!(read_subscription(bytes.into()), Ok(topics));
        let assigned = Assigned::from([("a".to_owned(), vec![0, 1]), ("b".to_owned(), vec![7])]);
        assert_eq!(read_assignment(write_assignment(&assigned)), Ok(assigned.clone()));
        assert_eq!(read_assignment(Bytes::new()), Ok(Assigned::new()));
        assert!(read_assignment(write_assignment(&assigned).slice(..9)).is_err());
        assert!(read_subscription(Bytes::from_static(&[0, 0, 0x7f, 0xff, 0xff, 0xff])).is_err());
    }
}
