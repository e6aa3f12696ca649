// SPDX-License-Identifier: Apache-2.0
//! Drives named connections and one real shard, with a WAL in memory that can stall and lose its unwritten frames.
//!
//! The password `wrong` and the SASL response `wrong` fail. A user has all rights unless `users` lists the user.

use super::lines;
use bytes::BytesMut;
use contract::login::{self, DriverReply, DriverRequest, Proof, Refusal, Secret};
use contract::memory::Budget;
use contract::{Event, Head, Peer, Session, Stream};
use head_mqtt::{Connection, Mqtt, Settings};
use kernel::auth::Principal;
use kernel::shard::ShardConfig;
use kernel::{Catalog, Command, Ctx, Reply, Shard};
use model::{ConnectionId, NamespaceId, Now, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use testkit::Shards;

pub const OPERATOR: Ctx =
    Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(0) };

pub struct Client {
    pub connection: Connection,
    /// False leaves the output in the connection, like a client that does not read.
    pub reads: bool,
    level: u8,
    user: Arc<str>,
    input: BytesMut,
    output: Vec<u8>,
}

pub struct Rig {
    /// The protocol level of new connections.
    pub level: u8,
    pub users: BTreeMap<Arc<str>, Principal>,
    /// The lines that each client has received. `closed` is the end of a connection.
    pub heard: BTreeMap<String, VecDeque<String>>,
    pub head: Mqtt,
    /// The budget of new connections.
    pub memory: Budget,
    pub shards: Shards,
    pub now: Now,
    connections: BTreeMap<String, ConnectionId>,
    clients: BTreeMap<ConnectionId, (String, Client)>,
    last_connection: u64,
    runnable: BTreeSet<ConnectionId>,
    operator_reply: Option<Reply>,
}

impl Rig {
    pub fn new(level: u8, settings: Settings) -> Rig {
        let head = Mqtt { settings: Arc::new(settings), ..Mqtt::default() };
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let config = ShardConfig { retention_check_ms: 1 << 40, stores_time: true, ..ShardConfig::default() };
        let shard_head = head.clone();
        let mut shards = Shards::new(now, config, move || vec![shard_head.coordinator()]);
        shards.run(now);
        Rig {
            level,
            users: BTreeMap::new(),
            heard: BTreeMap::new(),
            shards,
            head,
            memory: Budget::new("test", usize::MAX),
            now,
            connections: BTreeMap::new(),
            clients: BTreeMap::new(),
            last_connection: 0,
            runnable: BTreeSet::new(),
            operator_reply: None,
        }
    }

    pub fn shard(&self) -> &Shard {
        &self.shards[ShardId::META]
    }

    pub fn is_connected(&self, name: &str) -> bool {
        self.connections.contains_key(name)
    }

    /// Finds a client, or opens its socket.
    pub fn client(&mut self, name: &str) -> &mut Client {
        let connection_id = *self.connections.entry(name.to_owned()).or_insert(ConnectionId(self.last_connection + 1));
        self.last_connection = self.last_connection.max(connection_id.0);
        self.runnable.insert(connection_id);
        let open = || {
            let memory = self.memory.open([127, 0, 0, 1].into(), "mqtt");
            let connection = self.head.open(&Peer { memory, ..Peer::local(connection_id, connection_id.0, self.now) });
            (
                name.to_owned(),
                Client {
                    connection,
                    reads: true,
                    level: self.level,
                    user: "".into(),
                    input: Default::default(),
                    output: Default::default(),
                },
            )
        };
        &mut self.clients.entry(connection_id).or_insert_with(open).1
    }

    pub fn send(&mut self, name: &str, line: &str) {
        let level = self.client(name).level;
        self.send_bytes(name, &lines::encode(line, level));
    }

    pub fn send_bytes(&mut self, name: &str, bytes: &[u8]) {
        self.client(name).input.extend_from_slice(bytes);
        self.run();
    }

    /// Sends a line, and takes all that the client has received.
    pub fn ask(&mut self, name: &str, line: &str) -> Vec<String> {
        self.send(name, line);
        self.take(name)
    }

    pub fn take(&mut self, name: &str) -> Vec<String> {
        self.heard.remove(name).unwrap_or_default().into()
    }

    pub fn event(&mut self, name: &str, event: Event) {
        self.deliver(self.connections[name], event);
        self.run();
    }

    /// Cuts a client's socket. The shard's effects wait for the next run.
    pub fn cut(&mut self, name: &str) {
        if let Some((_, client)) = self.connections.remove(name).and_then(|connection| self.clients.remove(&connection))
        {
            self.shards.disconnect(self.now, client.connection.ctx());
        }
    }

    /// Runs a command of an operator or of another head.
    pub fn operate(&mut self, command: Command) -> Reply {
        self.operate_as(Principal::System, command)
    }

    pub fn operate_as(&mut self, principal: Principal, command: Command) -> Reply {
        self.shards[ShardId::META].submit(self.now, &Ctx { principal, ..OPERATOR }, RequestId(0), command);
        self.run();
        self.operator_reply.take().expect("a reply")
    }

