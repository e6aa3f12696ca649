// SPDX-License-Identifier: Apache-2.0
//! Runs AMQP methods for a page: what a page makes, removes, publishes or takes is done as a client's connection would do it.
//!
//! Owns: a connection without a socket, from its login to its end. Must not know: which page asks.
//!
//! So a page is refused what a client is refused, in the same words, and nothing about queues is decided twice.
//!
//! Bound: everything together must be done within [`PATIENCE`]; what is left undone then is given back as from any client that goes.

use super::refusal::Refusal;
use crate::http::PATIENCE;
use crate::net::outbox::{Delivery, Outbox};
use crate::node::Node;
use crate::process::random;
use crate::shards::shard_cell::Mail;
use bytes::{Bytes, BytesMut};
use contract::{Event, Session, Stream, Submission, login};
use head_amqp::connection::Connection;
use head_amqp::wire::frame::{self, ContentHeader};
use head_amqp::wire::methods::{ChannelClose, ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk};
use head_amqp::wire::{Method, Table};
use kernel::auth::Principal;
use kernel::{Command, Ctx};
use model::{HolderId, NamespaceId};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

const CHANNEL: u16 = 1;
/// What the node offers.
const TUNE_OK: ConnectionTuneOk = ConnectionTuneOk { channel_max: 1, frame_max: 131_072, heartbeat: 0 };

/// What the node says on the channel.
#[derive(Debug)]
pub enum Said {
    Method(Method),
    /// A message: what stands before it, and its body.
    Content(ContentHeader, Vec<u8>),
}

/// See the module.
pub struct Errand {
    node: Arc<Node>,
    connection: Connection,
    holder: HolderId,
    outbox: Arc<Outbox>,
    deadline: Instant,
    output: BytesMut,
    said: VecDeque<Said>,
    deliveries: Vec<Delivery>,
}

impl Errand {
    /// Opens a channel for this user in its vhost.
    ///
    /// # Errors
    /// It was not done in time.
    pub async fn begin(
        node: &Arc<Node>,
        principal: &Principal,
        (vhost, namespace): (&str, NamespaceId),
    ) -> Result<Errand, Refusal> {
        let (holder, outbox) = node.holders.join();
        let settings = Arc::new(head_amqp::Settings { heartbeat_s: 0, ..head_amqp::Settings::default() });
        let connection = Connection::new(settings, holder, random::seed(), node.clock.now());
        let mut errand = Errand {
            node: node.clone(),
            connection,
            holder,
            outbox,
            deadline: Instant::now() + PATIENCE,
            output: BytesMut::new(),
            said: VecDeque::new(),
            deliveries: Vec::new(),
        };
        let user = match principal {
            Principal::User(user) => user.name.to_string(),
            Principal::Anonymous | Principal::System => String::new(),
        };
        errand.input(&frame::PROTOCOL_HEADER);
        let start = ConnectionStartOk {
            mechanism: "PLAIN".into(),
            response: Bytes::from(format!("\0{user}\0")),
            client_properties: Table::EMPTY,
            locale: "en_US".into(),
        };
        errand.tell(0, &start.into());
        errand.let_in(principal, namespace);
        errand.tell(0, &TUNE_OK.into());
        errand.tell(0, &ConnectionOpen { virtual_host: vhost.into() }.into());
        errand.let_in(principal, namespace);
        errand.ask(ChannelOpen::default()).await?;
        Ok(errand)
    }

    /// Who it is was proved to the page.
    fn let_in(&mut self, principal: &Principal, namespace: NamespaceId) {
        let now = self.node.clock.now();
        while let Some(question) = self.connection.poll_question() {
            let catalog = self.node.catalog.load();
            let verdict = login::trust(
                &question,
                &Ctx { principal: principal.clone(), namespace, holder: self.holder },
                &catalog,
            );
            self.connection.handle_event(now, &catalog, Event::Verdict(verdict));
        }
    }

    fn input(&mut self, bytes: &[u8]) {
        let mut input = BytesMut::from(bytes);
        self.connection.handle_input(self.node.clock.now(), &self.node.catalog.load(), &mut input);
    }

    fn tell(&mut self, channel: u16, method: &Method) {
        let mut out = BytesMut::new();
        frame::put_method(&mut out, channel, method);
        self.input(&out);
    }

    /// Says a method for which there is no answer.
    pub fn say(&mut self, method: impl Into<Method>) {
        self.tell(CHANNEL, &method.into());
    }

    /// Says a method, and what it answers.
    ///
    /// # Errors
    /// It is refused, or not answered in time.
    pub async fn ask(&mut self, method: impl Into<Method>) -> Result<Method, Refusal> {
        self.say(method);
        match self.hear().await? {
            Said::Method(method) => Ok(method),
            Said::Content(..) => Err(Refusal::failed("a message came where an answer was due")),
        }
    }

