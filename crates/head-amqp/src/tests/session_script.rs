// SPDX-License-Identifier: Apache-2.0
//! Runs the scripts in `testdata/session/`, which play both the client (`>`) and the kernel (`k`). Indented lines are
//! the expected output; `UPDATE_EXPECT=1` rewrites them.
//!
//! ```text
//! > 1 queue.declare queue=q              the client sends (syntax: `lines.rs`)
//! k login yes | no
//! k open yes | no-vhost | no-access
//! k 1 answer queue.declare-ok queue=q    answer a synchronous method; `k 1 done` completes a nowait method
//! k 1 refuse 50.10 | 60.40               fail with missing queue q, or missing exchange e
//! k 1 published 1 ok | rejected          decide the connection's first publish; `k 1 returned 1` may precede
//! k 1 deliver c1 r7 hello [redelivered]  deliver record 7 to the channel's first consumer
//! k 1 got r7 hello 3 | got nothing       answer basic.get
//! k 1 cancelled c1 | gone c1             cancel from the server, or complete the client's cancel
//! k 1 released | k released              complete the release of a channel, or of the connection
//! k blocked [why] | k force why          raise or clear an alarm; force a close
//! wait 1500                              advance the clock, in milliseconds
//! connect [capabilities ...]             a hidden handshake; `open 1` opens a channel, also hidden
//! set message_bytes_max 10               change a setting and start a new session
//! ```
//! In the output, `<` is a frame for the client, `?` a request for the kernel, and `x` the connection's end. `not read`
//! and `read again` mark changes of `wants_input`.

use super::golden::{hex, play};
use super::lines::{self, shorten};
use crate::Settings;
use crate::errors::{Kind, Object, Refusal};
use crate::session::confirms::Outcome;
use crate::session::prefetch::Shared;
use crate::session::{ChannelKey, Content, Delivery, Opened, Publish, Request, Session};
use crate::wire::methods::{ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk};
use crate::wire::sample::quote;
use crate::wire::{Method, MethodId, Properties, Table, TableWriter, Value, frame};
use bytes::{Bytes, BytesMut};
use kernel::api::queue::Lease;
use kernel::ledger::queue::Handle;
use model::{Now, PartitionId};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

pub struct Script {
    pub session: Session,
    pub now: Now,
    pub input: BytesMut,
    pub output: BytesMut,
    publishes: Vec<Publish>,
    channels: BTreeMap<u16, ChannelKey>,
    was_read: bool,
    is_over: bool,
    /// The last delivery had no consumer.
    is_unwanted: bool,
}

impl Script {
    pub fn new(settings: Settings) -> Script {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        Script {
            session: Session::new(Arc::new(settings), &Default::default(), 7, now),
            now,
            input: BytesMut::new(),
            output: BytesMut::new(),
            publishes: Vec::new(),
            channels: BTreeMap::new(),
            was_read: true,
            is_over: false,
            is_unwanted: false,
        }
    }

    pub fn send(&mut self, channel: u16, method: impl Into<Method>) {
        frame::put_method(&mut self.input, channel, &method.into());
        self.session.handle_input(self.now, &mut self.input);
    }

    /// Performs a handshake and discards its output.
    pub fn connect(&mut self, virtual_host: &str, capabilities: &[&str]) {
        self.input.extend_from_slice(&frame::PROTOCOL_HEADER);
        let table = capabilities.iter().fold(TableWriter::new(), |writer, name| writer.field(name, &Value::Bool(true)));
        let client_properties = TableWriter::new().field("capabilities", &Value::Table(table.table())).table();
        let response = Bytes::from_static(b"\0guest\0guest");
        self.send(
            0,
            ConnectionStartOk { client_properties, mechanism: "PLAIN".into(), response, locale: "en_US".into() },
        );
        self.session.handle_login(self.now, true);
        let Settings { channel_max, frame_max, .. } = Settings::default();
        self.send(0, ConnectionTuneOk { channel_max, frame_max, heartbeat: 0 });
        self.send(0, ConnectionOpen { virtual_host: virtual_host.into() });
        self.session.handle_open(self.now, Opened::Yes);
        self.drain();
        self.output.clear();
    }

