// SPDX-License-Identifier: Apache-2.0
//! Writes the JSON document of an answer as the XML of the Query protocol.
//!
//! Must not know: which members an answer has. `spelling.rs` names the lists and maps.
//! Source: Amazon SQS Developer Guide, "Interpreting Amazon SQS XML API responses".

use super::error::SqsError;
use super::spelling::IN_ANSWERS;
use serde_json::{Value, json};

const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";

/// Whether SQS admits `text` in a message. These are the characters of XML 1.0.
pub fn is_text(text: &str) -> bool {
    text.chars().all(is_character)
}

fn is_character(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..)
}

/// `result` is `None` for an operation without a result.
pub(super) fn answer(operation: &str, result: Option<&Value>, request_id: &str) -> String {
    document(&format!("{operation}Response"), operation, |xml| {
        if let Some(result) = result {
            xml.element(&format!("{operation}Result"), result);
        }
        xml.element("ResponseMetadata", &json!({ "RequestId": request_id }));
    })
}

pub(super) fn error(SqsError { code, message }: &SqsError, request_id: &str) -> String {
    document("ErrorResponse", "", |xml| {
        xml.element("Error", &json!({ "Type": code.fault(), "Code": code.query_name(), "Message": message }));
        xml.element("RequestId", &request_id.into());
    })
}

fn document(root: &str, operation: &str, fill: impl FnOnce(&mut Xml)) -> String {
    let mut xml = Xml { text: format!(r#"<?xml version="1.0"?><{root} xmlns="{NAMESPACE}">"#), operation };
    fill(&mut xml);
    xml.text.extend(["</", root, ">"]);
    xml.text
}

struct Xml<'a> {
    text: String,
    operation: &'a str,
}

impl Xml<'_> {
    fn within(&mut self, name: &str, fill: impl FnOnce(&mut Self)) {
        self.text.extend(["<", name, ">"]);
        fill(self);
        self.text.extend(["</", name, ">"]);
    }

    /// The recursion follows the types of `outputs.rs`, of which none contains itself.
    fn element(&mut self, name: &str, value: &Value) {
        self.within(name, |xml| match value {
            Value::Object(members) => members.iter().for_each(|(name, value)| xml.member(name, value)),
            Value::String(text) => escape(&mut xml.text, text),
            other => escape(&mut xml.text, &other.to_string()),
        });
    }

    fn member(&mut self, name: &str, value: &Value) {
        let Some(collection) = IN_ANSWERS.iter().find(|it| it.plural == name) else { return self.element(name, value) };
        let singular = collection.singular(self.operation);
        match (collection.key, value) {
            (Some(key_name), Value::Object(map)) => map.iter().for_each(|(key, value)| {
                self.within(&singular, |xml| {
                    xml.within(key_name, |xml| escape(&mut xml.text, key));
                    xml.element("Value", value);
                });
            }),
            _ => value.as_array().into_iter().flatten().for_each(|item| self.element(&singular, item)),
        }
    }
}

pub(crate) fn escape(xml: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            // A parser would turn a literal carriage return into a line feed, and the digest would then differ.
            '\r' => xml.push_str("&#xD;"),
            _ if is_character(character) => xml.push(character),
            _ => xml.push(char::REPLACEMENT_CHARACTER),
        }
    }
}