    /// Ends it, once everything that was said is done.
    ///
    /// # Errors
    /// It was not done in time.
    pub async fn finish(mut self) -> Result<(), Refusal> {
        self.ask(ChannelClose::default()).await.map(drop)
    }

    /// Says a method that brings a message.
    pub fn send(&mut self, method: impl Into<Method>, properties: Bytes, body: &[u8]) {
        let method = method.into();
        let mut out = BytesMut::new();
        frame::put_method(&mut out, CHANNEL, &method);
        let header = ContentHeader { class_id: method.id().class_id, body_bytes: body.len() as u64, properties };
        frame::put_header(&mut out, CHANNEL, &header);
        for piece in body.chunks(64 * 1024) {
            frame::put_body_head(&mut out, CHANNEL, piece.len() as u32);
            out.extend_from_slice(piece);
            out.extend_from_slice(&[frame::END]);
        }
        self.input(&out);
    }

    /// The next that the node says on the channel.
    ///
    /// # Errors
    /// It closes the channel, which is a refusal, or says nothing in time.
    pub async fn hear(&mut self) -> Result<Said, Refusal> {
        loop {
            self.work();
            match self.said.pop_front() {
                Some(Said::Method(Method::ChannelClose(close))) => {
                    return Err(Refusal::of_amqp(close.reply_code, &close.reply_text.to_string()));
                }
                Some(Said::Method(Method::ConnectionClose(close))) => {
                    return Err(Refusal::of_amqp(close.reply_code, &close.reply_text.to_string()));
                }
                Some(said) => return Ok(said),
                None => {}
            }
            let outbox = self.outbox.clone();
            let arrived = poll_fn(|context| outbox.poll(context, true));
            timeout_at(self.deadline, arrived).await.map_err(|_| Refusal::late())?;
            if self.outbox.take(&mut self.deliveries).close_asked {
                return Err(Refusal::late());
            }
            let now = self.node.clock.now();
            let catalog = self.node.catalog.load();
            for delivery in self.deliveries.drain(..) {
                let event = match delivery {
                    Delivery::Reply(ticket, reply) => Event::Reply(ticket, reply),
                    Delivery::Wake(watch) => Event::Wake(watch),
                    Delivery::Records(records) => Event::Records(records),
                    Delivery::Notice(notice) => Event::Notice(notice),
                    _ => continue,
                };
                self.connection.handle_event(now, &catalog, event);
            }
        }
    }

    /// Hands on what the connection asks, and takes what it says.
    fn work(&mut self) {
        loop {
            let mut mailed = Vec::new();
            while let Some(Submission { shard, ctx, ticket, command }) = self.connection.poll_command() {
                if let Some(cell) = self.node.shard(shard) {
                    cell.put(Mail::Command { ctx, ticket, command });
                    mailed.push(shard);
                }
            }
            mailed.dedup();
            mailed.iter().filter_map(|shard| self.node.shard(*shard)).for_each(|cell| cell.drain(&self.node));
            let before = self.output.len();
            while let Some(output) = self.connection.poll_output(self.node.clock.now()) {
                self.output.extend_from_slice(&output);
            }
            if mailed.is_empty() && self.output.len() == before {
                break;
            }
        }
        // What the node says is well formed.
        while let Ok(Some(frame)) = frame::next(&mut self.output, 0) {
            match frame.kind {
                frame::METHOD => self.said.extend(Method::read(frame.payload).ok().filter(is_news).map(Said::Method)),
                frame::HEADER => {
                    let header = ContentHeader::read(frame.payload).ok();
                    self.said.extend(header.map(|header| Said::Content(header, Vec::new())));
                }
                frame::BODY => {
                    if let Some(Said::Content(_, body)) = self.said.back_mut() {
                        body.extend_from_slice(&frame.payload);
                    }
                }
                _ => {}
            }
        }
    }
}

/// Not a part of the way in.
fn is_news(method: &Method) -> bool {
    !matches!(method, Method::ConnectionStart(_) | Method::ConnectionTune(_) | Method::ConnectionOpenOk(_))
}

impl Drop for Errand {
    fn drop(&mut self) {
        let Ctx { principal, namespace, .. } = Ctx::clone(self.connection.ctx());
        let cell = self.node.shard(self.node.catalog.load().cell(namespace));
        if let Some(cell) = cell {
            let ctx = Arc::new(Ctx { principal, namespace, holder: self.holder });
            cell.put(Mail::Command { ctx, ticket: model::Ticket(0), command: Command::Gone });
            cell.drain(&self.node);
        }
        self.node.holders.leave(self.holder);
    }
}
