// SPDX-License-Identifier: Apache-2.0
//! Requests as Remoting frames, in either header encoding. Consumers use POP.

use super::{Answer, Delivery, Group, Heard, Kind, POLL_MS, Request, TOPIC, Wire};
use bytes::{Bytes, BytesMut};
use head_rocketmq::ids;
use head_rocketmq::properties::{self, Properties};
use head_rocketmq::remoting::wire::{Encoding, Frame, RESPONSE, code, stored};
use model::partitioner::place_of;
use std::collections::BTreeMap;

const SEND_MESSAGE: i32 = 10;
const UPDATE_AND_CREATE_TOPIC: i32 = 17;
const HEART_BEAT: i32 = 34;
const END_TRANSACTION: i32 = 37;
const CHECK_TRANSACTION_STATE: i32 = 39;
const UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: i32 = 200;
const RECALL_MESSAGE: i32 = 370;
const POP_MESSAGE: i32 = 200_050;
const ACK_MESSAGE: i32 = 200_051;
const CHANGE_MESSAGE_INVISIBLETIME: i32 = 200_053;

const READ_AND_WRITE: u32 = 6;
const COMMIT: i32 = 0x8;
const ROLLBACK: i32 = 0xC;

pub struct Remoting {
    client_id: String,
    encoding: Encoding,
    queue_count: usize,
    input: BytesMut,
    open: BTreeMap<u64, Request>,
}

impl Remoting {
    pub fn new(client_id: String, encoding: Encoding, queue_count: usize) -> Remoting {
        Remoting { client_id, encoding, queue_count, input: BytesMut::new(), open: BTreeMap::new() }
    }

