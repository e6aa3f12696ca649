// SPDX-License-Identifier: Apache-2.0
//! The script syntax for frames.
//!
//! ```text
//! amqp 0 0 9 1                        the protocol header
//! 1 queue.declare queue=q             a method on a channel, as in methods.txt
//! 1 header 5 [delivery_mode=2 ...]    a header frame: body size, properties
//! 1 body hello                        a body frame
//! 1 message hello [delivery_mode=2]   a header frame and one body frame
//! 1 heartbeat                         a heartbeat frame
//! hex 0800...                         raw bytes
//! ```

use super::golden::unhex;
use crate::wire::sample::quote;
use crate::wire::{ContentHeader, Method, Properties, frame};
use bytes::BytesMut;
use std::fmt::Write;

/// Encodes the frames of one script line.
pub fn write(input: &mut BytesMut, line: &str) {
    if let Some(bytes) = line.strip_prefix("hex ") {
        return input.extend_from_slice(&unhex(bytes));
    }
    if let Some(version) = line.strip_prefix("amqp ") {
        let version: Vec<u8> = version.split(' ').map(|digit| digit.parse().expect("a digit")).collect();
        return input.extend_from_slice(&[&b"AMQP"[..], &version].concat());
    }
    let (channel, what) = line.split_once(' ').expect("a channel");
    let channel: u16 = channel.parse().expect("a channel");
    let (kind, rest) = what.split_once(' ').unwrap_or((what, ""));
    match kind {
        "heartbeat" => {
            let at = input.len();
            frame::put_heartbeat(input);
            input[at + 1..at + 3].copy_from_slice(&channel.to_be_bytes());
        }
        "header" => put_header(input, channel, rest),
        "body" => put_body(input, channel, rest.as_bytes()),
        "message" => {
            let (body, properties) = rest.split_once(' ').unwrap_or((rest, ""));
            put_header(input, channel, &format!("{} {properties}", body.len()));
            if !body.is_empty() {
                put_body(input, channel, body.as_bytes());
            }
        }
        _ => frame::put_method(input, channel, &Method::parse(what)),
    }
}

fn put_header(input: &mut BytesMut, channel: u16, rest: &str) {
    let (length, properties) = rest.split_once(' ').unwrap_or((rest, ""));
    let properties = Properties::parse(&format!("properties {properties}"));
    let body_bytes = length.parse().expect("a length");
    let header = ContentHeader { class_id: 60, body_bytes, properties: frame::properties_bytes(&properties) };
    frame::put_header(input, channel, &header);
}

fn put_body(input: &mut BytesMut, channel: u16, body: &[u8]) {
    frame::put_body_head(input, channel, body.len() as u32);
    input.extend_from_slice(body);
    input.extend_from_slice(&[frame::END]);
}

/// Decodes all of `output` into one line per frame.
pub fn read(output: &mut BytesMut) -> Vec<String> {
    let mut lines = Vec::new();
    while !output.is_empty() {
        if output.starts_with(b"AMQP") {
            let header = output.split_to(8);
            lines.push(format!("amqp {} {} {} {}", header[4], header[5], header[6], header[7]));
            continue;
        }
        let came = frame::next(output, 0).expect("frames").expect("whole frames");
        let mut line = format!("{} ", came.channel);
        match came.kind {
            frame::METHOD => line.push_str(&Method::read(came.payload).expect("a method").show()),
            frame::HEADER => {
                let header = ContentHeader::read(came.payload).expect("a header");
                let properties = Properties::new(header.properties).expect("properties").show();
                let properties = properties.trim_start_matches("properties");
                write!(line, "header {}{properties}", header.body_bytes).expect("a string");
            }
            frame::BODY => write!(line, "body {}", shorten(&came.payload)).expect("a string"),
            _ => line.push_str("heartbeat"),
        }
        lines.push(line);
    }
    lines
}

pub fn shorten(bytes: &[u8]) -> String {
    if bytes.len() > 40 { format!("{} bytes", bytes.len()) } else { quote(bytes) }
}
