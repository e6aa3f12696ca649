// SPDX-License-Identifier: Apache-2.0
//! Amazon EventBridge's `PutEvents`. The bus `NAME` is the topic `events.NAME`, and its rules are triggers.
//!
//! A record's value is AWS's envelope. Its headers make the record a CloudEvent with the envelope's `id`, `source` and
//! `time`, with the `detail-type` as its `type`, and with a `dataschema` by which patterns know the envelope.
//! The prefix keeps the bus `default` from getting the messages of the queue `default`.
//!
//! Must not know: triggers. Source: Amazon EventBridge API Reference, `PutEvents`; its User Guide, "Event structure".

use crate::api::publish::append_one;
use crate::errors::{Kind, Refusal};
use crate::record::Message;
use crate::sns::publish::trace_headers;
use crate::sns::wire::SnsError;
use crate::sqs::addresses::ACCOUNT;
use crate::sqs::wire::{BATCH_ENTRIES_MAX, REQUEST_ID, TARGET, json::is_within_bounds};
use crate::{Call, Request, Response, sqs};
use chrono::{DateTime, Datelike, SecondsFormat};
use contract::sns::{ENVELOPE_SCHEMA, uuid};
use contract::tasks::TopicView;
use kernel::api::find::ID_HEADER;
use kernel::auth::Action;
use kernel::catalog::Topic;
use model::cloud_event::{Attribute, CloudEvent, DATA_CONTENT_TYPE};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::sync::Arc;

const TARGET_PREFIX: &str = "AWSEvents.";
const PUT_EVENTS: &str = "PutEvents";
const JSON_TYPE: &str = "application/x-amz-json-1.1";
const TOPIC_PREFIX: &str = "events.";
/// The limit of a source and of a detail type.
const NAME_BYTES_MAX: usize = 256;

