// SPDX-License-Identifier: Apache-2.0
//! `ReceiveMessage`.
//!
//! A receive is one `Command::Acquire` (a *poll*), which `kernel/src/shard/leases/acquire.rs` serves. Each message gets
//! a timed lease, whose duration is the visibility timeout. `receipts.rs` ends or extends that lease.
//!
//! Owns: the system attributes, and the choice of attributes. Must not know: the order or the redrive of a queue.
//! The session releases the leases of an answer that never leaves, and those deliveries do not count.

use super::{Outcome, Service, check_token, require, within};
use crate::receipt;
use crate::sqs::errors;
use crate::sqs::queue::Use;
use crate::sqs::record::{self, BODY_ENCODING, Incoming, Own};
use crate::sqs::table::{TRACE_HEADER, VISIBILITY_S, WAIT_S};
use crate::sqs::wire::{BATCH_ENTRIES_MAX, Message, Output, ReceiveMessage, Texts, is_text};
use bytes::Bytes;
use kernel::api::lease::{Acquire, Leased, Receipt, Resolution};
use kernel::{Command, Reply};
use model::batch::Record;
use sha2::{Digest, Sha256};

/// A receive takes fewer messages beyond this size. The first message may be larger.
const ANSWER_BYTES_MAX: u32 = 1024 * 1024;

impl Service {
    pub(super) async fn receive(&self, request: ReceiveMessage) -> Outcome<Output> {
        let count = within("MaxNumberOfMessages", request.max_number_of_messages, &(1..=BATCH_ENTRIES_MAX as u64))?;
        let visibility_s = within("VisibilityTimeout", request.visibility_timeout, &VISIBILITY_S.range)?;
        let wait_s = within("WaitTimeSeconds", request.wait_time_seconds, &WAIT_S.range)?;
        check_token("ReceiveRequestAttemptId", request.receive_request_attempt_id.as_deref())?;
        let queue = self.queue_at(&request.queue_url, Use::Receive).await?;
        let name = queue.name().clone();
        let is_fifo = queue.attributes.is_fifo();
        let wait_ms = wait_s.unwrap_or_else(|| queue.attributes.number(&WAIT_S)) * 1000;
        let attempt = request.receive_request_attempt_id.clone().filter(|_| is_fifo).map(Bytes::from);
        let task = &self.call;
        // This only builds the command from the queue's attributes. `task.ask` below sends it.
        let acquire = queue.acquire_request(&self.call);
        let lease_ms = visibility_s.map_or(acquire.lease_ms, |seconds| seconds * 1000);
        // A long poll may wait for many seconds. Free the queue's tags and policy, or each receiver would keep them.
        drop(queue);
        let may_repeat = attempt.is_some();
        let fresh_until_ms = task.now().wall_ms + lease_ms;
        let acquire = Acquire {
            records_max: count.unwrap_or(1) as u32,
            bytes_max: task.answer_bytes_max(ANSWER_BYTES_MAX),
            lease_ms,
            wait_ms,
            attempt,
            poll: task.unique_number(),
            ..acquire
        };
        let Reply::Acquired(acquired) = task.ask(task.home_shard(), Command::Acquire(Box::new(acquire))).await else {
            return Err(errors::wrong_reply());
        };
        let records = task.empty_after_take_over(acquired).map_err(errors::of)?.records;
        // The user may have lost the right during the wait.
        let renewed = contract::login::renew(&task.ctx, &task.catalog().access).map_err(errors::of)?;
        require(&renewed, &name, Use::Receive)?;
        task.memory.spend(records.iter().map(|leased| leased.record.len()).sum());
        // A repeated attempt starts the visibility timeout again.
        if may_repeat && records.iter().any(|leased| leased.until_ms < fresh_until_ms) {
            let receipts = records.iter().map(|leased| leased.receipt).collect();
            self.resolve(vec![(Resolution::Extend { lease_ms }, receipts)]).await?;
        }
        let messages = records.iter().map(|leased| self.message(&request, &name, is_fifo, leased)).collect();
        Ok(Output::Messages { messages })
    }

    fn message(&self, request: &ReceiveMessage, name: &str, is_fifo: bool, leased: &Leased) -> Message {
        let record = Record::of(&leased.record, leased.timestamp_ms);
        let Incoming { id, body, mut attributes, key, own } =
            record.map(|record| Incoming::of(&record, leased.origin)).unwrap_or_default();
        let id = id.unwrap_or_else(|| id_of_position(name, leased.receipt));
        let group = match (&own, is_fifo) {
            (Some(_), _) => key,
            // Applications expect a group in a FIFO queue. A record without a key waits for no other record.
            (None, true) => key.or_else(|| Some(id.clone())),
            (None, false) => None,
        };
        let Own { sequence, sender, deduplication_id, trace } = own.unwrap_or_default();
        let source = leased.deaths.as_ref().and_then(|deaths| deaths.rows.first());
        let system = [
            ("ApproximateFirstReceiveTimestamp", leased.first_leased_ms.map(|ms| ms.to_string())),
            ("ApproximateReceiveCount", Some(leased.deliveries.to_string())),
            (TRACE_HEADER, trace),
            (
                "DeadLetterQueueSourceArn",
                source.map(|death| self.endpoint.arn(&death.queue)).filter(|arn| is_text(arn)),
            ),
            ("MessageDeduplicationId", deduplication_id),
            ("MessageGroupId", group),
            ("SenderId", sender),
            ("SentTimestamp", Some(leased.timestamp_ms.to_string())),
            ("SequenceNumber", sequence.map(|sequence| sequence.to_string())),
        ];
        let asked = request.attribute_names.iter().chain(&request.message_system_attribute_names);
        let system = system.into_iter().filter(|(name, _)| asked.clone().any(|asked| asked == "All" || asked == name));
        let system: Texts = system.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        // A receiver cannot read the body without the encoding, so that attribute needs no request.
        attributes.retain(|name, _| {
            name == BODY_ENCODING || request.message_attribute_names.iter().any(|pattern| selects(pattern, name))
        });
        Message::new(id, receipt::write(leased.receipt), body, system, attributes)
    }
}

/// A pattern is a name, `All`, or a prefix before `.*`.
fn selects(pattern: &str, name: &str) -> bool {
    matches!(pattern, "All" | "*")
        || pattern == name
        || pattern.strip_suffix(".*").is_some_and(|it| name.starts_with(it))
}

/// The id of another protocol's message, which stays the same for each delivery from one queue.
fn id_of_position(queue: &str, Receipt { partition, offset, .. }: Receipt) -> String {
    let hash = Sha256::new().chain_update(partition.0.to_le_bytes()).chain_update(offset.0.to_le_bytes());
    let digest = hash.chain_update(queue).finalize();
    record::id_text(std::array::from_fn(|at| digest[at]))
}
