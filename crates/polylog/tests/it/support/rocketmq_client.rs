// SPDX-License-Identifier: Apache-2.0
//! A small client of RocketMQ's Remoting protocol for tests, on a plain socket.

use crate::support::process::{LONG, Node};
use bytes::BytesMut;
use head_rocketmq::remoting::wire::{Frame, RESPONSE, code};
use std::io::{Read, Write};
use std::net::TcpStream;

pub const SEND: i32 = 10;
const PULL: i32 = 11;
const POP: i32 = 200_050;

pub struct RocketMqClient {
    pub stream: TcpStream,
    input: BytesMut,
}

/// `fields` reads `name=value name=value`. The first of two equal names counts.
pub fn request(code: i32, fields: &str) -> Frame {
    let pairs = fields.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.fold(Frame::new(code), |frame, (name, value)| frame.with(name, value))
}

impl RocketMqClient {
    pub fn connect(node: &Node) -> RocketMqClient {
        let stream = TcpStream::connect(node.ready["rocketmq"][0]["address"].as_str().unwrap()).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        RocketMqClient { stream, input: BytesMut::new() }
    }

    /// Returns the response, and drops the broker's own requests.
    pub fn call(&mut self, request: &Frame) -> Frame {
        self.stream.write_all(&request.to_bytes()).unwrap();
        let mut buffer = [0; 4096];
        loop {
            while let Some(frame) = Frame::read(&mut self.input).unwrap() {
                if frame.flag & RESPONSE != 0 {
                    return frame;
                }
            }
            let count = self.stream.read(&mut buffer).unwrap();
            assert!(count > 0, "the broker closed the connection");
            self.input.extend_from_slice(&buffer[..count]);
        }
    }

    /// The request must succeed, or find no message.
    #[track_caller]
    pub fn ok(&mut self, request: &Frame) -> Frame {
        let response = self.call(request);
        let fine = [code::SUCCESS, code::PULL_NOT_FOUND, code::PULL_RETRY_IMMEDIATELY, code::POLLING_TIMEOUT];
        assert!(fine.contains(&response.code), "{}: {} {}", request.code, response.code, response.remark);
        response
    }

    /// `properties` reads `name=value,name=value`.
    pub fn send(&mut self, fields: &str, properties: &str, body: &str) {
        let send = request(SEND, &format!("{fields} queueId=0 sysFlag=0 flag=0 bornTimestamp=1"));
        let properties = properties.replace('=', "\u{1}").replace(',', "\u{2}");
        self.ok(&send.with("properties", properties).with_body(body.to_owned()));
    }

    /// By default, reads queue 0 from its start.
    pub fn pull(&mut self, fields: &str) -> Frame {
        self.ok(&request(PULL, &format!("{fields} consumerGroup=g queueId=0 queueOffset=0 maxMsgNums=32 sysFlag=6")))
    }

    /// By default, leases from all queues for an hour.
    pub fn pop(&mut self, fields: &str) -> Frame {
        self.ok(&request(POP, &format!("{fields} consumerGroup=g queueId=-1 maxMsgNums=32 invisibleTime=3600000")))
    }
}
