// SPDX-License-Identifier: Apache-2.0
//! The meaning of SQS's operations. This file picks the operation, and holds the steps that all operations share.
//!
//! Must not know: HTTP, signatures, or the spelling of a request.

mod lists;
mod moves;
mod queues;
mod receipts;
mod receive;
mod send;

use super::addresses::{PublicEndpoint, name_in_url};
use super::errors;
use super::queue::{Queue, Use};
use super::wire::{Batch, BatchResult, Code, Entry, Operation, Output, Single, SqsError};
use crate::Call;
use kernel::Ctx;
use std::ops::RangeInclusive;

type Outcome<T> = Result<T, SqsError>;

/// One request's access to the broker.
pub struct Service {
    pub call: Call,
    pub endpoint: PublicEndpoint,
}

impl Service {
    /// # Errors
    /// The whole request has failed. The failure of a batch's entry is part of the output.
    pub async fn run(&self, operation: Operation) -> Outcome<Output> {
        match operation {
            Operation::SendMessage(Single { queue_url, item }) => {
                only(self.send(&queue_url, vec![item]).await?).map(Output::Sent)
            }
            Operation::SendMessageBatch(Batch { queue_url, entries }) => {
                let (ids, messages) = split(entries);
                send::check_batch_size(&messages)?;
                Ok(Output::SentBatch(joined(ids, self.send(&queue_url, messages).await?)))
            }
            Operation::ReceiveMessage(request) => self.receive(request).await,
            Operation::DeleteMessage(Single { queue_url, item }) => {
                only(self.delete(&queue_url, &[item]).await?).map(|()| Output::Done {})
            }
            Operation::DeleteMessageBatch(Batch { queue_url, entries }) => {
                let (ids, deletions) = split(entries);
                Ok(Output::DoneBatch(joined(ids, self.delete(&queue_url, &deletions).await?)))
            }
            Operation::ChangeMessageVisibility(Single { queue_url, item }) => {
                only(self.change_visibility(&queue_url, &[item]).await?).map(|()| Output::Done {})
            }
            Operation::ChangeMessageVisibilityBatch(Batch { queue_url, entries }) => {
                let (ids, changes) = split(entries);
                Ok(Output::DoneBatch(joined(ids, self.change_visibility(&queue_url, &changes).await?)))
            }
            // Boxed, because each waiting receive holds the state of the largest operation.
            Operation::CreateQueue(request) => Box::pin(self.create_queue(request)).await,
            Operation::GetQueueUrl(request) => {
                let queue = self.queue_named(&request.queue_name, Use::See).await?;
                Ok(Output::QueueUrl { queue_url: self.endpoint.url(queue.name()) })
            }
            Operation::GetQueueAttributes(request) => self.queue_attributes(request).await,
            Operation::SetQueueAttributes(request) => Box::pin(self.set_attributes(request)).await,
            Operation::DeleteQueue(request) => self.delete_queue(&request.queue_url).await,
            Operation::PurgeQueue(request) => self.purge_queue(&request.queue_url).await,
            Operation::ListQueueTags(request) => {
                Ok(Output::Tags { tags: self.queue_at(&request.queue_url, Use::See).await?.attributes.tags() })
            }
            Operation::TagQueue(request) => Box::pin(self.tag_queue(request)).await,
            Operation::UntagQueue(request) => Box::pin(self.untag_queue(request)).await,
            Operation::ListQueues(request) => Box::pin(self.list_queues(request)).await,
            Operation::ListDeadLetterSourceQueues(request) => Box::pin(self.list_sources(request)).await,
            Operation::StartMessageMoveTask(request) => Box::pin(self.start_move(request)).await,
            Operation::ListMessageMoveTasks(request) => Box::pin(self.list_moves(request)).await,
            Operation::CancelMessageMoveTask(request) => Box::pin(self.cancel_move(request)).await,
        }
    }

    async fn queue_at(&self, url: &str, purpose: Use) -> Outcome<Queue> {
        self.queue_named(&name_in_url(url)?, purpose).await
    }

    async fn queue_named(&self, name: &str, purpose: Use) -> Outcome<Queue> {
        require(&self.call.ctx, name, purpose)?;
        Queue::find(&self.call, name).await.map_err(errors::of)
    }
}

fn require(ctx: &Ctx, name: &str, purpose: Use) -> Outcome<()> {
    if purpose.is_granted(ctx, name) {
        return Ok(());
    }
    let right = match purpose {
        Use::See => "see",
        Use::Send => "write to",
        Use::Receive => "read",
        Use::Configure => "configure",
    };
    Err(Code::AccessDenied.because(format!("The user may not {right} the queue {name}.")))
}

/// Checks an optional number of a request.
fn within(parameter: &str, value: Option<i64>, range: &RangeInclusive<u64>) -> Outcome<Option<u64>> {
    let checked = |value: i64| {
        let why = || format!("Must be between {} and {}.", range.start(), range.end());
        u64::try_from(value).ok().filter(|value| range.contains(value)).ok_or_else(|| invalid(parameter, value, &why()))
    };
    value.map(checked).transpose()
}

/// Checks the id of a group, of a deduplication or of an attempt.
fn check_token(parameter: &str, token: Option<&str>) -> Outcome<()> {
    match token {
        Some(token) if !(1..=128).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(invalid(parameter, token, "Must have 1 to 128 letters, digits or punctuation marks."))
        }
        _ => Ok(()),
    }
}

fn invalid(parameter: &str, value: impl std::fmt::Display, why: &str) -> SqsError {
    Code::InvalidParameterValue.because(format!("Value {value} for parameter {parameter} is invalid. Reason: {why}"))
}

fn split<T>(entries: Vec<Entry<T>>) -> (Vec<String>, Vec<T>) {
    entries.into_iter().map(|entry| (entry.id, entry.item)).unzip()
}

fn joined<T>(ids: Vec<String>, outcomes: Vec<Outcome<T>>) -> BatchResult<T> {
    ids.into_iter().zip(outcomes).collect()
}

fn only<T>(mut outcomes: Vec<Outcome<T>>) -> Outcome<T> {
    outcomes.pop().unwrap_or_else(|| Err(errors::wrong_reply()))
}

/// Gives each entry that has passed its checks the next of the kernel's results.
fn completed<T, R, U>(
    checked: Vec<Outcome<T>>,
    results: impl IntoIterator<Item = R>,
    finish: impl Fn(T, R) -> Outcome<U>,
) -> Vec<Outcome<U>> {
    let mut results = results.into_iter();
    checked.into_iter().map(|entry| finish(entry?, results.next().ok_or_else(errors::wrong_reply)?)).collect()
}
