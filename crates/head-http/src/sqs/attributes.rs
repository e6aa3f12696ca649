// SPDX-License-Identifier: Apache-2.0
//! The attributes and tags of a queue: their checks by `table.rs`, and their place among the queue's arguments.
//!
//! ```text
//! sqs.NAME                        an attribute as text, if a client has set the attribute
//! sqs.tag.KEY                     a tag
//! sqs.RedrivePolicy.checked-by    the user who has set that policy
//! ```
//! `MessageRetentionPeriod` is [`OwnArguments::retention_ms`] instead, which the kernel enforces.
//!
//! Invariant: other protocols can write these arguments too, so an invalid stored value counts as absent.
//! Must not know: other queues, or rights. Source: Amazon SQS API Reference, `SetQueueAttributes`.

use super::addresses::name_in_arn;
use super::table::{self, Attribute, Number, OF_QUEUES, RETENTION_S, Values};
use super::table::{CONTENT_BASED, CREATED, ENCRYPTS, FIFO_QUEUE, POLICY, REDRIVE_ALLOW_POLICY, REDRIVE_POLICY};
use super::table::{SCOPE, THROUGHPUT};
use super::wire::{Code, SqsError, Texts, is_text};
use contract::NodeInfo;
use contract::arguments::{CHECKED_BY, NAME_BYTES_MAX, OwnArguments};
use contract::support::Support;
use serde_json::{Map, Value, json};

/// Starts the name of each of SQS's arguments.
pub const PREFIX: &str = "sqs.";
const TAG: &str = "tag.";
const TAGS_MAX: usize = 50;
const TAG_KEY_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;
/// AWS's limit for `Policy`. The other documents are far smaller.
const DOCUMENT_BYTES_MAX: usize = 8 * 1024;
const ALLOWED_SOURCES_MAX: usize = 10;

/// The stored attributes and tags of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes(pub OwnArguments);

/// The parsed attribute `RedrivePolicy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedrivePolicy {
    /// The name of the dead-letter queue.
    pub target: String,
    pub receives_max: u32,
    /// The user who has set the policy over SQS. `None` if a declaration of another protocol has brought the policy.
    pub author: Option<String>,
}

impl Number {
    fn parse(&self, text: &str) -> Option<u64> {
        text.parse().ok().filter(|number| self.range.contains(number))
    }

    fn checked(&self, text: &str) -> Result<u64, SqsError> {
        let low = self.range.start();
        let high = self.range.end();
        self.parse(text).ok_or_else(|| invalid_value(self.name, &format!("Must be between {low} and {high}.")))
    }
}

impl Attributes {
    /// The attributes of a new queue, before the client's own values.
    pub fn new(is_fifo: bool, now_ms: u64) -> Attributes {
        let mut new = Attributes(OwnArguments { retention_ms: Some(RETENTION_S.default * 1000), texts: Texts::new() });
        new.stamp(CREATED, now_ms);
        if is_fifo {
            new.0.texts.insert(FIFO_QUEUE.to_owned(), "true".to_owned());
        }
        new
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.texts.get(name).map(String::as_str)
    }

    pub fn number(&self, attribute: &Number) -> u64 {
        self.text(attribute.name).and_then(|text| attribute.parse(text)).unwrap_or(attribute.default)
    }

