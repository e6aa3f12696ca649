// SPDX-License-Identifier: Apache-2.0
//! The demand of a topic for valid records, and the contract with the validator that a driver supplies.
//!
//! Owns: the settings that make a check, the requests and the validation results. Must not know: what a schema is.
//!
//! ```text
//! records for a checked topic -> Validator::passes_at_once -> append
//!                             -> otherwise Effect::Validate, while the records wait -> Shard::handle_verdicts
//! ```
//! Only the shard knows every route, so the shard asks. `docs/internals/validation.md` lists the ways into a topic.

use borsh::{BorshDeserialize, BorshSerialize};
use model::batch::Batch;
use model::{ConnectionId, NamespaceId, Now};
use std::fmt;
use std::sync::Arc;

/// The setting that turns a topic's check on. Refusals carry this name in the log and in the metrics.
pub const VALIDATION: &str = "schema.validation";
pub const SUBJECT: &str = "schema.subject";
/// Confluent's names. The value `true` asks for a known id.
pub const VALUE_VALIDATION: &str = "confluent.value.schema.validation";
pub const KEY_VALIDATION: &str = "confluent.key.schema.validation";

/// A validation result lists at most this many records. A full list also rejects all records behind its last record.
pub const VIOLATIONS_MAX: usize = 8_192;

/// The demand on one part of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, BorshSerialize, BorshDeserialize)]
pub struct Rule {
    pub subject: Arc<str>,
    /// The content must fit its schema. Otherwise the id of one of the subject's schemas is enough.
    pub is_full: bool,
}

/// The demands of a topic on each record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, BorshSerialize, BorshDeserialize)]
pub struct Check {
    pub values: Option<Rule>,
    pub keys: Option<Rule>,
}

impl Check {
    /// Reads [`crate::api::command::TopicSettings::stored`]. Every head keeps those pairs, so no head can lose a check.
    pub fn of_topic(topic: &str, stored: &[(Arc<str>, Arc<str>)]) -> Option<Arc<Check>> {
        let given = |name: &str| stored.iter().find(|(known, _)| **known == *name).map(|(_, value)| value.trim());
        let is = |name: &str, word: &str| given(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        let is_full = is(VALIDATION, "full");
        let values = (is_full || is(VALIDATION, "id") || is(VALUE_VALIDATION, "true")).then(|| {
            let named = given(SUBJECT).filter(|subject| !subject.is_empty());
            Rule { subject: named.map_or_else(|| format!("{topic}-value").into(), Arc::from), is_full }
        });
        let keys = is(KEY_VALIDATION, "true").then(|| Rule { subject: format!("{topic}-key").into(), is_full: false });
        (values.is_some() || keys.is_some()).then(|| Arc::new(Check { values, keys }))
    }

    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.values.iter().chain(&self.keys)
    }
}

/// The check of an exchange, for the records that clients publish there under some keys.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct KeyCheck {
    /// Words between dots, with `*` for one word and a final `#` for any number of words.
    pub filter: Arc<str>,
    pub check: Arc<Check>,
}

/// Asks whether records may enter a topic.
#[derive(Clone, Debug)]
pub struct ValidationRequest {
    pub namespace: NamespaceId,
    /// The topic or the exchange that has the check.
    pub topic: Arc<str>,
    pub check: Arc<Check>,
    pub batch: Batch,
    /// The asking shard is the namespace's home shard, and so reports every change through [`Validator::forget`].
    pub is_in_home_shard: bool,
}

/// One invalid record.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Violation {
    /// The record's position in its batch.
    pub index: u32,
    pub reason: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidationResult {
    Valid,
    /// At least one record, by ascending index.
    Invalid(Arc<[Violation]>),
    /// The validator could not reach the schemas. A later request may succeed.
    Unavailable,
}

/// A check has refused records of a publish.
///
/// After [`crate::Command::Route`], the other records of the batch are stored. Any other command had no effect.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Rejection {
    /// At least one record, by ascending index.
    pub violations: Arc<[Violation]>,
    /// [`crate::api::queue::Routed::queues`] for the other records.
    pub rest_queues: u32,
    /// [`crate::api::queue::Routed::refused`] for the other records.
    pub rest_refused: u32,
}

impl Rejection {
    pub fn new(violations: Arc<[Violation]>) -> Box<Rejection> {
        Box::new(Rejection { violations, rest_queues: 0, rest_refused: 0 })
    }

    /// The reason why this record is invalid. `None` for a valid record.
    pub fn reason_of(&self, index: u32) -> Option<&Arc<str>> {
        reason_of(&self.violations, index)
    }
}

/// Shows the reason of the first invalid record.
impl fmt::Display for Rejection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.violations.first().map_or("the record is invalid", |violation| &violation.reason))
    }
}

pub(crate) fn reason_of(violations: &[Violation], index: u32) -> Option<&Arc<str>> {
    match violations.binary_search_by_key(&index, |violation| violation.index) {
        Ok(at) => Some(&violations[at].reason),
        Err(at) => violations.last().filter(|_| at >= VIOLATIONS_MAX).map(|violation| &violation.reason),
    }
}

/// Requests for the driver, each under its [`Validator::fingerprint`]. All requests share a namespace.
#[derive(Debug)]
pub struct Deferral {
    /// The connection whose command waits. `None` for records that have no publisher any more.
    pub connection: Option<ConnectionId>,
    /// The publishing user. The driver lets users take turns.
    pub user: Option<Arc<str>>,
    pub requests: Vec<(u64, ValidationRequest)>,
}

/// The answer to a [`Deferral`]: one validation result for each fingerprint.
#[derive(Debug)]
pub struct ValidationResults {
    pub connection: Option<ConnectionId>,
    pub verdicts: Vec<(u64, ValidationResult)>,
}

/// The part of a driver that knows schemas. The shard calls these methods, so none of them may block.
pub trait Validator: fmt::Debug + Send + Sync {
    /// True if the validator knows at once that every record is valid. False leads to a [`Deferral`].
    ///
    /// `steps` counts the work for the earlier requests of the same command, and grows with this request.
    fn passes_at_once(&self, now: Now, request: &ValidationRequest, steps: &mut u64) -> bool;
    /// A hash of everything that the validation result depends on. A client must be unable to cause a collision.
    fn fingerprint(&self, request: &ValidationRequest) -> u64;
    /// The number of the coordinator whose key-value pairs decide the validation results.
    fn coordinator(&self) -> u8;
    /// That coordinator's key-value pairs have changed in this namespace, or in any namespace.
    fn forget(&self, namespace: Option<NamespaceId>);
}
