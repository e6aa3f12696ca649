// SPDX-License-Identifier: Apache-2.0
//! The client side of the AMQP wire: encodes requests and decodes the broker's frames.
//!
//! Owns: the handshake (pipelined, without waiting for replies), publishes, content reassembly.
//! Must not know: a client's goals.
//!
//! The codec is the head's own; the head's tests check it against bytes from other clients.

use bytes::{Bytes, BytesMut};
use head_amqp::wire::methods::{BasicPublish, ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk};
use head_amqp::wire::{ContentHeader, Method, Properties, Table, frame};

/// The only channel that these clients open.
const CHANNEL: u16 = 1;

/// A decoded method or message from the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    Method(Method),
    /// A method with its body, such as a delivery.
    Content(Method, Bytes),
}

/// Buffers incoming bytes until a method or message is complete.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    input: BytesMut,
    /// A partial message: its method, announced body length and body so far.
    content: Option<(Method, Option<u64>, BytesMut)>,
}

impl FrameDecoder {
    pub fn take(&mut self, bytes: &Bytes) {
        self.input.extend_from_slice(bytes);
    }

    /// Decodes the next method or message.
    ///
    /// # Errors
    /// The broker violated the protocol.
    pub fn hear(&mut self) -> Result<Option<Received>, String> {
        while let Some(came) = frame::next(&mut self.input, 0).map_err(|error| format!("no frame: {error:?}"))? {
            if came.kind == frame::METHOD {
                let method = Method::read(came.payload).map_err(|error| format!("no method: {error:?}"))?;
                if self.content.is_some() {
                    return Err(format!("{} arrived in the middle of a message", method.name()));
                }
                if method.has_content() {
                    self.content = Some((method, None, BytesMut::new()));
                    continue;
                }
                return Ok(Some(Received::Method(method)));
            }
            if came.kind == frame::HEARTBEAT {
                continue;
            }
            let Some((_, length, body)) = &mut self.content else { return Err("a content without a method".into()) };
            if came.kind == frame::HEADER {
                let header = ContentHeader::read(came.payload).map_err(|error| format!("no header: {error}"))?;
                Properties::new(header.properties).map_err(|error| format!("no properties: {error}"))?;
                *length = Some(header.body_bytes);
            } else {
                body.extend_from_slice(&came.payload);
            }
            if *length == Some(body.len() as u64)
                && let Some((method, _, body)) = self.content.take()
            {
                return Ok(Some(Received::Content(method, body.freeze())));
            }
        }
        Ok(None)
    }
}

/// Encodes the whole handshake, up to `channel.open`.
pub fn hello(out: &mut BytesMut) {
    out.extend_from_slice(&frame::PROTOCOL_HEADER);
    let response = Bytes::from_static(b"\0guest\0guest");
    let start_ok = ConnectionStartOk {
        client_properties: Table::EMPTY,
        mechanism: "PLAIN".into(),
        response,
        locale: "en_US".into(),
    };
    frame::put_method(out, 0, &start_ok.into());
    frame::put_method(out, 0, &ConnectionTuneOk { channel_max: 10, frame_max: 4096, heartbeat: 0 }.into());
    frame::put_method(out, 0, &ConnectionOpen { virtual_host: "/".into() }.into());
    say(out, ChannelOpen {});
}

/// Encodes a method on the channel.
pub fn say(out: &mut BytesMut, method: impl Into<Method>) {
    frame::put_method(out, CHANNEL, &method.into());
}

/// Encodes a persistent message.
pub fn publish(out: &mut BytesMut, method: BasicPublish, headers: Option<Table>, body: &[u8]) {
    say(out, method);
    let properties = Properties { delivery_mode: Some(2), headers, ..Properties::default() };
    let properties = frame::properties_bytes(&properties);
    frame::put_header(out, CHANNEL, &ContentHeader { class_id: 60, body_bytes: body.len() as u64, properties });
    for chunk in body.chunks(4096 - frame::OVERHEAD_BYTES) {
        frame::put_body_head(out, CHANNEL, chunk.len() as u32);
        out.extend_from_slice(chunk);
        out.extend_from_slice(&[frame::END]);
    }
}