    pub fn open(&mut self, number: u16) {
        self.send(number, ChannelOpen {});
        self.drain();
        self.output.clear();
    }

    /// Drains the session and lists its requests.
    pub fn drain(&mut self) -> String {
        let mut shown = String::new();
        if std::mem::take(&mut self.is_unwanted) {
            shown.push_str("goes back\n");
        }
        while let Some(request) = self.session.poll_request() {
            writeln!(shown, "? {}", self.show_request(request)).expect("a string");
        }
        while let Some(chunk) = self.session.poll_output(self.now) {
            self.output.extend_from_slice(&chunk);
        }
        let is_read = self.session.wants_input() || self.session.poll_close().is_some();
        if is_read != self.was_read {
            shown.push_str(if is_read { "read again\n" } else { "not read\n" });
            self.was_read = is_read;
        }
        shown
    }

    /// Drains the session and lists its requests and frames.
    fn heard(&mut self) -> String {
        let mut shown = self.drain();
        for line in lines::read(&mut self.output) {
            writeln!(shown, "< {line}").expect("a string");
        }
        if let Some(close) = self.session.poll_close()
            && !std::mem::replace(&mut self.is_over, true)
        {
            writeln!(shown, "x {}", close.reason).expect("a string");
        }
        shown
    }

    fn show_request(&mut self, request: Request) -> String {
        let record = |lease: &Lease| format!("r{}", lease.handle.key);
        let records = |leases: &[Lease]| leases.iter().map(|lease| format!(" {}", record(lease))).collect::<String>();
        let tags = |deliveries: &[(u64, Lease)]| {
            deliveries.iter().map(|(tag, lease)| format!(" {tag}:{}", record(lease))).collect::<String>()
        };
        let show_publish = |publish: &Publish| {
            let method = Method::from(publish.method.clone()).show();
            let properties = publish.properties.show();
            let confirm = publish.request_id.confirm.map_or(String::new(), |number| format!(" confirm {number}"));
            format!("{method} {properties} body {}{confirm}", shorten(&publish.content.body))
        };
        match request {
            Request::Login(credentials) => {
                let password =
                    credentials.password.map_or_else(|| "vouched".to_string(), |password| quote(&password.0));
                format!("login {} {password}", quote(credentials.user.as_bytes()))
            }
            Request::Open { virtual_host } => format!("open {}", quote(virtual_host.as_bytes())),
            Request::Method { channel, method } => {
                self.channels.insert(channel.number, channel);
                format!("{} {}", channel.number, method.show())
            }
            Request::Consume { channel, consumer, method, prefetch, shared } => {
                self.channels.insert(channel.number, channel);
                let prefetch = prefetch.map_or(String::new(), |max| format!(" prefetch {max}"));
                let shared = shared.map_or(String::new(), |shared| show_shared(&shared));
                format!("{} c{consumer}{prefetch}{shared} {}", channel.number, Method::from(method).show())
            }
            Request::Cancel { channel, consumer } => format!("{} cancel c{consumer}", channel.number),
            Request::Share { channel, shared, joining } => {
                let joining: String = joining.iter().map(|consumer| format!(" c{consumer}")).collect();
                format!("{}{}{joining}", channel.number, show_shared(&shared))
            }
            Request::Publish(publish) => {
                self.channels.insert(publish.request_id.channel.number, publish.request_id.channel);
                let shown = format!("{} {}", publish.request_id.channel.number, show_publish(&publish));
                self.publishes.push(*publish);
                shown
            }
            Request::Settle { settlement, leases } => format!("settle {settlement:?}{}", records(&leases)),
            Request::Recover { channel, leases } => {
                self.channels.insert(channel.number, channel);
                format!("{} recover{}", channel.number, records(&leases))
            }
            Request::Commit { channel, publishes, settled } => {
                self.channels.insert(channel.number, channel);
                let publishes = publishes.iter().map(|publish| format!(" [{}]", show_publish(publish)));
                let settled = settled.iter().map(|one| format!(" [{:?}{}]", one.settlement, tags(&one.deliveries)));
                format!("{} commit{}", channel.number, publishes.chain(settled).collect::<String>())
            }
            Request::ChannelGone { channel, leases } => {
                self.channels.insert(channel.number, channel);
                format!("{} gone{}", channel.number, records(&leases))
            }
            Request::ConnectionGone => "gone".to_string(),
        }
    }

