// SPDX-License-Identifier: Apache-2.0
//! The shop's warehouse, which reports its stock through RocketMQ's Remoting protocol.

use super::STOCK;
use bytes::BytesMut;
use head_rocketmq::remoting::wire::{Frame, code};
use kafka_client::socket::Socket;
use serde_json::Value;
use std::time::Duration;

const SEND_MESSAGE: i32 = 10;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// Sends one message, and waits for its acknowledgement.
pub fn report(socket: &mut Socket, stock: &Value) -> Result<(), String> {
    let request = Frame::new(SEND_MESSAGE).with("producerGroup", "demo-warehouse").with("topic", STOCK);
    let request = ["queueId", "sysFlag", "flag"].iter().fold(request, |request, field| request.with(field, 0));
    let request = request.with("bornTimestamp", crate::now_ms()).with_body(stock.to_string());
    socket.send(&[request.to_bytes()]).map_err(|error| error.to_string())?;
    let mut input = BytesMut::new();
    loop {
        if let Some(answer) = Frame::read(&mut input).map_err(|bad| bad.why.to_string())? {
            return if answer.code == code::SUCCESS { Ok(()) } else { Err(answer.remark) };
        }
        let mut chunk = [0; 1024];
        match socket.receive(&mut chunk, ANSWER_TIME_MAX).map_err(|error| error.to_string())? {
            0 => return Err("the listener did not answer".to_owned()),
            count => input.extend_from_slice(&chunk[..count]),
        }
    }
}