    fn frame(&self, request: &Request) -> Frame {
        match request {
            Request::CreateTopic => Frame::new(UPDATE_AND_CREATE_TOPIC)
                .with("readQueueNums", self.queue_count)
                .with("writeQueueNums", self.queue_count)
                .with("perm", READ_AND_WRITE),
            Request::CreateGroup(group) => Frame::new(UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(format!(
                r#"{{"groupName":"{}","consumeMessageOrderly":{},"retryMaxTimes":10000}}"#,
                group.name(),
                *group == Group::Orderly
            )),
            Request::Join => Frame::new(HEART_BEAT).with_body(format!(
                r#"{{"clientID":"{}","producerDataSet":[{{"groupName":"{TOPIC}"}}]}}"#,
                self.client_id
            )),
            Request::Send { message, kind, body } => self.send(*message, *kind).with_body(body.clone()),
            Request::EndTransaction { message, handle, commits } => Frame::new(END_TRANSACTION)
                .with("transactionId", message)
                .with("commitLogOffset", handle)
                .with("commitOrRollback", if *commits { COMMIT } else { ROLLBACK }),
            Request::Recall { handle } => Frame::new(RECALL_MESSAGE).with("recallHandle", handle),
            Request::Receive { group, count_max, invisible_ms } => Frame::new(POP_MESSAGE)
                .with("consumerGroup", group.name())
                .with("queueId", -1)
                .with("maxMsgNums", count_max)
                .with("invisibleTime", invisible_ms)
                .with("pollTime", POLL_MS),
            Request::Ack { group, receipt } => on_lease(ACK_MESSAGE, *group, receipt),
            Request::ChangeInvisible { group, receipt, invisible_ms } => {
                on_lease(CHANGE_MESSAGE_INVISIBLETIME, *group, receipt).with("invisibleTime", invisible_ms)
            }
        }
    }

    fn send(&self, message: usize, kind: Kind) -> Frame {
        let mut all = Properties::default();
        let mut queue = message % self.queue_count;
        all.push(properties::UNIQUE_KEY, &message.to_string());
        match kind {
            Kind::Plain => {}
            Kind::Fifo { message_group } => {
                all.push(properties::SHARDING_KEY, &message_group.to_string());
                // The broker chooses this queue for a gRPC producer.
                queue = place_of(message_group.to_string().as_bytes(), self.queue_count);
            }
            Kind::Timer { due_ms } => all.push(properties::TIMER_DELIVER_MS, &due_ms.to_string()),
            Kind::Half => {
                all.push(properties::TRANSACTION_PREPARED, "true");
                all.push(properties::PRODUCER_GROUP, TOPIC);
            }
        }
        let frame = Frame::new(SEND_MESSAGE).with("queueId", queue).with("properties", all.text());
        frame.with("sysFlag", 0).with("flag", 0).with("bornTimestamp", 0)
    }
}

impl Wire for Remoting {
    fn write(&mut self, call: u64, request: Request) -> Bytes {
        let frame = Frame { encoding: self.encoding, opaque: call as i32, ..self.frame(&request) };
        self.open.insert(call, request);
        frame.with("topic", TOPIC).to_bytes().into()
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Vec<Heard>, String> {
        self.input.extend_from_slice(bytes);
        let mut heard = Vec::new();
        while let Some(frame) = Frame::read(&mut self.input).map_err(|malformed| malformed.to_string())? {
            if frame.flag & RESPONSE == 0 && frame.code == CHECK_TRANSACTION_STATE {
                let body = deliveries(&frame)?.pop().ok_or("a check has no message")?.body;
                heard.push(Heard::Check { body, handle: field(&frame, "commitLogOffset")?.to_owned() });
            } else {
                let call = frame.opaque as u64;
                let request = self.open.remove(&call).ok_or("a response has no request")?;
                heard.push(Heard::Answer { call, answer: answer(&request, &frame)? });
            }
        }
        Ok(heard)
    }
}

/// A receipt ends with the queue and the offset.
fn on_lease(code: i32, group: Group, receipt: &str) -> Frame {
    let frame = Frame::new(code).with("consumerGroup", group.name()).with("extraInfo", receipt);
    ["offset", "queueId"]
        .into_iter()
        .zip(receipt.rsplit(' '))
        .fold(frame, |frame, (name, value)| frame.with(name, value))
}

fn answer(request: &Request, frame: &Frame) -> Result<Answer, String> {
    Ok(match (frame.code, request) {
        (code::SUCCESS | code::POLLING_TIMEOUT, Request::Receive { .. }) => Answer::Messages(deliveries(frame)?),
        (code::SUCCESS, Request::Send { kind: Kind::Half, .. }) => {
            Answer::Done(ids::physical_offset_in(field(frame, "msgId")?).ok_or("a msgId is malformed")?.to_string())
        }
        (code::SUCCESS, Request::ChangeInvisible { receipt, .. }) => {
            let mut parts: Vec<&str> = receipt.split(' ').collect();
            parts.splice(1..4, [field(frame, "popTime")?, field(frame, "invisibleTime")?, field(frame, "reviveQid")?]);
            Answer::Done(parts.join(" "))
        }
        (code::SUCCESS, _) => Answer::Done(frame.fields.get("recallHandle").unwrap_or_default().to_owned()),
        (code::NO_MESSAGE, _) => Answer::Stale,
        (code::SYSTEM_ERROR | code::SYSTEM_BUSY | code::SERVICE_NOT_AVAILABLE, _) => {
            Answer::Unknown(frame.remark.clone())
        }
        (code, _) => return Err(format!("a correct request was refused: {code} {}", frame.remark)),
    })
}

fn deliveries(frame: &Frame) -> Result<Vec<Delivery>, String> {
    let delivery = |stored::Decoded { place, message, .. }| Delivery {
        place: (place.queue, place.offset),
        attempt: message.reconsume_times + 1,
        receipt: message.properties.get(properties::POP_CK).unwrap_or_default().to_owned(),
        body: message.body,
    };
    Ok(stored::read(&frame.body).map_err(|malformed| malformed.to_string())?.into_iter().map(delivery).collect())
}

fn field<'a>(frame: &'a Frame, name: &str) -> Result<&'a str, String> {
    frame.fields.text(name).map_err(|error| error.to_string())
}