    fn key(&self, number: u16) -> ChannelKey {
        self.channels.get(&number).copied().unwrap_or(ChannelKey { number, life: 1 })
    }

    fn client(&mut self, rest: &str) {
        lines::write(&mut self.input, rest);
        self.session.handle_input(self.now, &mut self.input);
    }

    fn kernel(&mut self, rest: &str) {
        let now = self.now;
        let words: Vec<&str> = rest.split(' ').collect();
        let yes = words.get(1) == Some(&"yes");
        match words[0] {
            "login" => return self.session.handle_login(now, yes),
            "open" => {
                let opened = match words[1] {
                    "yes" => Opened::Yes,
                    "no-vhost" => Opened::NoSuchVhost,
                    _ => Opened::NoAccess,
                };
                return self.session.handle_open(now, opened);
            }
            "released" => return self.session.handle_released(now),
            "blocked" => return self.session.handle_blocked(now, words.get(1).map(|_| &rest["blocked ".len()..])),
            "force" => return self.session.handle_forced_close(now, &rest["force ".len()..]),
            _ => {}
        }
        let number: u16 = words[0].parse().expect("a channel");
        let key = self.key(number);
        let consumer = |word: &str| word.trim_start_matches('c').parse().expect("a consumer");
        let delivery = |record: &str, body: &str, redelivered| Delivery {
            lease: lease(record.trim_start_matches('r').parse().expect("a record")),
            redelivered,
            exchange: "e".into(),
            routing_key: "k".into(),
            content: Content {
                properties: frame::properties_bytes(&Properties::default()),
                body: Bytes::copy_from_slice(body.as_bytes()),
            },
        };
        let publish = |word: &str| self.publishes[word.parse::<usize>().expect("a number") - 1].clone();
        match words[1] {
            "answer" => {
                let method = Method::parse(rest.split_once("answer ").expect("a method").1);
                self.session.handle_answer(now, key, &method);
            }
            "done" => self.session.handle_done(key),
            "refuse" => {
                let (class_id, method_id) = words[2].split_once('.').expect("an id");
                let method = MethodId {
                    class_id: class_id.parse().expect("a number"),
                    method_id: method_id.parse().expect("a number"),
                };
                let (kind, name) = if class_id == "60" { (Kind::Exchange, "e") } else { (Kind::Queue, "q") };
                let object = Box::new(Object { kind, name: name.into(), vhost: self.session.virtual_host().clone() });
                self.session.handle_refusal(now, key, method, Refusal::None { object });
            }
            "published" => {
                let outcome = if words[3] == "ok" { Outcome::Accepted } else { Outcome::Rejected };
                let request_id = publish(words[2]).request_id;
                self.session.handle_published(now, request_id, outcome);
            }
            "returned" => {
                let publish = publish(words[2]);
                self.session.handle_returned(publish.request_id.channel, &publish.method, &publish.content);
            }
            "deliver" => {
                let delivery = delivery(words[3], words[4], words.get(5) == Some(&"redelivered"));
                self.is_unwanted = !self.session.handle_delivery(key, consumer(words[2]), delivery);
            }
            "got" if words[2] == "nothing" => self.session.handle_got(now, key, None),
            "got" => {
                let count = words[4].parse().expect("a number");
                self.session.handle_got(now, key, Some((delivery(words[2], words[3], false), count)));
            }
            "gone" => self.session.handle_cancelled(now, key, consumer(words[2])),
            "cancelled" => self.session.handle_consumer_cancelled(key, consumer(words[2])),
            "released" => self.session.handle_channel_released(key),
            word => panic!("{word}"),
        }
        // Resume input that a limit had paused.
        self.session.handle_input(now, &mut self.input);
    }

