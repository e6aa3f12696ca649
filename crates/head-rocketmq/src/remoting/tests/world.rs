// SPDX-License-Identifier: Apache-2.0
//! Two connections to a broker that has the topic `t` and the group `g`, driven until nothing moves after each step.

use crate::Settings;
use crate::remoting::Session;
use crate::remoting::wire::{Frame, RESPONSE, stored};
use crate::test_shards::Shards;
use bytes::BytesMut;
use contract::{Event, Peer, Session as _, Stream, Submission, login};
use kernel::auth::Principal;
use kernel::{Command, Ctx};
use model::{ConnectionId, RequestId, ShardId};
use serde_json::json;
use std::sync::Arc;

pub struct World {
    pub shards: Shards,
    pub clients: Vec<Client>,
    /// The number of batches that the sessions have published.
    pub publish_count: usize,
    /// Applies from the next restart on.
    pub settings: Settings,
    last_connection: u64,
}

pub struct Client {
    pub session: Session,
    pub input: BytesMut,
    pub is_reading: bool,
    pub responses: Vec<Frame>,
    pub pushes: Vec<Frame>,
    /// The identity that the first request gets.
    pub principal: Principal,
}

/// `fields` reads `name=value name=value`. The first of two equal names counts, so `fields` overrides the rest.
pub fn request(code: i32, fields: &str) -> Frame {
    let all = format!("{fields} topic=t consumerGroup=g group=g queueId=0");
    let pairs = all.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.fold(Frame::new(code), |frame, (name, value)| frame.with(name, value))
}

/// A message with its body as its id. `properties` reads `name:value,name:value`.
pub fn send(body: &str, properties: &str, fields: &str) -> Frame {
    let properties = format!("UNIQ_KEY:{body},{properties}").replace(':', "\u{1}").replace(',', "\u{2}");
    let fields = format!("{fields} sysFlag=0 flag=0 bornTimestamp=1");
    request(10, &fields).with("properties", properties).with_body(body.to_owned())
}

pub fn pull(fields: &str) -> Frame {
    request(11, &format!("{fields} queueOffset=0 maxMsgNums=32 sysFlag=6"))
}

pub fn heartbeat(id: &str) -> Frame {
    let subscription = json!({"topic": "t", "subString": "a > 1", "expressionType": "SQL92", "subVersion": 5});
    let consumer = json!({"groupName": "g", "subscriptionDataSet": [subscription]});
    let body = json!({"clientID": id, "consumerDataSet": [consumer], "producerDataSet": [{"groupName": "p"}]});
    request(34, "").with_body(body.to_string())
}

/// Lists bodies, each with its retries: `a b#1`.
pub fn bodies(frame: &Frame) -> String {
    let show = |one: stored::Decoded<'_>| match one.message.reconsume_times {
        0 => one.message.body.escape_ascii().to_string(),
        times => format!("{}#{times}", one.message.body.escape_ascii()),
    };
    stored::read(&frame.body).unwrap().into_iter().map(show).collect::<Vec<_>>().join(" ")
}

pub fn field<'a>(frame: &'a Frame, name: &str) -> &'a str {
    frame.fields.text(name).unwrap()
}

