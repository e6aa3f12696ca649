// SPDX-License-Identifier: Apache-2.0
//! SNS's spelling of the Query protocol, and its errors. Unlike SQS, SNS wraps each item of a list or a map:
//! ```text
//! request   Tags.member.1.Key=team              Attributes.entry.1.key=DisplayName
//! answer    <Tags><member><Key>team</Key>...    <Attributes><entry><key>DisplayName</key>...
//! ```
//! Must not know: the meaning of an action. Source: Smithy's specification of `awsQuery`; Amazon SNS API Reference.

use crate::errors::{Kind, Refusal};
use crate::sqs::wire::{REQUEST_ID, SqsError, Texts, XML_TYPE, query, xml::escape};
use crate::{Request, Response};
use contract::sns::SnsFailure;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const NAMESPACE: &str = "http://sns.amazonaws.com/doc/2010-03-31/";
/// A message may quote the request, so a longer message is cut here.
const MESSAGE_BYTES_MAX: usize = 1024;

pub type Outcome<T> = Result<T, SnsError>;

/// A failed request or entry. SDKs choose by status and code whether to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnsError {
    pub status: u16,
    pub code: &'static str,
    pub message: String,
}

/// The parameters of a request, or of one item. Each accessor takes its parameter out.
pub struct Parameters(Map<String, Value>);

/// Returns the action with its parameters.
pub fn decode(request: &Request) -> Outcome<(String, Parameters)> {
    let (action, tree) = query::tree(&request.query, &request.body)?;
    Ok((action, Parameters(tree)))
}

impl Parameters {
    pub fn text(&mut self, name: &str) -> Outcome<Option<String>> {
        self.0.remove(name).map(|node| text_of(name, node)).transpose()
    }

    pub fn required(&mut self, name: &str) -> Outcome<String> {
        let text = self.text(name)?.filter(|text| !text.is_empty());
        text.ok_or_else(|| SnsError::invalid(name, "The request must contain this parameter."))
    }

    pub fn texts(&mut self, name: &str) -> Outcome<Vec<String>> {
        self.items(name, "member")?.into_iter().map(|item| text_of(name, item)).collect()
    }

    pub fn structures(&mut self, name: &str) -> Outcome<Vec<Parameters>> {
        self.items(name, "member")?.into_iter().map(|item| structure_of(name, item)).collect()
    }

    /// A map whose entries spell their two parts as `key` and `value` say. A missing value is the empty text.
    pub fn map(&mut self, name: &str, [key, value]: [&str; 2]) -> Outcome<BTreeMap<String, Value>> {
        let mut map = BTreeMap::new();
        for item in self.items(name, "entry")? {
            let mut entry = structure_of(name, item)?;
            if map.insert(entry.required(key)?, entry.0.remove(value).unwrap_or("".into())).is_some() {
                return Err(SnsError::invalid(name, "Two entries have the same name."));
            }
        }
        Ok(map)
    }

    /// The attributes of a topic or a subscription.
    pub fn attributes(&mut self) -> Outcome<Texts> {
        let entries = self.map("Attributes", ["key", "value"])?.into_iter();
        entries.map(|(name, node)| Ok((name, text_of("Attributes", node)?))).collect()
    }

    fn items(&mut self, name: &str, wrapper: &str) -> Outcome<Vec<Value>> {
        let Some(node) = self.0.remove(name).filter(|node| node != "") else { return Ok(Vec::new()) };
        let mut branch = structure_of(name, node)?.0;
        let items = branch.remove(wrapper).filter(|_| branch.is_empty());
        items
            .map(query::items)
            .ok_or_else(|| SnsError::invalid(name, format!("Write the items as {name}.{wrapper}.N.")))
    }
}

fn text_of(name: &str, node: Value) -> Outcome<String> {
    let Value::String(text) = node else { return Err(SnsError::invalid(name, "Must be a text.")) };
    Ok(text)
}

fn structure_of(name: &str, node: Value) -> Outcome<Parameters> {
    let Value::Object(branch) = node else { return Err(SnsError::invalid(name, "Must have members.")) };
    Ok(Parameters(branch))
}

