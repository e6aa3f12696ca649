// SPDX-License-Identifier: Apache-2.0
//! POP: consumption by lease.
//!
//! A client hands back the property `POP_CK`, and rebuilds that text when the invisible time changes:
//! ```text
//! offset | pop time | invisible time | revive queue | 0 | broker | queue | offset        separated by spaces
//! ```
//! The pop time and the revive queue together hold the lease's stamp. Every request on a lease repeats both.

use super::call::{Call, POLL_MS_MAX};
use crate::errors::Error;
use crate::filter::Filter;
use crate::lease::{COUNT_MAX, INVISIBLE_MS_MAX, Receive};
use crate::message::View;
use crate::read::Pull;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::stored::{self, StoredPosition};
use crate::remoting::wire::{Frame, code};
use crate::settings::Settings;
use crate::topics::Queues;
use crate::{ids, properties};
use bytes::Bytes;
use core::net::SocketAddr;
use kernel::api::command::LocateBy;
use kernel::api::lease::{ITEMS_MAX, Leased, Receipt, ReceiptError, Resolution, STAMPS_PER_MS};
use model::batch::Record;
use model::{Offset, PartitionId};
use serde::Deserialize;

#[derive(Deserialize)]
struct BatchBody {
    acks: Vec<BatchAck>,
}

#[derive(Deserialize)]
struct BatchAck {
    #[serde(rename = "c", alias = "consumerGroup")]
    group: String,
    #[serde(rename = "t", alias = "topic")]
    topic: String,
    #[serde(rename = "q", alias = "queueId")]
    queue: u32,
    #[serde(rename = "so", alias = "startOffset")]
    first_offset: u64,
    #[serde(rename = "pt", alias = "popTime")]
    pop_ms: u64,
    #[serde(rename = "rq", alias = "reviveQueueId")]
    revive_queue: u64,
    #[serde(rename = "b", alias = "bitSet")]
    bits: Bits,
}

/// Bit `n` stands for the offset `first_offset + n`. The form depends on the client's JSON library.
#[derive(Deserialize)]
#[serde(untagged)]
enum Bits {
    Base64(String),
    Bytes(Vec<i8>),
}

pub(super) async fn pop(call: Call) -> Response {
    let count_max = call.number::<u32>("maxMsgNums")?.max(1);
    let invisible_ms = invisible_ms(&call)?;
    let receive = Receive { count_max, invisible_ms, ..probe(&call)? };
    let acquired = call.broker.receive(&receive).await?;
    let mut body = Vec::new();
    let by = (&*call.broker.settings, call.store_host());
    for leased in &acquired.records {
        write_leased(&mut body, by, &receive, leased)?;
    }
    let Some(first) = acquired.records.first() else {
        return Ok(lease_fields(code::POLLING_TIMEOUT, 0, invisible_ms).with("restNum", acquired.backlog));
    };
    // Without `startOffsetInfo` the client would overwrite each message's `POP_CK`.
    Ok(lease_fields(code::SUCCESS, first.receipt.stamp, invisible_ms)
        .with("restNum", acquired.backlog)
        .with("startOffsetInfo", format_args!("0 {} {}", first.index, first.receipt.offset))
        .with_body(body))
}

/// Waits until a POP would find a message.
pub(super) async fn notification(call: Call) -> Response {
    let acquired = call.broker.receive(&probe(&call)?).await?;
    Ok(Frame::success().with("hasMsg", acquired.probe == Some(true)).with("pollingFull", false))
}

/// Shows the group's oldest unfinished messages of one queue, without a lease.
pub(super) async fn peek(call: Call) -> Response {
    let broker = &call.broker;
    let group = call.text("consumerGroup")?;
    let filter = &Filter::default();
    let topic = &broker.leased_topic(group, call.text("topic")?)?;
    let count_max = call.number::<u32>("maxMsgNums")?.clamp(1, COUNT_MAX);
    // The loop keeps nothing of an empty queue, and ends at the first message.
    let readable = broker.queue_ids(topic, Queues::Readable, 0)?;
    for queue in queue_id(&call)?.map_or(0..=readable.end - 1, |queue| queue..=queue) {
        let start = broker.locate(topic, queue, LocateBy::Start).await?;
        let offset = broker.resume_offset(group, topic, queue).await?.unwrap_or(0).max(start);
        let pull = Pull { topic, queue, offset, count_max, bytes_max: 256 * 1024, filter, until_us: 0 };
        let (pulled, body) = super::pull::read(&call, pull).await?;
        if pulled.count > 0 {
            let rest = pulled.max.saturating_sub(pulled.next);
            return Ok(lease_fields(code::SUCCESS, 0, 0).with("restNum", rest).with_body(body));
        }
    }
    Ok(lease_fields(code::PULL_NOT_FOUND, 0, 0).with("restNum", 0))
}

pub(super) async fn ack(call: Call) -> Response {
    resolve(&call, Resolution::Ack).await.map(|_| Frame::success())
}

pub(super) async fn change_invisible_time(call: Call) -> Response {
    let lease_ms = invisible_ms(&call)?;
    let how = match call.is_true("suspend") {
        true => Resolution::Release { delay_ms: lease_ms, counts: false },
        false => Resolution::Extend { lease_ms },
    };
    let stamp = resolve(&call, how).await?;
    // The pop time must stay, and clients add the two times to find the lease's end.
    let since_pop_ms = call.broker.now().wall_ms.saturating_sub(stamp / STAMPS_PER_MS);
    Ok(lease_fields(code::SUCCESS, stamp, since_pop_ms + lease_ms))
}

