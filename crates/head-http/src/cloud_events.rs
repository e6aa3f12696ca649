// SPDX-License-Identifier: Apache-2.0
//! The HTTP binding of CloudEvents: the events of a request as records, and a stored event as JSON.
//!
//! ```text
//! event           record
//! data            value
//! partitionkey    key
//! type            the routing subject
//! attributes      headers in binary mode, whatever the request's mode (`model::cloud_event`)
//! ```
//! Must not know: destinations, or the head's reserved header.
//! Invariant: one flawed event refuses its whole request, before anything is stored.

use bytes::Bytes;
use chrono::DateTime;
use contract::cloud_event as format;
use model::batch::Record;
use model::cloud_event::{CloudEvent, EventError, PARTITION_KEY};
use std::borrow::Cow;

/// The longest routing key that every protocol can show.
const TYPE_BYTES_MAX: usize = 255;

/// One event in its stored form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming {
    pub key: Option<Bytes>,
    /// The routing subject. A record states it in the header `subject`, which is not among `headers`.
    pub subject: Bytes,
    /// The attributes and the content type.
    pub headers: Vec<(Bytes, Bytes)>,
    pub body: Bytes,
}

/// Reads a request in binary, structured or batched mode. `None` for a plain message. A batch may be empty.
///
/// # Errors
/// The request claims to hold events, but an event is invalid. [`status`] gives the answer's status.
pub fn read(headers: &[(String, String)], body: &Bytes) -> Result<Option<Vec<Incoming>>, EventError> {
    let headers = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let Some(events) = format::of_http(headers, body)? else { return Ok(None) };
    events.into_iter().map(|event| incoming(event, body)).collect::<Result<_, _>>().map(Some)
}

/// The HTTP status of a refusal.
pub fn status(error: &EventError) -> u16 {
    match error {
        EventError::Format => 415,
        EventError::Missing(_)
        | EventError::Version
        | EventError::Name(_)
        | EventError::Value { .. }
        | EventError::TooManyAttributes
        | EventError::Json(_) => 400,
    }
}

/// A stored record of any origin and mode, as one line of JSON in structured mode. `None` if the record is no event.
pub fn structured(record: &Record<'_>) -> Option<Vec<u8>> {
    let event = format::of_record(record)?;
    let mut json = Vec::new();
    format::write(&event, &mut json);
    Some(json)
}

fn incoming(event: CloudEvent<'_>, request_body: &Bytes) -> Result<Incoming, EventError> {
    let invalid = |attribute: &str, expected| Err(EventError::Value { attribute: attribute.to_owned(), expected });
    // SDKs parse the time, so a wrong time would stop every consumer of the event.
    if event.attribute("time").is_some_and(|time| DateTime::parse_from_rfc3339(time).is_err()) {
        return invalid("time", "a time such as 2026-01-31T08:00:00Z");
    }
    let owned = |name: &str| event.attribute(name).map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let key = owned(PARTITION_KEY);
    let subject = owned("type").unwrap_or_default();
    let headers = event.stored_headers();
    if subject.len() > TYPE_BYTES_MAX {
        return invalid("type", "at most 255 bytes long");
    }
    let body = match event.data {
        Cow::Borrowed(data) => request_body.slice_ref(data),
        Cow::Owned(data) => data.into(),
    };
    Ok(Incoming { key, subject, headers, body })
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::cloud_event::{BATCHED_JSON, STRUCTURED_JSON};

    const EVENT: &str = r#"{"specversion":"1.0","id":"7","source":"/a b","type":"t","partitionkey":"k","data":[1]}"#;

    fn sent(headers: &[(&str, &str)], body: &str) -> Result<Option<Vec<Incoming>>, u16> {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        read(&headers, &Bytes::from(body.to_owned())).map_err(|error| status(&error))
    }

    #[test]
    fn all_three_modes_store_the_same_record() {
        let headers = [
            ("content-type", "application/json"),
            ("ce-specversion", "1.0"),
            ("ce-id", "7"),
            ("ce-source", "/a%20b"),
            ("ce-type", "t"),
            ("ce-partitionkey", "k"),
        ];
        let events = sent(&headers, "[1]").unwrap().unwrap();
        let [event] = &events[..] else { panic!("{events:?}") };
        assert_eq!((&event.key, &event.subject, &event.body), (&Some("k".into()), &"t".into(), &"[1]".into()));
        assert!(event.headers.contains(&("ce_source".into(), "/a b".into())));
        assert_eq!(sent(&[("content-type", STRUCTURED_JSON)], EVENT), Ok(Some(vec![event.clone()])));
        let batch = sent(&[("content-type", BATCHED_JSON)], &format!("[{EVENT},{EVENT}]"));
        assert_eq!(batch, Ok(Some(vec![event.clone(); 2])));
    }

    #[test]
    fn only_a_request_that_claims_to_be_an_event_is_judged() {
        assert_eq!(sent(&[("content-type", "application/json")], EVENT), Ok(None));
        assert_eq!(sent(&[("ce-id", "7")], ""), Err(400));
        assert_eq!(sent(&[("content-type", "application/cloudevents+avro")], ""), Err(415));
        let late = EVENT.replace("partitionkey", "time");
        assert_eq!(sent(&[("content-type", BATCHED_JSON)], &format!("[{EVENT},{late}]")), Err(400));
    }
}