impl World {
    pub fn new() -> World {
        let mut world = World {
            shards: Shards::start(),
            clients: Vec::new(),
            publish_count: 0,
            settings: Settings::default(),
            last_connection: 0,
        };
        world.clients = vec![world.connect(), world.connect()];
        world.ok(request(17, "readQueueNums=4 writeQueueNums=4 perm=6"));
        world.ok(request(200, "").with_body(r#"{"groupName":"g","retryMaxTimes":2}"#));
        world
    }

    pub fn restart(&mut self) {
        self.shards.restart();
        self.clients = vec![self.connect(), self.connect()];
    }

    pub fn reconnect(&mut self, client: usize) {
        let ctx = self.clients[client].session.ctx().clone();
        self.clients[client].session.handle_end().into_iter().for_each(|last| self.shards.submit(last));
        for shard in (0..self.shards.kernel.catalog.shard_count()).map(ShardId) {
            self.shards.submit(Submission {
                shard,
                ctx: ctx.clone(),
                request_id: RequestId(0),
                command: Command::Gone,
            });
        }
        self.clients[client] = self.connect();
        self.settle();
    }

    /// Writes the frames at once, and takes all responses so far.
    pub fn write(&mut self, client: usize, frames: impl IntoIterator<Item = Frame>) -> Vec<Frame> {
        frames.into_iter().for_each(|frame| self.clients[client].input.extend_from_slice(&frame.to_bytes()));
        self.settle();
        std::mem::take(&mut self.clients[client].responses)
    }

    pub fn call(&mut self, client: usize, frame: Frame) -> Frame {
        let [response] = self.write(client, [frame]).try_into().unwrap();
        response
    }

    /// A request of the first client that must succeed.
    #[track_caller]
    pub fn ok(&mut self, frame: Frame) -> Frame {
        let response = self.call(0, frame);
        assert_eq!(response.code, 0, "{}", response.remark);
        response
    }

    pub fn stored(&mut self, fields: &str) -> String {
        bodies(&self.call(0, pull(fields)))
    }

    /// Takes the pushes with this code, and drops the others.
    pub fn pushes(&mut self, client: usize, code: i32) -> Vec<Frame> {
        self.clients[client].pushes.drain(..).filter(|push| push.code == code).collect()
    }

    pub fn wait(&mut self, ms: u64) {
        let until_us = self.shards.now.mono_us_after_ms(ms);
        while self.shards.now.mono_us < until_us {
            let timers = self.clients.iter().filter_map(|client| client.session.poll_timeout());
            self.shards.advance(timers.fold(until_us, u64::min));
            self.settle();
        }
    }

    pub fn settle(&mut self) {
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for client in &mut self.clients {
                has_moved |= client.step(&self.shards);
                while let Some(submission) = client.session.poll_command() {
                    self.publish_count += usize::from(matches!(submission.command, Command::Publish(_)));
                    self.shards.submit(submission);
                }
            }
            for (connection, event) in self.shards.run() {
                if let Some(client) =
                    self.clients.iter_mut().find(|client| client.session.ctx().connection == connection)
                {
                    client.session.handle_event(self.shards.now, &self.shards.kernel.catalog, event);
                    has_moved = true;
                }
            }
        }
    }

    fn connect(&mut self) -> Client {
        self.last_connection += 1;
        let peer = Peer::local(ConnectionId(self.last_connection), self.last_connection, self.shards.now);
        let session = Session::new(Arc::new(self.settings.clone()), &peer);
        Client {
            session,
            input: Default::default(),
            is_reading: true,
            responses: Default::default(),
            pushes: Default::default(),
            principal: Principal::Anonymous,
        }
    }
}

impl Client {
    fn step(&mut self, Shards { now, kernel, .. }: &Shards) -> bool {
        let catalog = &kernel.catalog;
        let input_bytes = self.input.len();
        let mut output = BytesMut::new();
        if self.session.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            self.session.handle_timeout(*now, catalog);
        }
        self.session.handle_input(*now, catalog, &mut self.input);
        while let Some(driver_request) = self.session.poll_driver_request() {
            let ctx = Ctx { principal: self.principal.clone(), ..**self.session.ctx() };
            self.session.handle_event(*now, catalog, Event::DriverReply(login::trust(&driver_request, &ctx, catalog)));
        }
        while self.is_reading
            && let Some(chunk) = self.session.poll_output(*now)
        {
            output.extend_from_slice(&chunk);
            self.session.handle_sent(0);
        }
        let has_moved = self.input.len() < input_bytes || !output.is_empty();
        while let Some(frame) = Frame::read(&mut output).unwrap() {
            if frame.flag & RESPONSE == 0 { self.pushes.push(frame) } else { self.responses.push(frame) }
        }
        has_moved
    }
}