    fn wait(&mut self, ms: u64) {
        let end_us = self.now.mono_us + ms * 1000;
        while let Some(due_us) = self.session.poll_timeout().filter(|due_us| *due_us <= end_us) {
            self.now.mono_us = self.now.mono_us.max(due_us);
            let before = self.session.poll_timeout();
            self.session.handle_timeout(self.now);
            self.drain();
            assert!(self.session.poll_timeout() != before, "a timeout that stays due");
        }
        self.now.mono_us = end_us;
    }
}

fn lease(record: u64) -> Lease {
    Lease { queue: PartitionId(0), handle: Handle { lane: 0, key: record, number: 0 } }
}

fn show_shared(shared: &Shared) -> String {
    shared.0.map_or(" shares without limit".to_string(), |max| format!(" shares {max}"))
}

fn set(settings: &mut Settings, name: &str, value: &str) {
    let number: usize = value.parse().expect("a number");
    match name {
        "message_bytes_max" => settings.message_bytes_max = number as u64,
        "inflight_bytes_max" => settings.inflight_bytes_max = number,
        "held_bytes_max" => settings.held_bytes_max = number,
        "transaction_bytes_max" => settings.transaction_bytes_max = number as u64,
        "confirm_window_max" => settings.confirm_window_max = number,
        "silent_methods_max" => settings.silent_methods_max = number,
        "unacked_max" => settings.unacked_max = number,
        "consumers_max" => settings.consumers_max = number,
        "channel_max" => settings.channel_max = number as u16,
        name => panic!("{name}"),
    }
}

fn talk(name: &str) {
    let mut settings = Settings::default();
    let mut talk = Script::new(settings.clone());
    play(&format!("session/{name}"), |line| {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            ">" => talk.client(rest),
            "k" => talk.kernel(rest),
            "wait" => talk.wait(rest.parse().expect("milliseconds")),
            "set" => {
                let (name, value) = rest.split_once(' ').expect("a value");
                set(&mut settings, name, value);
                talk = Script::new(settings.clone());
            }
            "again" => talk = Script::new(settings.clone()),
            "connect" => {
                talk = Script::new(settings.clone());
                let capabilities: Vec<&str> = rest.split(' ').filter(|name| !name.is_empty()).collect();
                talk.connect("/", &capabilities);
            }
            "open" => talk.open(rest.parse().expect("a channel")),
            verb => panic!("{verb}"),
        }
        talk.heard()
    });
    assert_eq!(hex(&talk.output), "", "something that is no frame");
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
    each_client_library_completes_the_handshake "dialects.txt";
    rejected_clients_get_a_close_if_they_support_it "refused.txt";
    silence_is_noticed_on_either_side "heartbeats.txt";
    either_side_closes "closes.txt";
    channels_come_and_go "channels.txt";
    frames_that_should_not_be_there_end_the_connection "bad-frames.txt";
    contents_are_put_together "contents.txt";
    publishes_are_confirmed "confirms.txt";
    deliveries_are_settled_once "deliveries.txt";
    transactions_are_kept_until_they_are_committed "transactions.txt";
    a_publisher_is_held_back "blocked.txt";
    order_is_kept_on_a_channel "order.txt";
}

#[test]
fn server_properties_follow_the_settings() {
    let settings = Settings::default();
    let table = settings.server_properties();
    let Some(Value::Table(capabilities)) = Table::get(&table, "capabilities") else { panic!("{table:?}") };
    assert_eq!(capabilities.iter().count(), settings.capabilities.len());
    assert_eq!(table.get("product"), Some(Value::String("RabbitMQ".into())));
}