/// `result` is null for an action without a result. A null member is left out.
pub fn encode(action: &str, result: &Value, request_id: String) -> Response {
    let members = [(&*format!("{action}Result"), result), ("ResponseMetadata", &json!({ "RequestId": request_id }))];
    Response::new(200, XML_TYPE, document(&format!("{action}Response"), members)).with_header(REQUEST_ID, request_id)
}

pub fn encode_error(error: &SnsError, request_id: String) -> Response {
    let fault = if error.is_senders_fault() { "Sender" } else { "Receiver" };
    let details = json!({ "Type": fault, "Code": error.code, "Message": error.message });
    let xml = document("ErrorResponse", [("Error", &details), ("RequestId", &json!(request_id))]);
    Response::new(error.status, XML_TYPE, xml).with_header(REQUEST_ID, request_id)
}

fn document(root: &str, members: [(&str, &Value); 2]) -> String {
    let mut xml = format!(r#"<?xml version="1.0"?><{root} xmlns="{NAMESPACE}">"#);
    members.into_iter().for_each(|(name, value)| element(&mut xml, name, value));
    xml + "</" + root + ">"
}

/// The recursion follows a result, which has at most four levels.
fn element(xml: &mut String, name: &str, value: &Value) {
    if value.is_null() {
        return;
    }
    xml.extend(["<", name, ">"]);
    match value {
        Value::Object(map) if name == "Attributes" => {
            map.iter().for_each(|(key, value)| element(xml, "entry", &json!({ "key": key, "value": value })));
        }
        Value::Object(members) => members.iter().for_each(|(name, value)| element(xml, name, value)),
        Value::Array(items) => items.iter().for_each(|item| element(xml, "member", item)),
        Value::String(text) => escape(xml, text),
        other => xml.push_str(&other.to_string()),
    }
    xml.extend(["</", name, ">"]);
}

impl SnsError {
    pub fn new(status: u16, code: &'static str, message: impl Into<String>) -> SnsError {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        SnsError { status, code, message }
    }

    /// `why` consists of whole sentences.
    pub fn invalid(parameter: &str, why: impl AsRef<str>) -> SnsError {
        SnsError::new(400, "InvalidParameter", format!("Invalid parameter: {parameter} Reason: {}", why.as_ref()))
    }

    pub fn is_senders_fault(&self) -> bool {
        self.status < 500
    }
}

/// Only a passing trouble gets a status or a code that SDKs retry.
impl From<Refusal> for SnsError {
    fn from(Refusal { kind, mut message }: Refusal) -> SnsError {
        let (status, code) = match kind {
            Kind::NotFound => (404, "NotFound"),
            Kind::Credentials | Kind::Denied | Kind::ForeignPage => (403, "AuthorizationError"),
            Kind::Malformed
            | Kind::MediaType
            | Kind::WrongMethod { .. }
            | Kind::Conflict
            | Kind::Unsupported
            | Kind::BodyTooLarge
            | Kind::HeadTooLarge
            | Kind::InvalidMessage => (400, "InvalidParameter"),
            Kind::Busy { .. } => (400, "Throttling"),
            Kind::QueueFull | Kind::StorageFull => (403, "OverLimit"),
            Kind::Timeout | Kind::Unavailable | Kind::InDoubt => (503, "ServiceUnavailable"),
            Kind::Internal => (500, "InternalError"),
        };
        if let Some(first) = message.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        SnsError::new(status, code, message + ".")
    }
}

impl From<SnsFailure> for SnsError {
    fn from(failure: SnsFailure) -> SnsError {
        SnsError::from(match failure {
            SnsFailure::Denied(why) => Kind::Denied.because(why),
            SnsFailure::NotFound(why) => Kind::NotFound.because(why),
            SnsFailure::Refused(why) => Kind::Conflict.because(why),
            SnsFailure::Unavailable(why) => Kind::Unavailable.because(why),
        })
    }
}

/// For the checks that SNS shares with SQS, all of which concern a parameter.
impl From<SqsError> for SnsError {
    fn from(error: SqsError) -> SnsError {
        SnsError::new(400, "InvalidParameter", error.message)
    }
}