    /// 0 for a queue that another protocol has declared.
    pub fn created_s(&self) -> u64 {
        self.text(CREATED).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub fn is_fifo(&self) -> bool {
        self.text(FIFO_QUEUE) == Some("true")
    }

    pub fn deduplicates_by_content(&self) -> bool {
        self.text(CONTENT_BASED) == Some("true")
    }

    pub fn deduplicates_by_group(&self) -> bool {
        self.text(SCOPE) == Some("messageGroup")
    }

    pub fn redrive_policy(&self) -> Option<RedrivePolicy> {
        let (arn, receives_max) = read_redrive_policy(self.text(REDRIVE_POLICY)?).ok()?;
        let author = self.text(&author_key()).map(str::to_owned);
        Some(RedrivePolicy { target: name_in_arn(&arn)?.to_owned(), receives_max, author })
    }

    /// Notes the user whose rights allow the present redrive policy.
    pub fn set_redrive_author(&mut self, user: Option<&str>) {
        match user.filter(|_| self.text(REDRIVE_POLICY).is_some()) {
            Some(user) => self.0.texts.insert(author_key(), user.to_owned()),
            None => self.0.texts.remove(&author_key()),
        };
    }

    /// True if the `RedriveAllowPolicy` lets the queue `source` send its dead letters here.
    pub fn admits_letters_of(&self, source: &str) -> bool {
        let allowed = self.text(REDRIVE_ALLOW_POLICY).and_then(|text| read_allowed_sources(text).ok()).flatten();
        allowed.is_none_or(|names| names.iter().any(|name| name == source))
    }

    /// Notes a time in seconds since 1970.
    pub fn stamp(&mut self, name: &str, now_ms: u64) {
        self.0.texts.insert(name.to_owned(), (now_ms / 1000).to_string());
    }

    /// Validates and takes a client's values.
    ///
    /// # Errors
    /// The first unknown name or invalid value. The attributes may have changed in part.
    pub fn set(&mut self, values: &Texts, node: &NodeInfo) -> Result<(), SqsError> {
        for (name, value) in values {
            if name == RETENTION_S.name {
                self.0.retention_ms = Some(RETENTION_S.checked(value)? * 1000);
                continue;
            }
            match self.stored_form(name, value, node)? {
                Some(text) => self.0.texts.insert(name.clone(), text),
                None => self.0.texts.remove(name),
            };
        }
        if self.text(THROUGHPUT) == Some("perMessageGroupId") && !self.deduplicates_by_group() {
            return Err(invalid_value(
                THROUGHPUT,
                "The value perMessageGroupId needs the DeduplicationScope messageGroup.",
            ));
        }
        Ok(())
    }

    /// `None` removes the attribute.
    fn stored_form(&self, name: &str, value: &str, node: &NodeInfo) -> Result<Option<String>, SqsError> {
        let attribute = table::find(OF_QUEUES, name).ok_or_else(|| unknown_name(name))?;
        match (&attribute.values, attribute.support) {
            (Values::Text | Values::OptionalNumber(_), _) if value.is_empty() => Ok(None),
            (_, Support::Refused(why)) => Err(invalid_value(name, why)),
            (Values::Number(number) | Values::OptionalNumber(number), _) => {
                Ok(Some(number.checked(value)?.to_string()))
            }
            (Values::FifoWord(words), _) if self.is_fifo() => Ok(Some(word_of(name, value, *words)?.to_owned())),
            (Values::FifoWord(_) | Values::ReadOnly, _) => Err(unknown_name(name)),
            (Values::Switch, _) => self.stored_switch(name, word_of(name, value, ["false", "true"])? == "true", node),
            (Values::Text, _) => stored_document(name, value).map(Some),
        }
    }

    fn stored_switch(&self, name: &str, is_on: bool, node: &NodeInfo) -> Result<Option<String>, SqsError> {
        match name {
            FIFO_QUEUE if is_on == self.is_fifo() => Ok(self.text(FIFO_QUEUE).map(str::to_owned)),
            FIFO_QUEUE => Err(invalid_value(name, "A queue never changes its type.")),
            // Terraform reads a value back until the queue shows it, so an encrypted queue remembers `false`.
            ENCRYPTS if node.is_encrypted_at_rest => Ok((!is_on).then(|| "false".to_owned())),
            ENCRYPTS if is_on => {
                Err(invalid_value(name, "This broker does not encrypt. Start a new broker with `encryption.key_file`."))
            }
            ENCRYPTS => Ok(None),
            _ => Err(unknown_name(name)),
        }
    }

    /// Every attribute that the queue stores, with the defaults. Without a retention, a queue has no such attribute.
    pub fn shown(&self, node: &NodeInfo) -> Texts {
        let shown = |&Attribute { name, ref values, .. }: &Attribute| {
            let text = match (name, values) {
                _ if name == RETENTION_S.name => (self.0.retention_ms? / 1000).to_string(),
                (ENCRYPTS, _) => (node.is_encrypted_at_rest && self.text(name) != Some("false")).to_string(),
                (FIFO_QUEUE, _) | (_, Values::FifoWord(_)) if !self.is_fifo() => return None,
                (_, Values::FifoWord(words)) => words[usize::from(self.text(name) == Some(words[1]))].to_owned(),
                (_, Values::Number(number)) => self.number(number).to_string(),
                _ => self.text(name).filter(|text| is_text(text))?.to_owned(),
            };
            Some((name.to_owned(), text))
        };
        OF_QUEUES.iter().filter_map(shown).collect()
    }

    pub fn tags(&self) -> Texts {
        let tags = self.0.texts.iter().filter(|(name, value)| is_text(name) && is_text(value));
        tags.filter_map(|(name, value)| Some((name.strip_prefix(TAG)?.to_owned(), value.clone()))).collect()
    }

    /// # Errors
    /// A tag is invalid, or the queue would have too many tags. The tags may have changed in part.
    pub fn tag(&mut self, tags: &Texts) -> Result<(), SqsError> {
        const KEY_BYTES_MAX: usize = NAME_BYTES_MAX - PREFIX.len() - TAG.len();
        for (key, value) in tags {
            let has_valid_key = (1..=TAG_KEY_CHARS_MAX).contains(&key.chars().count()) && key.len() <= KEY_BYTES_MAX;
            if !has_valid_key || value.chars().count() > TAG_VALUE_CHARS_MAX || !is_text(key) || !is_text(value) {
                return Err(Code::InvalidParameterValue.because(format!(
                    "A tag's key has 1 to {TAG_KEY_CHARS_MAX} characters in at most {KEY_BYTES_MAX} bytes, \
                     and a tag's value has at most {TAG_VALUE_CHARS_MAX} characters."
                )));
            }
            self.0.texts.insert(format!("{TAG}{key}"), value.clone());
        }
        if self.tags().len() > TAGS_MAX {
            return Err(Code::InvalidParameterValue.because(format!("Too many tags. A queue has at most {TAGS_MAX}.")));
        }
        Ok(())
    }

    pub fn untag(&mut self, keys: &[String]) {
        for key in keys {
            self.0.texts.remove(&format!("{TAG}{key}"));
        }
    }
}

fn author_key() -> String {
    format!("{REDRIVE_POLICY}{CHECKED_BY}")
}

pub fn unknown_name(name: &str) -> SqsError {
    Code::InvalidAttributeName.because(format!("Unknown Attribute {name}."))
}

fn invalid_value(name: &str, why: &str) -> SqsError {
    Code::InvalidAttributeValue.because(format!("Invalid value for the parameter {name}. Reason: {why}"))
}

fn word_of(name: &str, value: &str, words: [&'static str; 2]) -> Result<&'static str, SqsError> {
    let word = words.into_iter().find(|word| word.eq_ignore_ascii_case(value));
    word.ok_or_else(|| invalid_value(name, &format!("Must be {} or {}.", words[0], words[1])))
}

fn stored_document(name: &str, value: &str) -> Result<String, SqsError> {
    let in_redrive = |why: &str| {
        Code::InvalidParameterValue.because(format!("Value {value} for parameter {name} is invalid. Reason: {why}"))
    };
    match name {
        POLICY => check_policy(value).map(|()| value.to_owned()).map_err(|why| invalid_value(name, why)),
        REDRIVE_POLICY => {
            let (arn, count) = read_redrive_policy(value).map_err(in_redrive)?;
            Ok(json!({ "deadLetterTargetArn": arn, "maxReceiveCount": count }).to_string())
        }
        REDRIVE_ALLOW_POLICY => read_allowed_sources(value).map(|_| value.to_owned()).map_err(in_redrive),
        _ => Err(unknown_name(name)),
    }
}

fn read_document(text: &str) -> Result<Map<String, Value>, &'static str> {
    let fits = text.len() <= DOCUMENT_BYTES_MAX && is_text(text);
    fits.then(|| serde_json::from_str(text).ok()).flatten().ok_or("Must be a JSON object of at most 8,192 bytes.")
}

/// A policy grants nothing here. A client would rely on a denial, so a denial must not pass unnoticed.
pub fn check_policy(text: &str) -> Result<(), &'static str> {
    let document = read_document(text)?;
    let statements = match document.get("Statement") {
        Some(Value::Array(statements)) => &statements[..],
        other => other.map(std::slice::from_ref).unwrap_or_default(),
    };
    if statements.iter().any(|it| it["Effect"].as_str().is_some_and(|effect| effect.eq_ignore_ascii_case("Deny"))) {
        return Err("Only Polylog's own permissions decide, so a Deny would have no effect.");
    }
    Ok(())
}

/// Returns the ARN of the dead-letter queue, and the count.
fn read_redrive_policy(text: &str) -> Result<(String, u32), &'static str> {
    let mut document = read_document(text)?;
    let Some(Value::String(arn)) = document.remove("deadLetterTargetArn") else {
        return Err("Redrive policy does not contain mandatory attribute: deadLetterTargetArn.");
    };
    name_in_arn(&arn).ok_or("Invalid value for deadLetterTargetArn.")?;
    let count = document.remove("maxReceiveCount");
    let count = count.map_or(Some(10), |count| count.as_u64().or_else(|| count.as_str()?.parse().ok()));
    let Some(count @ 1..=1_000) = count else {
        return Err("Invalid value for maxReceiveCount. Valid values are from 1 to 1000 both inclusive.");
    };
    if !document.is_empty() {
        return Err("Only deadLetterTargetArn and maxReceiveCount are allowed.");
    }
    Ok((arn, count as u32))
}

/// Returns the names of the allowed queues, or `None` if every queue is allowed.
fn read_allowed_sources(text: &str) -> Result<Option<Vec<String>>, &'static str> {
    let document = read_document(text)?;
    // Terraform's `jsonencode` writes an unset list as `null`.
    let arns = document.get("sourceQueueArns").filter(|arns| !arns.is_null());
    match (document.get("redrivePermission").and_then(Value::as_str), arns) {
        (Some("allowAll"), None) => Ok(None),
        (Some("denyAll"), None) => Ok(Some(Vec::new())),
        (Some("byQueue"), Some(Value::Array(arns))) if (1..=ALLOWED_SOURCES_MAX).contains(&arns.len()) => {
            let name = |arn: &Value| Some(name_in_arn(arn.as_str()?)?.to_owned());
            arns.iter().map(name).collect::<Option<_>>().map(Some).ok_or("Invalid value in sourceQueueArns.")
        }
        _ => Err("The redrivePermission is allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns."),
    }
}
