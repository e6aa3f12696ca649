// SPDX-License-Identifier: Apache-2.0
//! Runs the scripts in `testdata/broker/`: full connections against a real shard. Indented lines are the expected
//! output; `UPDATE_EXPECT=1` rewrites them.
//!
//! ```text
//! > a 1 queue.declare queue=q        client a sends (syntax: `lines.rs`); clients and channels open on first use
//! < a 1 queue.declare-ok queue=q     client a receives
//! kafka q                            read queue q as a Kafka client: key, value, headers
//! produce q key value [name=value]   write as a Kafka client; t:NAME is a topic, created with two partitions
//! wait 1500                          advance the clock, in milliseconds
//! leave a                            close client a's socket
//! again                              start a fresh broker
//! cluster                            start a fresh broker as a node of a cluster
//! hang                               the owner stops answering
//! lose                               the connections get the errors for their open commands, and `ShardLost`
//! recover                            the next owner opens the shard, and gets the waiting commands
//! ```

use super::golden::play;
use super::lines;
use super::test_kernel::TestKernel;
use crate::Settings;
use crate::connection::Connection;
use crate::wire::methods::{ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk};
use crate::wire::{Method, TableWriter, Value, frame};
use bytes::{Bytes, BytesMut};
use contract::login::{self, DriverReply, DriverRequest, Proof, Refusal};
use contract::{Event, Session, Stream, Submission};
use kernel::{Command, Reply};
use model::nodes::{NodeEntry, NodeTable};
use model::{ConnectionId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

struct Client {
    connection: Connection,
    input: BytesMut,
    output: BytesMut,
    channels: BTreeSet<u16>,
}

/// Named clients connected to a real shard.
pub struct Broker {
    pub kernel: TestKernel,
    clients: BTreeMap<String, Client>,
    settings: Arc<Settings>,
    /// The password and vhost that new clients use.
    pub password: &'static str,
    pub virtual_host: &'static str,
    /// Selects the commands whose shard is on another node.
    is_elsewhere: fn(&Command) -> bool,
    /// The commands that no owner has answered. `None` while the shard has a working owner.
    unanswered: Option<Vec<Submission>>,
}

impl Broker {
    pub fn new() -> Broker {
        Broker {
            kernel: TestKernel::new(),
            clients: BTreeMap::new(),
            settings: Arc::new(Settings::default()),
            password: "guest",
            virtual_host: "/",
            is_elsewhere: |_| false,
            unanswered: None,
        }
    }

    fn in_cluster() -> Broker {
        let mut broker = Broker::new();
        let table = NodeTable { nodes: vec![NodeEntry::default()], ..NodeTable::default() };
        broker.kernel.shards.catalog = broker.kernel.shards.catalog.with_nodes(Arc::new(table));
        broker
    }

    fn connection(name: &str) -> ConnectionId {
        ConnectionId(u64::from(name.as_bytes()[0]))
    }

    /// Performs a handshake and returns any close that the client receives.
    pub fn connect(&mut self, name: &str) -> Vec<String> {
        let connection_id = Broker::connection(name);
        let connection = Connection::new(
            self.settings.clone(),
            connection_id,
            &Default::default(),
            connection_id.0,
            self.kernel.now,
        );
        let mut input = BytesMut::from(&frame::PROTOCOL_HEADER[..]);
        let capabilities = ["authentication_failure_close", "consumer_cancel_notify", "connection.blocked"];
        let table = capabilities.iter().fold(TableWriter::new(), |writer, name| writer.field(name, &Value::Bool(true)));
        let client_properties = TableWriter::new().field("capabilities", &Value::Table(table.table())).table();
        let response = Bytes::from(format!("\0guest\0{}", self.password));
        let Settings { channel_max, frame_max, .. } = Settings::default();
        let methods: [Method; 3] = [
            ConnectionStartOk { client_properties, mechanism: "PLAIN".into(), response, locale: "en_US".into() }.into(),
            ConnectionTuneOk { channel_max, frame_max, heartbeat: 0 }.into(),
            ConnectionOpen { virtual_host: self.virtual_host.into() }.into(),
        ];
        methods.iter().for_each(|method| frame::put_method(&mut input, 0, method));
        let client = Client { connection, input, output: BytesMut::new(), channels: BTreeSet::new() };
        self.clients.insert(name.to_string(), client);
        let heard = self.run();
        heard.into_iter().filter(|line| line.contains(".close ")).collect()
    }

    /// Sends a line such as `a 1 basic.ack ...` and returns the output to all clients.
    pub fn send(&mut self, line: &str) -> Vec<String> {
        let (name, line) = line.split_once(' ').expect("a client");
        let mut heard = if self.clients.contains_key(name) { Vec::new() } else { self.connect(name) };
        let channel = line.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0);
        let client = self.clients.get_mut(name).expect("a client");
        if channel != 0 && client.channels.insert(channel) {
            frame::put_method(&mut client.input, channel, &ChannelOpen {}.into());
            self.run();
        }
        let client = self.clients.get_mut(name).expect("a client");
        lines::write(&mut client.input, line);
        heard.extend(self.run());
        heard
    }

    /// Runs until idle and returns the output to all clients.
    pub fn run(&mut self) -> Vec<String> {
        let now = self.kernel.now;
        let catalog = self.kernel.shards.catalog.clone();
        loop {
            let mut is_any = false;
            for client in self.clients.values_mut() {
                let Client { connection, input, output, .. } = client;
                if !input.is_empty() && connection.wants_input() {
                    let before = input.len();
                    connection.handle_input(now, &catalog, input);
                    is_any |= input.len() != before;
                }
                while let Some(driver_request) = connection.poll_driver_request() {
                    is_any = true;
                    let verdict = match &driver_request {
                        DriverRequest::Login(Proof::Password { password, .. }) if password.0 != "guest" => {
                            DriverReply::Refused(Refusal::Credentials)
                        }
                        driver_request => login::trust(driver_request, connection.ctx(), &catalog),
                    };
                    connection.handle_event(now, &catalog, Event::DriverReply(verdict));
                }
                while let Some(submission) = connection.poll_command() {
                    is_any = true;
                    if let Some(unanswered) = &mut self.unanswered {
                        unanswered.push(submission);
                        continue;
                    }
                    match Reply::not_owner(&submission.command).filter(|_| (self.is_elsewhere)(&submission.command)) {
                        Some(reply) => {
                            let event = Event::Reply(submission.request_id, reply);
                            self.kernel.shards.events.push_back((connection.ctx().connection, event));
                        }
                        None => self.kernel.submit(submission),
                    }
                }
                while let Some(chunk) = connection.poll_output(now) {
                    is_any = true;
                    output.extend_from_slice(&chunk);
                }
            }
            while let Some((connection_id, event)) = self.kernel.next_event() {
                is_any = true;
                let Some(client) =
                    self.clients.values_mut().find(|client| client.connection.ctx().connection == connection_id)
                else {
                    continue;
                };
                client.connection.handle_event(now, &self.kernel.shards.catalog, event);
            }
            if !is_any {
                break;
            }
        }
        let mut heard = Vec::new();
        for (name, client) in &mut self.clients {
            heard.extend(lines::read(&mut client.output).into_iter().map(|line| format!("< {name} {line}")));
        }
        heard
    }

    fn lose_owner(&mut self) {
        let events = &mut self.kernel.shards.events;
        for Submission { ctx, request_id, command, .. } in self.unanswered.replace(Vec::new()).unwrap_or_default() {
            events.extend(Reply::in_doubt(&command).map(|reply| (ctx.connection, Event::Reply(request_id, reply))));
        }
        events.extend(self.clients.keys().map(|name| (Broker::connection(name), Event::ShardLost(ShardId::META))));
    }

    fn recover(&mut self) {
        self.kernel.shards.restart(self.kernel.now);
        self.kernel.shards.run(self.kernel.now);
        self.submit_unanswered();
    }

    fn submit_unanswered(&mut self) {
        self.unanswered.take().into_iter().flatten().for_each(|submission| self.kernel.submit(submission));
    }

    fn leave(&mut self, name: &str) {
        let client = self.clients.remove(name).expect("a client");
        self.kernel.disconnect(client.connection.ctx());
    }
}

