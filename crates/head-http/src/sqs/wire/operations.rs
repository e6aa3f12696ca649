// SPDX-License-Identifier: Apache-2.0
//! The requests of SQS, with the names of AWS's JSON protocol. `query.rs` derives the older spelling from these names.
//!
//! Owns: which parameters exist and are required, and the rules that all batches share.
//! Must not know: the range or the meaning of a value. Numbers are signed, so that an operation can name a wrong value.
//! Source: Amazon SQS API Reference, version 2012-11-05.

use super::attributes::MessageAttributes;
use super::error::{Code, SqsError};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;

/// The most entries in a batch.
pub const BATCH_ENTRIES_MAX: usize = 10;
const ENTRY_ID_BYTES_MAX: usize = 80;

/// Attributes or tags by name.
pub type Texts = BTreeMap<String, String>;

macro_rules! operations {
    ($($name:ident($request:ty),)*) => {
        /// A decoded request.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($name($request),)*
        }

        impl Operation {
            pub const NAMES: &[&str] = &[$(stringify!($name)),*];

            /// AWS's name of the operation.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Operation::$name(_) => stringify!($name),)*
                }
            }

            /// `None` for an unknown `name`.
            pub(super) fn read<'a, D: Deserializer<'a>>(name: &str, from: D) -> Option<Result<Operation, D::Error>> {
                match name {
                    $(stringify!($name) => Some(<$request>::deserialize(from).map(Operation::$name)),)*
                    _ => None,
                }
            }
        }
    };
}

operations! {
    CancelMessageMoveTask(CancelMessageMoveTask),
    ChangeMessageVisibility(Single<VisibilityChange>),
    ChangeMessageVisibilityBatch(Batch<VisibilityChange>),
    CreateQueue(CreateQueue),
    DeleteMessage(Single<Deletion>),
    DeleteMessageBatch(Batch<Deletion>),
    DeleteQueue(OnQueue),
    GetQueueAttributes(GetQueueAttributes),
    GetQueueUrl(GetQueueUrl),
    ListDeadLetterSourceQueues(ListDeadLetterSourceQueues),
    ListMessageMoveTasks(ListMessageMoveTasks),
    ListQueueTags(OnQueue),
    ListQueues(ListQueues),
    PurgeQueue(OnQueue),
    ReceiveMessage(ReceiveMessage),
    SendMessage(Single<NewMessage>),
    SendMessageBatch(Batch<NewMessage>),
    SetQueueAttributes(SetQueueAttributes),
    StartMessageMoveTask(StartMessageMoveTask),
    TagQueue(TagQueue),
    UntagQueue(UntagQueue),
}

/// A request that names only its queue.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct OnQueue {
    pub queue_url: String,
}

/// The form of a batch operation for one message.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Single<T> {
    pub queue_url: String,
    #[serde(flatten)]
    pub item: T,
}

/// After decoding, a batch has 1 to [`BATCH_ENTRIES_MAX`] entries with valid and distinct ids.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Batch<T> {
    pub queue_url: String,
    #[serde(default = "Vec::new")]
    pub entries: Vec<Entry<T>>,
}

/// One part of a batch, or of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Entry<T> {
    pub id: String,
    #[serde(flatten)]
    pub item: T,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NewMessage {
    pub message_body: String,
    pub delay_seconds: Option<i64>,
    #[serde(default)]
    pub message_attributes: MessageAttributes,
    #[serde(default)]
    pub message_system_attributes: MessageAttributes,
    pub message_deduplication_id: Option<String>,
    pub message_group_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Deletion {
    pub receipt_handle: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VisibilityChange {
    pub receipt_handle: String,
    /// In seconds. Only an entry of a batch may lack the timeout.
    pub visibility_timeout: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReceiveMessage {
    pub queue_url: String,
    /// The older name of `message_system_attribute_names`. Both lists count.
    #[serde(default)]
    pub attribute_names: Vec<String>,
    #[serde(default)]
    pub message_system_attribute_names: Vec<String>,
    #[serde(default)]
    pub message_attribute_names: Vec<String>,
    pub max_number_of_messages: Option<i64>,
    /// In seconds.
    pub visibility_timeout: Option<i64>,
    pub wait_time_seconds: Option<i64>,
    pub receive_request_attempt_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CreateQueue {
    pub queue_name: String,
    #[serde(default)]
    pub attributes: Texts,
    #[serde(default, rename = "tags", alias = "Tags")]
    pub tags: Texts,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GetQueueUrl {
    pub queue_name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GetQueueAttributes {
    pub queue_url: String,
    #[serde(default)]
    pub attribute_names: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SetQueueAttributes {
    pub queue_url: String,
    pub attributes: Texts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListQueues {
    pub queue_name_prefix: Option<String>,
    pub next_token: Option<String>,
    pub max_results: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListDeadLetterSourceQueues {
    pub queue_url: String,
    pub next_token: Option<String>,
    pub max_results: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TagQueue {
    pub queue_url: String,
    pub tags: Texts,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UntagQueue {
    pub queue_url: String,
    pub tag_keys: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct StartMessageMoveTask {
    pub source_arn: String,
    pub destination_arn: Option<String>,
    pub max_number_of_messages_per_second: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListMessageMoveTasks {
    pub source_arn: String,
    pub max_results: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CancelMessageMoveTask {
    pub task_handle: String,
}

impl Operation {
    /// Checks the rules of form that the types cannot state.
    pub(super) fn check(&self) -> Result<(), SqsError> {
        match self {
            Operation::ChangeMessageVisibility(single) if single.item.visibility_timeout.is_none() => {
                Err(SqsError::missing("VisibilityTimeout"))
            }
            Operation::ChangeMessageVisibilityBatch(batch) => batch.check(),
            Operation::DeleteMessageBatch(batch) => batch.check(),
            Operation::SendMessageBatch(batch) => batch.check(),
            _ => Ok(()),
        }
    }
}

impl<T> Batch<T> {
    fn check(&self) -> Result<(), SqsError> {
        let count = self.entries.len();
        if count == 0 {
            return Err(Code::EmptyBatchRequest.because("There should be at least one entry in the request."));
        }
        if count > BATCH_ENTRIES_MAX {
            let why = format!("A batch has at most {BATCH_ENTRIES_MAX} entries. You have sent {count}.");
            return Err(Code::TooManyEntriesInBatchRequest.because(why));
        }
        for (index, Entry { id, .. }) in self.entries.iter().enumerate() {
            let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            if !is_plain || !(1..=ENTRY_ID_BYTES_MAX).contains(&id.len()) {
                let why =
                    format!("An entry's id has 1 to {ENTRY_ID_BYTES_MAX} letters, digits, hyphens or underscores.");
                return Err(Code::InvalidBatchEntryId.because(why));
            }
            if self.entries[..index].iter().any(|earlier| earlier.id == *id) {
                return Err(Code::BatchEntryIdsNotDistinct.because(format!("Id {id} repeated.")));
            }
        }
        Ok(())
    }
}