/// The response has one code, so the first refused receipt decides. The other receipts still take effect.
pub(super) async fn batch_ack(call: Call) -> Response {
    let mut outcome = Ok(());
    for ack in call.body::<BatchBody>()?.acks {
        let topic = call.broker.leased_topic(&ack.group, &ack.topic)?;
        let receipts = receipts(&ack, call.broker.leased_queue(&ack.group, &topic, ack.queue)?.partition)?;
        for result in call.broker.resolve(&ack.group, &topic, &receipts, Resolution::Ack).await? {
            outcome = outcome.and(checked(result, &Resolution::Ack));
        }
    }
    outcome.map(|()| Frame::success())
}

fn probe(call: &Call) -> Result<Receive<'_>, Error> {
    let filter = Filter::parse(call.get("expType").unwrap_or("TAG"), call.get("exp").unwrap_or_default());
    Ok(Receive {
        group: call.text("consumerGroup")?,
        topic: call.text("topic")?,
        queue: queue_id(call)?,
        filter: filter.map_err(Error::IllegalFilter)?,
        count_max: 0,
        invisible_ms: 0,
        wait_ms: call.natural("pollTime")?.unwrap_or(0).min(POLL_MS_MAX),
        is_ordered: call.is_true("order"),
        starts_first: call.get("initMode") == Some("0"),
        attempt: call.get("attemptId").map(|id| Bytes::copy_from_slice(id.as_bytes())),
        lite: None,
    })
}

/// `None` stands for all queues.
fn queue_id(call: &Call) -> Result<Option<u32>, Error> {
    Ok(u32::try_from(call.number::<i32>("queueId")?).ok())
}

fn invisible_ms(call: &Call) -> Result<u64, Error> {
    Ok(call.number::<u64>("invisibleTime")?.min(INVISIBLE_MS_MAX))
}

fn write_leased(
    body: &mut Vec<u8>,
    (settings, store_host): (&Settings, SocketAddr),
    receive: &Receive<'_>,
    leased: &Leased,
) -> Result<(), Error> {
    let record = Record::of(&leased.record, leased.timestamp_ms).ok_or_else(Error::unexpected)?;
    let mut view = View::of(record, leased.origin);
    view.reconsume_times = leased.deliveries.saturating_sub(1);
    let Receipt { partition, offset: Offset(offset), stamp } = leased.receipt;
    let queue = leased.index;
    let pop_ms = stamp / STAMPS_PER_MS;
    let revive_queue = stamp % STAMPS_PER_MS;
    let invisible_ms = leased.until_ms.saturating_sub(pop_ms);
    let broker = settings.broker_name;
    let receipt = format!("{offset} {pop_ms} {invisible_ms} {revive_queue} 0 {broker} {queue} {offset}");
    let place = StoredPosition {
        topic: receive.topic,
        queue,
        offset,
        physical_offset: ids::physical_offset(partition, offset),
    };
    stored::write(body, (settings, store_host), place, &view, &[(properties::POP_CK, &receipt)]);
    Ok(())
}

fn lease_fields(code: i32, stamp: u64, invisible_ms: u64) -> Frame {
    Frame::new(code)
        .with("popTime", stamp / STAMPS_PER_MS)
        .with("invisibleTime", invisible_ms)
        .with("reviveQid", stamp % STAMPS_PER_MS)
}

/// Returns the lease's stamp.
async fn resolve(call: &Call, how: Resolution) -> Result<u64, Refusal> {
    let group = call.text("consumerGroup")?;
    let text = call.text("extraInfo")?;
    let topic = call.broker.leased_topic(group, call.text("topic")?)?;
    let field = |index| text.split(' ').nth(index).and_then(|field| field.parse().ok()).ok_or_else(no_lease);
    let partition = call.broker.leased_queue(group, &topic, call.number("queueId")?)?.partition;
    let stamp = stamp(field(1)?, field(3)?);
    let receipt = Receipt { partition, offset: Offset(call.number("offset")?), stamp };
    let results = call.broker.resolve(group, &topic, &[receipt], how.clone()).await?;
    results.into_iter().try_for_each(|result| checked(result, &how)).map(|()| stamp)
}

fn receipts(ack: &BatchAck, partition: PartitionId) -> Result<Vec<Receipt>, Error> {
    let bits = match &ack.bits {
        Bits::Base64(text) => model::base64::read(text),
        Bits::Bytes(bytes) => Some(bytes.iter().map(|byte| *byte as u8).collect()),
    };
    let illegal = || Error::Invalid("the bit set of an acknowledgement is illegal".to_owned());
    let bits = bits.filter(|bits| bits.len() * 8 <= ITEMS_MAX).ok_or_else(illegal)?;
    let stamp = stamp(ack.pop_ms, ack.revive_queue);
    let set = (0..bits.len() * 8).filter(|bit| (bits[bit / 8] >> (bit % 8)) & 1 == 1);
    Ok(set
        .map(|bit| Receipt { partition, offset: Offset(ack.first_offset.saturating_add(bit as u64)), stamp })
        .collect())
}

fn stamp(pop_ms: u64, revive_queue: u64) -> u64 {
    pop_ms.saturating_mul(STAMPS_PER_MS).saturating_add(revive_queue)
}

/// A repeated acknowledgement succeeds.
fn checked(result: Result<(), ReceiptError>, how: &Resolution) -> Result<(), Refusal> {
    match result {
        Ok(()) => Ok(()),
        Err(ReceiptError::Settled) if *how == Resolution::Ack => Ok(()),
        Err(ReceiptError::Stale | ReceiptError::Settled) => Err(no_lease()),
        Err(ReceiptError::Unavailable) => Err(Error::Busy.into()),
    }
}

fn no_lease() -> Refusal {
    Refusal::new(code::NO_MESSAGE, "the receipt names no running lease of this group")
}