fn talk(name: &str) {
    let mut broker = Broker::new();
    play(&format!("broker/{name}"), |line| {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let heard = match verb {
            ">" => broker.send(rest),
            "wait" => {
                broker.kernel.wait(rest.parse().expect("milliseconds"));
                broker.run()
            }
            "leave" => {
                broker.leave(rest);
                broker.run()
            }
            "kafka" => broker.kernel.read(rest),
            "produce" => {
                broker.kernel.produce(rest);
                broker.run()
            }
            "again" => {
                broker = Broker::new();
                Vec::new()
            }
            "cluster" => {
                broker = Broker::in_cluster();
                Vec::new()
            }
            "hang" => {
                broker.unanswered = Some(Vec::new());
                Vec::new()
            }
            "lose" => {
                broker.lose_owner();
                broker.run()
            }
            "recover" => {
                broker.recover();
                broker.run()
            }
            verb => panic!("{verb}"),
        };
        heard.join("\n")
    });
}

macro_rules! talks {
    ($( $name:ident $file:literal; )*) => { $(
        #[test]
        fn $name() {
            talk($file);
        }
    )* };
}

talks! {
    queues_are_declared_used_and_deleted "queues.txt";
    exchanges_route "exchanges.txt";
    consumers_come_and_go "consumers.txt";
    dead_letters_tell_where_they_died "dead-letters.txt";
    callers_are_answered_directly "reply-to.txt";
    transactions_are_atomic "transactions.txt";
    kafka_s_clients_read_and_write_the_same_messages "kafka.txt";
    topics_with_partitions_are_streams "streams.txt";
    connections_outlive_an_owner_if_the_protocol_can_report_the_loss "failover.txt";
}

