// SPDX-License-Identifier: Apache-2.0
//! Drives named connections and one real shard, with a WAL in memory that can stall and lose its unwritten frames.
//!
//! The password `wrong` and the SASL response `wrong` fail. A user has all rights unless `users` lists the user.

use super::lines;
use bytes::{Bytes, BytesMut};
use contract::login::{self, DriverReply, DriverRequest, Proof, Refusal, Secret};
use contract::memory::Budget;
use contract::{Event, Head, Peer, Session, Stream};
use head_mqtt::{Connection, Mqtt, Settings};
use kernel::auth::Principal;
use kernel::shard::{Loaded, ShardConfig};
use kernel::{Catalog, Command, Ctx, Effect, Reply, Shard};
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs, WalDone, WalOp, WalOpened};
use model::{ConnectionId, Lsn, NamespaceId, Now, RequestId, ShardEpoch};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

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
    /// True keeps new frames from becoming durable.
    pub is_stalled: bool,
    /// The lines that each client has received. `closed` is the end of a connection.
    pub heard: BTreeMap<String, VecDeque<String>>,
    pub head: Mqtt,
    /// The budget of new connections.
    pub memory: Budget,
    pub shard: Shard,
    now: Now,
    pub catalog: Catalog,
    frames: Vec<(Lsn, Bytes)>,
    durable_count: usize,
    connections: BTreeMap<String, ConnectionId>,
    clients: BTreeMap<ConnectionId, (String, Client)>,
    last_connection: u64,
    runnable: BTreeSet<ConnectionId>,
    operator_reply: Option<Reply>,
}

/// The tests stay within the memory tail, so a start finds no files.
struct NoBlobs(Option<BlobTag>);

impl Blobs for NoBlobs {
    fn submit(&mut self, tag: BlobTag, _list: BlobOp) {
        self.0 = Some(tag);
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        Some((self.0.take()?, BlobDone::Listed(Ok(Vec::new()))))
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.poll_done().unwrap()
    }
}

fn open_shard(head: &Mqtt, frames: &[(Lsn, Bytes)], epoch: ShardEpoch, now: Now) -> Shard {
    let config = ShardConfig { retention_check_ms: 1 << 40, ..ShardConfig::default() };
    let loaded = Loaded::load(&config, &mut NoBlobs(None)).unwrap();
    let next = Lsn(frames.len() as u64 + 1);
    let wal = WalOpened { epoch, frames: frames.to_vec(), next, copied_forward: 0, torn_at: None };
    let mut shard = Shard::open(config, loaded, wal, vec![head.coordinator()], now).unwrap();
    shard.hello(now, Arc::new([epoch]));
    shard
}

impl Rig {
    pub fn new(level: u8, settings: Settings) -> Rig {
        let head = Mqtt { settings: Arc::new(settings), ..Mqtt::default() };
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        Rig {
            level,
            users: BTreeMap::new(),
            is_stalled: false,
            heard: BTreeMap::new(),
            shard: open_shard(&head, &[], ShardEpoch(1), now),
            head,
            memory: Budget::new("test", usize::MAX),
            now,
            catalog: Catalog::new(Arc::new([ShardEpoch(1)])),
            frames: Vec::new(),
            durable_count: 0,
            connections: BTreeMap::new(),
            clients: BTreeMap::new(),
            last_connection: 0,
            runnable: BTreeSet::new(),
            operator_reply: None,
        }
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
            let (input, output) = Default::default();
            (name.to_owned(), Client { connection, reads: true, level: self.level, user: "".into(), input, output })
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
            self.shard.submit(self.now, client.connection.ctx(), RequestId(0), Command::Gone);
        }
    }

    /// Runs a command of an operator or of another head.
    pub fn operate(&mut self, command: Command) -> Reply {
        self.operate_as(Principal::System, command)
    }

    pub fn operate_as(&mut self, principal: Principal, command: Command) -> Reply {
        self.shard.submit(self.now, &Ctx { principal, ..OPERATOR }, RequestId(0), command);
        self.run();
        self.operator_reply.take().expect("a reply")
    }

    /// Tells the shard how much of the WAL a full disk has left. `None` frees the disk.
    pub fn set_disk(&mut self, left_bytes: Option<u64>) {
        let capacity = WalDone::Capacity { is_there: left_bytes.is_none(), left_bytes: left_bytes.unwrap_or(0) };
        self.shard.handle_wal(self.now, capacity);
        self.run();
    }

    /// Loses every connection and every frame that is not durable, and recovers.
    pub fn crash(&mut self) {
        self.frames.truncate(self.durable_count);
        self.shard = open_shard(&self.head, &self.frames, ShardEpoch(self.shard.epoch().0 + 1), self.now);
        (self.connections, self.clients, self.is_stalled) = Default::default();
        self.run();
    }

    pub fn wait(&mut self, ms: u64) {
        let end_us = self.now.mono_us_after_ms(ms);
        while self.now.mono_us < end_us {
            let timeouts = self.clients.values().filter_map(|(_, client)| client.connection.poll_timeout());
            let next_us = timeouts.chain(self.shard.poll_timeout()).fold(end_us, u64::min);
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

    /// Runs one drain. Returns true if another drain may have work.
    fn run_shard(&mut self) -> bool {
        let is_due = |rig: &Rig| rig.shard.poll_timeout().is_some_and(|due_us| due_us <= rig.now.mono_us);
        if is_due(self) {
            self.shard.handle_timeout(self.now);
        }
        self.shard.finish(self.now);
        while let Some(effect) = self.shard.poll_effect() {
            match effect {
                Effect::Reply { connection: ConnectionId(0), reply, .. } => self.operator_reply = Some(reply),
                Effect::Reply { connection, request_id, reply } => {
                    self.deliver(connection, Event::Reply(request_id, reply))
                }
                Effect::Deliver { connection, deliveries } => self.deliver(connection, Event::Records(deliveries)),
                Effect::Notice { connection, notice } => self.deliver(connection, Event::Notice(notice)),
                Effect::Catalog(part) => self.catalog = self.catalog.merged(&part),
                Effect::Wal(WalOp::Append { lsn, body }) => self.frames.push((lsn, body)),
                // A checkpoint that never finishes keeps the whole history in the WAL.
                _ => {}
            }
        }
        let writes = !self.is_stalled && self.durable_count < self.frames.len();
        if writes {
            self.durable_count = self.frames.len();
            self.shard.handle_wal(self.now, WalDone::Durable { through: Lsn(self.durable_count as u64) });
        }
        writes || is_due(self)
    }

    fn deliver(&mut self, connection: ConnectionId, event: Event) {
        if let Some((_, client)) = self.clients.get_mut(&connection) {
            client.connection.handle_event(self.now, &self.catalog, event);
            self.runnable.insert(connection);
        }
    }

    fn run_client(&mut self, connection: ConnectionId) {
        let Rig { now, ref catalog, .. } = *self;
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
            self.shard.submit(now, &submission.ctx, submission.request_id, submission.command);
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