    /// Tells the shard how much of the WAL a full disk has left. `None` frees the disk.
    pub fn set_disk(&mut self, left_bytes: Option<u64>) {
        self.shards.set_disk_full(self.now, left_bytes);
        self.run();
    }

    /// Loses every connection and every frame that is not durable, and recovers.
    pub fn crash(&mut self) {
        self.shards.restart(self.now);
        (self.connections, self.clients) = Default::default();
        self.run();
    }

    pub fn wait(&mut self, ms: u64) {
        let end_us = self.now.mono_us_after_ms(ms);
        while self.now.mono_us < end_us {
            let timeouts = self.clients.values().filter_map(|(_, client)| client.connection.poll_timeout());
            let next_us = timeouts.chain(self.shards.poll_timeout()).fold(end_us, u64::min);
            let step_ms = next_us.saturating_sub(self.now.mono_us).div_ceil(1000).max(1);
            self.now = Now { mono_us: self.now.mono_us_after_ms(step_ms), wall_ms: self.now.wall_ms + step_ms };
            self.runnable.extend(self.clients.keys());
            self.run();
        }
    }

    /// Runs until nothing moves.
    pub fn run(&mut self) {
        while self.run_shard() || !self.runnable.is_empty() {
            while let Some(connection) = self.runnable.pop_first() {
                self.run_client(connection);
            }
        }
    }

    /// Runs one step only, so that clients also act while frames are not durable. Returns true if the shard has moved.
    fn run_shard(&mut self) -> bool {
        let has_moved = self.shards.step(self.now) | self.shards.drain(self.now, ShardId::META);
        while let Some((connection, event)) = self.shards.events.pop_front() {
            match event {
                Event::Reply(_, reply) if connection == OPERATOR.connection => self.operator_reply = Some(reply),
                event => self.deliver(connection, event),
            }
        }
        has_moved
    }

    fn deliver(&mut self, connection: ConnectionId, event: Event) {
        if let Some((_, client)) = self.clients.get_mut(&connection) {
            client.connection.handle_event(self.now, &self.shards.catalog, event);
            self.runnable.insert(connection);
        }
    }

    fn run_client(&mut self, connection: ConnectionId) {
        let now = self.now;
        let catalog = &self.shards.catalog;
        let Some((name, client)) = self.clients.get_mut(&connection) else { return };
        if client.connection.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            client.connection.handle_timeout(now, catalog);
        }
        if client.connection.wants_input() && !client.input.is_empty() {
            client.connection.handle_input(now, catalog, &mut client.input);
        }
        let was_held = !client.connection.wants_input();
        while let Some(driver_request) = client.connection.poll_driver_request() {
            let verdict = client.judge(&driver_request, &self.users, catalog);
            client.connection.handle_event(now, catalog, Event::DriverReply(verdict));
        }
        let heard = self.heard.entry(name.clone()).or_default();
        client.read(now, heard);
        while let Some(submission) = client.connection.poll_command() {
            assert!(!login::is_nobody(&submission.ctx), "a command precedes the login");
            self.shards.submit(now, submission);
        }
        while client.connection.poll_served().is_some() {}
        if client.connection.poll_close().is_some() && client.reads {
            heard.push_back("closed".to_owned());
            let name = name.clone();
            self.cut(&name);
        } else if was_held && client.connection.wants_input() {
            self.runnable.insert(connection);
        }
    }
}

impl Client {
    fn judge(
        &mut self,
        driver_request: &DriverRequest,
        users: &BTreeMap<Arc<str>, Principal>,
        catalog: &Catalog,
    ) -> DriverReply {
        match driver_request {
            DriverRequest::Login(Proof::Password { password: secret, .. }) | DriverRequest::Respond(secret)
                if secret.0 == "wrong" =>
            {
                return DriverReply::Refused(Refusal::Credentials);
            }
            DriverRequest::Login(Proof::Sasl { .. }) => return DriverReply::Challenge(Secret("challenge".into())),
            DriverRequest::Respond(_) => {
                return DriverReply::LoggedIn { message: Secret("proof".into()), expires_at_ms: None };
            }
            DriverRequest::Login(Proof::Password { user, .. }) => self.user = user.clone(),
            _ => {}
        }
        let principal = users.get(&self.user).cloned().unwrap_or(Principal::Anonymous);
        login::trust(driver_request, &Ctx { principal, ..**self.connection.ctx() }, catalog)
    }

    fn read(&mut self, now: Now, heard: &mut VecDeque<String>) {
        while let Some(chunk) = self.reads.then(|| self.connection.poll_output(now)).flatten() {
            self.output.extend_from_slice(&chunk);
        }
        // A connection answers in the version that it understood, which bad input can change.
        let level = self.connection.view().tuned("protocol_level").unwrap() as u8;
        let mut used = 0;
        while let Some((line, bytes)) = lines::decode(&self.output[used..], level) {
            heard.push_back(line);
            used += bytes;
        }
        self.output.drain(..used);
    }
}
