// SPDX-License-Identifier: Apache-2.0
//! Requests as calls of the service `apache.rocketmq.v2.MessagingService`. Consumers are simple consumers.

use super::{Answer, Delivery, Heard, Kind, POLL_MS, Request, TOPIC, Wire};
use crate::calls;
use bytes::Bytes;
use contract::grpc::Framed;
use head_rocketmq::grpc::messages::*;
use head_rocketmq::grpc::{Code, Method};
use prost::Message;
use std::collections::BTreeMap;

const PRODUCER: i32 = 1;
const TRANSACTION: i32 = 4;
const COMMIT: i32 = 1;
const ROLLBACK: i32 = 2;

pub struct Grpc {
    client_id: String,
    input: Framed,
    output: Framed,
    methods: BTreeMap<u64, Method>,
}

impl Grpc {
    pub fn new(client_id: String) -> Grpc {
        Grpc { client_id, input: Framed::default(), output: Framed(calls::PREFACE.into()), methods: BTreeMap::new() }
    }
}

impl Wire for Grpc {
    fn write(&mut self, call: u64, request: Request) -> Bytes {
        let (method, message) = encode(request);
        self.methods.insert(call, method);
        let headers =
            format!("/apache.rocketmq.v2.MessagingService/{}\nx-mq-client-id {}", method.name(), self.client_id);
        calls::write(&mut self.output, call, calls::OPEN, headers.as_bytes());
        let kind = if method == Method::Telemetry { calls::DATA } else { calls::LAST };
        calls::write(&mut self.output, call, kind, &message);
        self.output.0.split().freeze()
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Vec<Heard>, String> {
        self.input.0.extend_from_slice(bytes);
        let mut heard = Vec::new();
        while let Some((call, kind, content)) = calls::read(&mut self.input) {
            heard.push(match *self.methods.get(&call).ok_or("a response has no request")? {
                _ if kind == calls::FAILED => {
                    Heard::Answer { call, answer: Answer::Unknown(content.escape_ascii().to_string()) }
                }
                Method::Telemetry => match first::<TelemetryCommand>(&content)?.recover_orphaned_transaction_command {
                    Some(check) => Heard::Check { body: check.message.body, handle: check.transaction_id },
                    None => Heard::Answer { call, answer: Answer::Done(String::new()) },
                },
                method => Heard::Answer { call, answer: answer(method, &content)? },
            });
        }
        Ok(heard)
    }
}

fn encode(request: Request) -> (Method, Vec<u8>) {
    let topic = named(TOPIC);
    match request {
        Request::CreateTopic | Request::CreateGroup(_) => unreachable!("the operator speaks Remoting"),
        Request::Join => {
            let publishing = Some(Publishing { topics: vec![topic], ..Default::default() });
            let settings = Some(ClientSettings { client_type: Some(PRODUCER), publishing, ..Default::default() });
            (Method::Telemetry, TelemetryCommand { settings, ..Default::default() }.encode_to_vec())
        }
        Request::Send { message, kind, body } => {
            let message = WireMessage { topic, system_properties: describe(message, kind), body, ..Default::default() };
            (Method::SendMessage, SendMessageRequest { messages: vec![message] }.encode_to_vec())
        }
        Request::EndTransaction { handle: transaction_id, commits, .. } => {
            let resolution = if commits { COMMIT } else { ROLLBACK };
            (Method::EndTransaction, EndTransactionRequest { topic, transaction_id, resolution }.encode_to_vec())
        }
        Request::Recall { handle } => {
            (Method::RecallMessage, RecallMessageRequest { topic, recall_handle: handle }.encode_to_vec())
        }
        Request::Receive { group, count_max, invisible_ms } => {
            let request = ReceiveMessageRequest {
                group: named(group.name()),
                message_queue: QueueName { topic, id: -1 },
                batch_size: count_max as i32,
                invisible_duration: Some(Time::from_ms(invisible_ms)),
                long_polling_timeout: Some(Time::from_ms(POLL_MS)),
                ..Default::default()
            };
            (Method::ReceiveMessage, request.encode_to_vec())
        }
        Request::Ack { group, receipt } => {
            let entries = vec![AckMessageEntry { receipt_handle: receipt, ..Default::default() }];
            (Method::AckMessage, AckMessageRequest { group: named(group.name()), topic, entries }.encode_to_vec())
        }
        Request::ChangeInvisible { group, receipt: receipt_handle, invisible_ms } => {
            let group = named(group.name());
            let invisible_duration = Time::from_ms(invisible_ms);
            let request =
                ChangeInvisibleDurationRequest { group, topic, receipt_handle, invisible_duration, suspend: false };
            (Method::ChangeInvisibleDuration, request.encode_to_vec())
        }
    }
}

fn describe(message: usize, kind: Kind) -> SystemProperties {
    let plain = SystemProperties { message_id: message.to_string(), ..Default::default() };
    match kind {
        Kind::Plain => plain,
        Kind::Fifo { message_group } => SystemProperties { message_group: Some(message_group.to_string()), ..plain },
        Kind::Timer { due_ms } => SystemProperties { delivery_timestamp: Some(Time::from_ms(due_ms)), ..plain },
        Kind::Half => SystemProperties { message_type: TRANSACTION, ..plain },
    }
}

fn answer(method: Method, content: &[u8]) -> Result<Answer, String> {
    let status = first::<StatusResponse>(content)?.status;
    Ok(match method {
        _ if status.is(Code::TooManyRequests) || status.is(Code::InternalServerError) => {
            Answer::Unknown(status.message)
        }
        _ if status.is(Code::InvalidReceiptHandle) => Answer::Stale,
        // The timer was due already.
        Method::RecallMessage if status.is(Code::BadRequest) => Answer::Unknown(status.message),
        Method::ReceiveMessage if status.is(Code::MessageNotFound) => Answer::Messages(Vec::new()),
        _ if !status.is(Code::Ok) => return Err(format!("a correct request was refused: {method:?}, {status:?}")),
        Method::ReceiveMessage => {
            let parts = all::<ReceiveMessageResponse>(content)?;
            Answer::Messages(parts.into_iter().filter_map(|part| part.message).map(delivery).collect())
        }
        Method::SendMessage => {
            let entry = first::<SendMessageResponse>(content)?.entries.pop().ok_or("a send has no result")?;
            Answer::Done(if entry.recall_handle.is_empty() { entry.transaction_id } else { entry.recall_handle })
        }
        Method::ChangeInvisibleDuration => {
            Answer::Done(first::<ChangeInvisibleDurationResponse>(content)?.receipt_handle)
        }
        _ => Answer::Done(String::new()),
    })
}

fn delivery(WireMessage { system_properties: system, body, .. }: WireMessage) -> Delivery {
    let place = (system.queue_id as u32, system.queue_offset() as u64);
    Delivery { body, place, attempt: system.delivery_attempt() as u32, receipt: system.receipt_handle().to_owned() }
}

fn all<M: Message + Default>(content: &[u8]) -> Result<Vec<M>, String> {
    let mut framed = Framed(content.into());
    let mut messages = Vec::new();
    while let Some(bytes) = framed.pop().map_err(|status| status.message)? {
        messages.push(M::decode(bytes).map_err(|error| error.to_string())?);
    }
    Ok(messages)
}

fn first<M: Message + Default>(content: &[u8]) -> Result<M, String> {
    all(content)?.into_iter().next().ok_or_else(|| "an answer has no message".to_owned())
}

fn named(name: &str) -> Resource {
    Resource { name: name.to_owned(), ..Resource::default() }
}