/// Sets up the queues and exchanges that `cases.txt` uses.
const BEFORE: [&str; 10] = [
    "b 1 queue.declare queue=x-TAG exclusive=true",
    "a 1 queue.declare queue=q-TAG durable=true",
    "a 1 queue.declare queue=sac-TAG arguments={x-single-active-consumer=t:true}",
    "a 1 queue.declare queue=qs-TAG durable=true arguments={x-queue-type=S:quorum x-single-active-consumer=t:true}",
    "a 1 exchange.declare exchange=e-TAG kind=direct",
    "a 1 exchange.declare exchange=int-TAG kind=direct internal=true",
    "a 1 queue.bind queue=q-TAG exchange=e-TAG routing_key=k",
    "a 1 basic.qos prefetch_count=100",
    "a 1 queue.declare queue=st-TAG durable=true arguments={x-queue-type=S:stream}",
    "a 1 queue.declare queue=q-TAG passive=true",
];

/// Finds client a's close: whether it ends the connection, and its code and text.
fn closed(heard: &[String]) -> Option<(bool, String)> {
    let line = heard.iter().find(|line| line.starts_with("< a") && line.contains(".close "))?;
    let (_, rest) = line.split_once("reply_code=").expect("a code");
    let (code, rest) = rest.split_once(" reply_text=\"").expect("a text");
    let text = &rest[..rest.rfind('"').expect("its end")];
    // Undo the script's escaping.
    let text = text.replace("\\\"", "\"").replace("\\x22", "\"");
    Some((line.contains("connection.close"), format!("{code} {text}")))
}

#[test]
fn a_shard_on_another_node_closes_the_connection_so_that_the_client_reconnects() {
    let check = |lines: &[&str], is_elsewhere: fn(&Command) -> bool| {
        let mut broker = Broker::new();
        for line in BEFORE {
            broker.send(line);
        }
        broker.is_elsewhere = is_elsewhere;
        let heard: Vec<String> = lines.iter().flat_map(|line| broker.send(&format!("a 1 {line}"))).collect();
        let is_forced = closed(&heard).is_some_and(|(is_connection, why)| is_connection && why.starts_with("320 "));
        assert!(is_forced, "{lines:?}: {heard:?}");
    };
    for line in [
        "queue.declare queue=new",
        "queue.declare queue=new durable=true arguments={x-queue-type=S:stream}",
        "queue.bind queue=q-TAG exchange=e-TAG",
        "queue.unbind queue=q-TAG exchange=e-TAG",
        "queue.purge queue=q-TAG",
        "queue.delete queue=q-TAG",
        "queue.delete queue=st-TAG",
        "exchange.declare exchange=new kind=direct",
        "exchange.delete exchange=e-TAG",
        "basic.get queue=q-TAG",
        "basic.consume queue=q-TAG",
    ] {
        check(&[line], |_| true);
    }
    check(&["basic.publish routing_key=q-TAG", "message one"], |_| true);
    check(&["tx.select", "basic.publish routing_key=q-TAG", "message one", "tx.commit"], |_| true);
    check(&["basic.consume queue=st-TAG"], |command| matches!(command, Command::Locate(_)));
    check(&["basic.consume queue=st-TAG"], |command| matches!(command, Command::Read(_)));
}