/// The first row with a word of a refused action's name says what to use instead.
const ADVICE: [(&[&str], &str); 6] = [
    (&["EventBus"], "The bus NAME is the topic events.NAME. Use `polylog topic`."),
    (
        &["Rule", "Targets", "EventPattern"],
        "A rule with its targets is a trigger. Use `polylog trigger`, or `polylog schedule`.",
    ),
    (&["ApiDestination", "Connection"], "An API destination is a webhook. Use `polylog webhook`."),
    (&["Archive", "Replay"], "A topic keeps its events for its retention. Use `polylog trigger replay`."),
    (&["Permission"], "Polylog's own permissions decide. Use `polylog permission`."),
    (&[""], "Create a bus with `polylog topic create events.NAME`, and its rules with `polylog trigger create`."),
];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PutEvents {
    entries: Vec<Entry>,
    endpoint_id: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Entry {
    /// Seconds since 1970.
    time: Option<f64>,
    source: Option<String>,
    resources: Option<Vec<String>>,
    detail_type: Option<String>,
    detail: Option<String>,
    event_bus_name: Option<String>,
    trace_header: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Envelope<'a> {
    version: &'a str,
    id: &'a str,
    detail_type: &'a str,
    source: &'a str,
    account: &'a str,
    time: &'a str,
    region: &'a str,
    resources: Vec<String>,
    detail: &'a RawValue,
}

/// Whether a request in one of AWS's protocols is for EventBridge.
pub fn is_eventbridge(request: &Request) -> bool {
    request.header(TARGET).is_some_and(|target| target.starts_with(TARGET_PREFIX))
}

/// Serves a request whose user is known.
pub async fn serve(call: Call, request: Request) -> Response {
    let action = request.header(TARGET).and_then(|target| target.strip_prefix(TARGET_PREFIX)).unwrap_or_default();
    let request_id = uuid(call.random());
    let (name, outcome) = if action == PUT_EVENTS {
        (PUT_EVENTS, put_events(&call, &request).await)
    } else {
        let advice = ADVICE.iter().find(|(words, _)| words.iter().any(|word| action.contains(word)));
        let why = format!("Of EventBridge, Polylog serves only PutEvents. {}", advice.map_or("", |(_, text)| text));
        ("unknown", Err(SnsError::new(400, "UnknownOperationException", why)))
    };
    let (status, body) = match outcome {
        Ok(body) => (200, body),
        Err(error) => (error.status, json!({ "__type": error.code, "message": error.message })),
    };
    Response::new(status, JSON_TYPE, body.to_string()).with_header(REQUEST_ID, request_id).named(name)
}

async fn put_events(call: &Call, request: &Request) -> Result<Value, SnsError> {
    let invalid = |why: String| SnsError::new(400, "ValidationException", why);
    if !is_within_bounds(&request.body) {
        return Err(invalid("The request has too many levels or values.".to_owned()));
    }
    let PutEvents { entries, endpoint_id } =
        serde_json::from_slice(&request.body).map_err(|error| invalid(error.to_string()))?;
    if endpoint_id.is_some() {
        return Err(invalid("Polylog has no global endpoints. Mirror the namespace with `polylog link`.".to_owned()));
    }
    if !(1..=BATCH_ENTRIES_MAX).contains(&entries.len()) {
        return Err(invalid(format!("A request has 1 to {BATCH_ENTRIES_MAX} entries.")));
    }
    let spread = call.random();
    let send = |entry: Entry| {
        let topic = bus(call, entry.event_bus_name.as_deref()).map_err(error_of)?;
        let id = uuid(call.random());
        Ok((append_one(call, &TopicView::of(topic), message(call, request, entry, &id)?, &spread, false), id))
    };
    let mut results: Vec<Result<String, SnsError>> = Vec::new();
    for sent in Vec::from_iter(entries.into_iter().map(send)) {
        results.push(match sent {
            Ok((position, id)) => position.await.map(|_| id).map_err(error_of),
            Err(error) => Err(error),
        });
    }
    // Many publishers never look at `FailedEntryCount`, and SDKs repeat only a request that fails as a whole. As on
    // AWS, an entry's own flaw still fails only that entry.
    let is_brokers = |result: &Result<_, SnsError>| result.as_ref().is_err_and(|error| error.status != 200);
    if let Some(Err(error)) = results.first().filter(|_| results.iter().all(is_brokers)) {
        return Err(error.clone());
    }
    let failed_count = results.iter().filter(|result| result.is_err()).count();
    let entries = results.into_iter().map(|result| match result {
        Ok(id) => json!({ "EventId": id }),
        Err(error) => json!({ "ErrorCode": error.code, "ErrorMessage": error.message }),
    });
    Ok(json!({ "FailedEntryCount": failed_count, "Entries": Vec::from_iter(entries) }))
}

/// `name` may be an ARN.
fn bus(call: &Call, name: Option<&str>) -> Result<Arc<Topic>, Refusal> {
    let name = name.map_or("default", |name| name.split_once(":event-bus/").map_or(name, |(_, name)| name));
    if name.len() > NAME_BYTES_MAX {
        return Err(Kind::Malformed.because(format!("the name of a bus has at most {NAME_BYTES_MAX} bytes")));
    }
    let name = [TOPIC_PREFIX, name].concat();
    if !call.ctx.may_topic(&name, Action::Write) {
        return Err(Refusal::lacks("write", format_args!("topic {name}")));
    }
    let why = || format!("the event bus does not exist: create it with `polylog topic create {name}`");
    call.catalog().by_name(&call.ctx, &name).cloned().ok_or_else(|| Kind::NotFound.because(why()))
}

/// An error has the status 200, which a request with a flawed entry gets.
fn message(call: &Call, request: &Request, entry: Entry, id: &str) -> Result<Message, SnsError> {
    let invalid = |name: &str, why: &str| {
        SnsError::new(200, "InvalidArgument", format!("Parameter {name} is not valid. Reason: {name} {why}."))
    };
    let name = |parameter: &str, text: Option<String>| match text.filter(|text| !text.is_empty()) {
        Some(text) if text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control) => Ok(text),
        Some(_) => Err(invalid(parameter, &format!("is one line of at most {NAME_BYTES_MAX} bytes"))),
        None => Err(invalid(parameter, "is a required argument")),
    };
    let source = name("Source", entry.source)?;
    let detail_type = name("DetailType", entry.detail_type)?;
    let detail = entry.detail.ok_or_else(|| invalid("Detail", "is a required argument"))?;
    let detail = serde_json::from_str::<&RawValue>(&detail).ok().filter(|json| json.get().starts_with('{'));
    let detail = detail.ok_or_else(|| SnsError::new(200, "MalformedDetail", "Detail is malformed."))?;
    let time_s = entry.time.map_or((call.now().wall_ms / 1000) as i64, |time_s| time_s as i64);
    let time = DateTime::from_timestamp(time_s, 0).filter(|time| (0..=9999).contains(&time.year()));
    let time = time.ok_or_else(|| invalid("Time", "is out of range"))?.to_rfc3339_opts(SecondsFormat::Secs, true);
    let envelope = Envelope {
        version: "0",
        id,
        detail_type: &detail_type,
        source: &source,
        account: ACCOUNT,
        time: &time,
        region: &sqs::endpoint(call, request).region,
        resources: entry.resources.unwrap_or_default(),
        detail,
    };
    let attributes = [
        ("specversion", "1.0"),
        ("id", id),
        ("source", &source),
        ("type", &detail_type),
        ("time", &time),
        ("dataschema", ENVELOPE_SCHEMA),
        (DATA_CONTENT_TYPE, crate::message::JSON_TYPE),
    ];
    let attributes = attributes.into_iter().map(|(name, value)| Attribute::text(name, value)).collect();
    let mut headers = CloudEvent::new(attributes, &[][..]).stored_headers();
    headers.push((ID_HEADER.into(), id.to_owned().into()));
    headers.extend(trace_headers(request));
    if let Some(trace) = entry.trace_header {
        headers.push(("X-Amzn-Trace-Id".into(), trace.into()));
    }
    let body = serde_json::to_vec(&envelope).expect("every key is a text").into();
    Ok(Message { key: None, subject: None, headers, body })
}

/// EventBridge has SNS's kinds of errors under other names.
fn error_of(refusal: Refusal) -> SnsError {
    let kind = refusal.kind;
    let error = SnsError::from(refusal);
    let (status, code) = match kind {
        Kind::NotFound => (400, "ResourceNotFoundException"),
        Kind::Denied => (400, "AccessDeniedException"),
        Kind::Busy { .. } => (400, "ThrottlingException"),
        Kind::QueueFull | Kind::StorageFull => (400, "LimitExceededException"),
        _ if error.is_senders_fault() => (400, "ValidationException"),
        _ => (error.status, "InternalException"),
    };
    SnsError { status, code, ..error }
}