#[test]
fn each_case_is_answered_as_rabbitmq_answers_it() {
    let cases: BTreeMap<&str, &str> = include_str!("../testdata/cases.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split_once(": ").expect("what is done"))
        .collect();
    let mut tried = 0;
    for line in include_str!("../testdata/rabbitmq-4.0.5.txt").lines().filter(|line| !line.starts_with('#')) {
        let (case, level, answer) = super::errors::split(line);
        let mut broker = Broker::new();
        let heard = match case {
            "wrong password" => {
                broker.password = "wrong";
                broker.connect("a")
            }
            "missing vhost" => {
                broker.virtual_host = "none-TAG";
                broker.connect("a")
            }
            // `session/dialects.txt` and the session tests cover negotiation.
            "frame-max above the server's" | "tune" | "server-properties" => continue,
            case => {
                BEFORE.iter().for_each(|line| assert_eq!(closed(&broker.send(line)), None, "{line}"));
                let mut channel = "1";
                let mut heard = Vec::new();
                for step in cases.get(case).unwrap_or_else(|| panic!("nothing is done in the case {case}")).split("; ")
                {
                    match step.strip_prefix("channel ") {
                        Some(other) => channel = other,
                        None => heard.extend(broker.send(&format!("a {channel} {step}"))),
                    }
                }
                heard
            }
        };
        tried += 1;
        let came = closed(&heard);
        if level == "ok" {
            assert_eq!(came, None, "{case}");
            continue;
        }
        let (is_connection, text) = came.unwrap_or_else(|| panic!("{case}: nothing is closed by {heard:?}"));
        let (code, expected) = answer.split_once(' ').expect("a code");
        let expected = expected.split_once(") '").map_or(expected, |(_, text)| text.trim_end_matches('\''));
        assert_eq!(text, format!("{code} {expected}"), "{case}");
        assert_eq!(is_connection, level != "channel", "{case}");
    }
    assert_eq!((tried, cases.len()), (90, 88));
}

/// Extracts a server-generated name from the output.
fn chosen(heard: &[String], field: &str) -> String {
    let line = heard.iter().find(|line| line.contains(field)).expect("a name");
    line.split_once(field).expect("a name").1.split(' ').next().expect("a name").to_string()
}

#[test]
fn a_left_out_name_is_given_and_remembered() {
    let mut broker = Broker::new();
    let queue = chosen(&broker.send("a 1 queue.declare"), "queue=");
    assert!(queue.starts_with("amq.gen-") && queue.len() == 30, "{queue}");
    // Pipeline the methods without waiting for answers.
    broker.send("a 1 queue.bind exchange=amq.topic routing_key=a.# nowait=true");
    broker.send("a 1 basic.publish exchange=amq.topic routing_key=a.b");
    broker.send("a 1 message x");
    let heard = broker.send("a 1 basic.get");
    assert!(heard[0].contains("basic.get-ok delivery_tag=1 exchange=amq.topic routing_key=a.b"), "{heard:?}");
    let tag = chosen(&broker.send("a 1 basic.consume"), "consumer_tag=");
    assert!(tag.starts_with("amq.ctag-"), "{tag}");
    assert_ne!(chosen(&broker.send("a 1 queue.declare"), "queue="), queue);
}

#[test]
fn consecutive_publishes_share_a_batch() {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=q");
    broker.send("a 1 confirm.select");
    let mut publish = |lines: &[(&str, &str)]| {
        let client = broker.clients.get_mut("a").expect("a client");
        for (method, message) in lines {
            lines::write(&mut client.input, &format!("1 basic.publish {method}"));
            lines::write(&mut client.input, &format!("1 message {message}"));
        }
        let before = broker.kernel.route_count;
        let heard = broker.run();
        (broker.kernel.route_count - before, heard)
    };
    let same = ("routing_key=q", "x");
    assert_eq!(publish(&[same; 100]), (1, vec!["< a 1 basic.ack delivery_tag=100 multiple=true".to_string()]));
    assert_eq!(publish(&[same; 257]).0, 2, "a batch has its bounds");
    // A publish that differs from its predecessor, or is mandatory, starts a new batch.
    let others = [
        same,
        ("routing_key=none", "x"),
        same,
        ("routing_key=q", "x priority=1"),
        ("routing_key=q", "x expiration=5000"),
        ("routing_key=q mandatory=true", "x"),
        same,
        ("routing_key=q exchange=amq.fanout", "x"),
        ("routing_key=q exchange=amq.fanout", "x correlation_id=1"),
        ("routing_key=q exchange=amq.fanout", "x headers={CC=A:[S:r]}"),
    ];
    assert_eq!(publish(&others).0, others.len());
    let heard = broker.send("b 1 queue.declare queue=q passive=true");
    assert_eq!(heard, ["< b 1 queue.declare-ok queue=q message_count=363"]);
}

#[test]
fn closing_waits_for_publishes_to_topics() {
    // The kernel itself routes to a topic with one partition.
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=log durable=true arguments={x-queue-type=S:stream}");
    publish_and_close(&mut broker, 1);
    assert_eq!(broker.kernel.read("t:log"), ["0/0 log last"]);

    // With several partitions, the publish goes to the queues, then to the topic.
    let mut broker = Broker::new();
    broker.kernel.declare_topic("log", 2);
    broker.send("a 1 queue.declare queue=log passive=true");
    publish_and_close(&mut broker, 2);
    assert_eq!(broker.kernel.read("t:log"), ["1/0 log last"]);
}

/// Asserts that `Gone` and `close-ok` follow only after the replies to the publish's `command_count` commands.
fn publish_and_close(broker: &mut Broker, command_count: usize) {
    let catalog = broker.kernel.shards.catalog.clone();
    let Client { connection, input, .. } = broker.clients.get_mut("a").expect("a client");
    lines::write(input, "1 basic.publish routing_key=log");
    lines::write(input, "1 message last");
    lines::write(input, "0 connection.close reply_code=200");
    connection.handle_input(broker.kernel.now, &catalog, input);
    for _ in 0..command_count {
        let submission = connection.poll_command().expect("the message on its way");
        assert!(!matches!(submission.command, Command::Gone));
        assert!(connection.poll_command().is_none());
        assert!(connection.poll_output(broker.kernel.now).is_none());
        broker.kernel.submit(submission);
        while let Some((_, event)) = broker.kernel.next_event() {
            if let Event::Reply(request_id, reply) = event {
                connection.handle_event(broker.kernel.now, &catalog, Event::Reply(request_id, reply));
            }
        }
    }
    assert!(matches!(connection.poll_command(), Some(Submission { command: Command::Gone, .. })));
    assert_eq!(broker.run(), ["< a 0 connection.close-ok"]);
}

/// Client `a` with an exclusive queue, an exclusive consumer and an unacknowledged delivery on channel 1.
fn with_exclusive_resources() -> Broker {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=mine exclusive=true");
    broker.send("a 1 queue.declare queue=q durable=true");
    broker.send("a 1 basic.consume queue=q exclusive=true");
    broker.kernel.produce("q k one");
    assert!(broker.run()[0].contains("basic.deliver"));
    broker
}

/// A command of another connection can overtake a command that has only been sent: it may come through another node,
/// and a shard lets users take turns. An application that closed and connected again then found its own queue locked.
#[test]
fn a_close_is_confirmed_only_after_the_shard_has_released_the_resources() {
    for (close, confirmation, reuse, answer) in [
        ("0 connection.close reply_code=200", "0 connection.close-ok", "queue.declare queue=mine", "queue.declare-ok"),
        ("0 connection.close reply_code=200", "0 connection.close-ok", "basic.get queue=q", "basic.get-ok"),
        ("1 channel.close reply_code=200", "1 channel.close-ok", "basic.consume queue=q", "basic.consume-ok"),
        ("1 channel.close reply_code=200", "1 channel.close-ok", "basic.get queue=q", "basic.get-ok"),
    ] {
        let mut broker = with_exclusive_resources();
        broker.unanswered = Some(Vec::new());
        assert_eq!(broker.send(&format!("a {close}")), [""; 0], "{close}");
        broker.submit_unanswered();
        let heard = broker.run();
        assert!(matches!(&heard[..], [line] if line.starts_with(&format!("< a {confirmation}"))), "{heard:?}");
        let heard = broker.send(&format!("b 1 {reuse}"));
        assert!(heard[0].contains(answer), "{heard:?}");
    }
}

#[test]
fn a_channels_close_ok_follows_the_requeue_of_a_delivery_in_flight() {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=q");
    broker.send("a 1 basic.consume queue=q");
    broker.kernel.produce("q k one");
    broker.unanswered = Some(Vec::new());
    // The head reads the close first, and gets the delivery afterwards.
    assert_eq!(broker.send("a 1 channel.close reply_code=200"), [""; 0]);
    let mut commands = broker.unanswered.replace(Vec::new()).expect("commands");
    let requeue = commands.pop().filter(|last| matches!(last.command, Command::Settle(_))).expect("the requeue");
    commands.into_iter().for_each(|submission| broker.kernel.submit(submission));
    assert_eq!(broker.run(), [""; 0]);
    broker.kernel.submit(requeue);
    broker.submit_unanswered();
    assert_eq!(broker.run(), ["< a 1 channel.close-ok"]);
}

#[test]
fn a_channels_close_ok_follows_an_earlier_reject() {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=q");
    broker.kernel.produce("q k one");
    broker.send("a 1 basic.get queue=q");
    broker.unanswered = Some(Vec::new());
    broker.send("a 1 basic.reject delivery_tag=1 requeue=true");
    assert_eq!(broker.send("a 1 channel.close reply_code=200"), [""; 0]);
}

#[test]
fn an_error_closes_a_channel_without_the_shard() {
    let mut broker = with_exclusive_resources();
    broker.unanswered = Some(Vec::new());
    assert!(broker.send("a 1 basic.ack delivery_tag=7")[0].starts_with("< a 1 channel.close reply_code=406"));
}

/// Waits until the next timeout of client `a`, which must be due in `wait_ms`, and returns what the clients get.
fn expire_timeout(broker: &mut Broker, wait_ms: u64) -> Vec<String> {
    broker.kernel.wait(wait_ms);
    let connection = &mut broker.clients.get_mut("a").expect("a client").connection;
    assert_eq!(connection.poll_timeout(), Some(broker.kernel.now.mono_us));
    connection.handle_timeout(broker.kernel.now, &broker.kernel.shards.catalog);
    assert!(connection.poll_timeout().is_none_or(|deadline_us| deadline_us > broker.kernel.now.mono_us));
    broker.run()
}

#[test]
fn a_stalled_shard_delays_a_connections_close_ok_for_five_seconds() {
    let mut broker = with_exclusive_resources();
    broker.unanswered = Some(Vec::new());
    assert_eq!(broker.send("a 0 connection.close reply_code=200"), [""; 0]);
    assert_eq!(expire_timeout(&mut broker, 5_000), ["< a 0 connection.close-ok"]);
    assert!(broker.clients["a"].connection.poll_timeout() > Some(broker.kernel.now.mono_us));
    broker.submit_unanswered();
    assert_eq!(broker.run(), [""; 0]);
}

/// pika closes each channel before the connection, so the connection's timeout alone would not let it leave.
#[test]
fn a_stalled_shard_delays_each_channels_close_ok_for_five_seconds() {
    let mut broker = with_exclusive_resources();
    broker.send("a 2 basic.consume queue=mine");
    broker.unanswered = Some(Vec::new());
    assert_eq!(broker.send("a 1 channel.close reply_code=200"), [""; 0]);
    broker.kernel.wait(2_000);
    assert_eq!(broker.send("a 2 channel.close reply_code=200"), [""; 0]);
    assert_eq!(expire_timeout(&mut broker, 3_000), ["< a 1 channel.close-ok"]);
    assert_eq!(expire_timeout(&mut broker, 2_000), ["< a 2 channel.close-ok"]);
    // The late reply must not close a new channel with the same number.
    assert!(broker.send("a 1 channel.open")[0].starts_with("< a 1 channel.open-ok"));
    broker.submit_unanswered();
    assert_eq!(broker.run(), [""; 0]);
    assert!(broker.send("a 1 basic.get queue=q")[0].contains("basic.get-ok"));
}

#[test]
fn a_channel_without_consumers_and_deliveries_closes_without_the_shard() {
    let mut broker = with_exclusive_resources();
    broker.send("a 2 queue.declare queue=q passive=true");
    broker.unanswered = Some(Vec::new());
    assert_eq!(broker.send("a 2 channel.close reply_code=200"), ["< a 2 channel.close-ok"]);
}

#[test]
fn a_close_completes_if_the_shard_loses_its_owner_meanwhile() {
    for (close, confirmation) in [
        ("a 0 connection.close reply_code=200", "< a 0 connection.close-ok"),
        ("a 1 channel.close reply_code=200", "< a 1 channel.close-ok"),
    ] {
        let mut broker = Broker::in_cluster();
        broker.send("a 1 queue.declare queue=q durable=true");
        broker.send("a 1 basic.consume queue=q");
        broker.unanswered = Some(Vec::new());
        assert_eq!(broker.send(close), [""; 0]);
        broker.lose_owner();
        assert_eq!(broker.run(), [confirmation]);
    }
}

#[test]
fn partitions_of_a_topic_take_turns() {
    let mut broker = Broker::new();
    broker.send("a 1 basic.qos prefetch_count=1000");
    broker.kernel.declare_topic("wide", 50);
    (0..100).for_each(|_| broker.kernel.produce("t:wide key value"));
    let catalog = broker.kernel.shards.catalog.clone();
    let Client { connection, input, .. } = broker.clients.get_mut("a").expect("a client");
    lines::write(input, "1 basic.consume queue=wide arguments={x-stream-offset=S:first}");
    connection.handle_input(broker.kernel.now, &catalog, input);
    let mut reads_at_once = 0;
    loop {
        let commands: Vec<_> = std::iter::from_fn(|| connection.poll_command()).collect();
        reads_at_once = commands
            .iter()
            .filter(|Submission { command, .. }| matches!(command, Command::Read(_)))
            .count()
            .max(reads_at_once);
        if commands.is_empty() {
            break;
        }
        for submission in commands {
            broker.kernel.submit(submission);
        }
        while let Some((_, event)) = broker.kernel.next_event() {
            if let Event::Reply(request_id, reply) = event {
                connection.handle_event(broker.kernel.now, &catalog, Event::Reply(request_id, reply));
            }
        }
    }
    assert_eq!(reads_at_once, 4);
    let heard = broker.run();
    assert_eq!(heard.iter().filter(|line| line.contains("basic.deliver")).count(), 100);
}

#[test]
fn methods_are_counted_by_name_and_reply_code() {
    let mut broker = Broker::new();
    for line in ["a 1 queue.declare queue=q", "a 1 basic.get queue=q", "a 1 basic.get queue=missing"] {
        broker.send(line);
    }
    let connection = &mut broker.clients.get_mut("a").unwrap().connection;
    let served: Vec<_> =
        std::iter::from_fn(|| connection.poll_served()).map(|served| (served.api, served.error_code)).collect();
    assert_eq!(served, [("queue.declare", 0), ("basic.get", 0), ("basic.get", 404)]);
}

/// A broker with two messages in the queue `q` of that type, and a prefetch of 1 on client a's channel 1.
fn with_two_messages(queue_type: &str) -> Broker {
    let mut broker = Broker::new();
    broker.send(&format!("a 1 queue.declare queue=q durable=true arguments={{x-queue-type=S:{queue_type}}}"));
    for body in ["one", "two"] {
        broker.send("a 1 basic.publish routing_key=q");
        broker.send(&format!("a 1 message {body}"));
    }
    broker.send("a 1 basic.qos prefetch_count=1");
    broker
}

fn bodies(heard: &[String]) -> Vec<&str> {
    heard.iter().filter_map(|line| Some(line.split_once(" body ")?.1)).collect()
}

#[test]
fn a_timestamp_after_the_last_record_starts_at_the_end_of_the_stream() {
    let mut broker = with_two_messages("stream");
    let heard = broker.send("a 1 basic.consume queue=q consumer_tag=c arguments={x-stream-offset=T:1800000000}");
    assert_eq!(heard, ["< a 1 basic.consume-ok consumer_tag=c"]);
    broker.send("b 1 basic.publish routing_key=q");
    assert_eq!(bodies(&broker.send("b 1 message three")), ["three"]);
}

#[test]
fn a_stream_consumer_reads_again_if_its_wake_overtakes_an_empty_reply() {
    let mut broker = with_two_messages("stream");
    broker.send("a 1 basic.consume queue=q arguments={x-stream-offset=S:first}");
    broker.unanswered = Some(Vec::new());
    assert_eq!(bodies(&broker.send("a 1 basic.ack delivery_tag=1")), ["two"]);
    let mut submission = broker.unanswered.take().and_then(|mut all| all.pop()).expect("the read at the end");
    let Command::Read(read) = &mut submission.command else { panic!("no read") };
    // A shard that cannot keep a watch fires it at once.
    let wake = Event::Wake(read.watch.take().expect("a watch"));
    broker.kernel.shards.events.push_back((Broker::connection("a"), wake));
    broker.kernel.submit(submission);
    broker.send("a 1 basic.ack delivery_tag=2");
    broker.send("b 1 basic.publish routing_key=q");
    assert_eq!(bodies(&broker.send("b 1 message three")), ["three"]);
}

#[test]
fn a_committed_ack_frees_a_stream_consumers_prefetch() {
    let mut broker = with_two_messages("stream");
    broker.send("a 1 tx.select");
    assert_eq!(bodies(&broker.send("a 1 basic.consume queue=q arguments={x-stream-offset=S:first}")), ["one"]);
    assert!(broker.send("a 1 basic.ack delivery_tag=1").is_empty());
    assert_eq!(bodies(&broker.send("a 1 tx.commit")), ["two"]);
}

#[test]
fn a_failed_commit_requeues_the_deliveries_that_it_acknowledged() {
    // The kernel rejects the first publish, and the head rejects the second.
    for (publish, message) in [("exchange=missing", "x"), ("routing_key=q", "x reply_to=amq.rabbitmq.reply-to")] {
        let mut broker = with_two_messages("classic");
        broker.send("a 1 tx.select");
        assert_eq!(bodies(&broker.send("a 1 basic.get queue=q")), ["one"]);
        broker.send("a 1 basic.ack delivery_tag=1");
        broker.send(&format!("a 1 basic.publish {publish}"));
        broker.send(&format!("a 1 message {message}"));
        assert!(closed(&broker.send("a 1 tx.commit")).is_some());
        assert_eq!(bodies(&broker.send("b 1 basic.get queue=q")), ["one"], "{publish}");
    }
}

#[test]
fn a_commit_that_overflows_a_rejecting_queue_closes_the_channel() {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=q arguments={x-max-length=I:1 x-overflow=S:reject-publish}");
    broker.send("a 1 tx.select");
    for body in ["one", "two"] {
        broker.send("a 1 basic.publish routing_key=q");
        broker.send(&format!("a 1 message {body}"));
    }
    let why = "406 PRECONDITION_FAILED - partial tx completion".to_string();
    assert_eq!(closed(&broker.send("a 1 tx.commit")), Some((false, why)));
    assert_eq!(bodies(&broker.send("b 1 basic.get queue=q")), ["one"]);
}

#[test]
fn no_answer_overtakes_the_refusal_of_an_earlier_publish() {
    for method in ["basic.qos", "tx.select", "confirm.select", "basic.cancel consumer_tag=none"] {
        for (exchange, expected) in [("missing", "channel.close reply_code=404"), ("amq.fanout", "-ok")] {
            let mut broker = Broker::new();
            broker.send(&format!("a 1 basic.publish exchange={exchange}"));
            lines::write(&mut broker.clients.get_mut("a").expect("a client").input, "1 message x");
            let heard = broker.send(&format!("a 1 {method}"));
            assert!(heard.len() == 1 && heard[0].contains(expected), "{method}: {heard:?}");
        }
    }
}

#[test]
fn the_loss_of_another_shard_leaves_a_connection_with_an_exclusive_queue_open() {
    let mut broker = Broker::new();
    broker.send("a 1 queue.declare queue=q exclusive=true");
    broker.kernel.shards.events.push_back((Broker::connection("a"), Event::ShardLost(ShardId(1))));
    assert_eq!(broker.run(), [""; 0]);
}

/// The simulator's scenario `cluster` has found this with seed 420.
#[test]
fn a_delivery_from_before_a_broken_link_does_not_reach_the_resumed_consumer() {
    let mut broker = Broker::in_cluster();
    broker.send("a 1 queue.declare queue=q durable=true");
    broker.send("a 1 basic.consume queue=q");
    broker.kernel.produce("q k one");
    let stale = broker.kernel.next_event().expect("a delivery");
    broker.kernel.disconnect(broker.clients["a"].connection.ctx());
    broker.kernel.shards.events.push_back((stale.0, Event::ShardLost(ShardId::META)));
    assert!(broker.run()[0].contains("redelivered=true"));
    broker.kernel.shards.events.push_back(stale);
    assert_eq!(broker.run(), [""; 0]);
}
