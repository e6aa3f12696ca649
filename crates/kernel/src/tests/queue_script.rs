// SPDX-License-Identifier: Apache-2.0
//! Script commands for queues. Values identify records; `*` marks a redelivery, and `#2` two failures.

use super::route_script;
use super::script::{Line, Script, describe};
use crate::api::command::{Command, Origin};
use crate::api::query::{ConsumerStats, QueueQuery, QueueStats};
use crate::api::queue::{
    Alter, Atomic, Consume, Credit, DeadLetter, DeclareQueue, Declared, Delivery, Lifetime, Notice, Pool, Queue,
    QueueSettings, Route, Settle, SettleAction,
};
use crate::api::reply::Reply;
use crate::ledger::queue::{ConsumerId, Overflow, RecordState, Settings};
use bytes::Bytes;
use model::batch::Record;
use model::{ConnectionId, PartitionId, ShardId};
use std::fmt::Write;
use std::sync::Arc;

fn settings(line: &Line<'_>, connection: u64) -> QueueSettings {
    let is = |word: &str| line.words.contains(&word);
    let life = match () {
        () if is("mine") => Lifetime::Connection(ConnectionId(connection)),
        () if is("volatile") => Lifetime::Volatile,
        () => Lifetime::Durable,
    };
    let ledger = Settings {
        counts_failures: is("counts"),
        gone_counts: is("counts"),
        failures_max: line.number("failures"),
        ttl_ms: line.number("ttl"),
        records_max: line.number("max"),
        bytes_max: line.number("max_bytes"),
        overflow: match () {
            () if is("rejects") => Overflow::Reject,
            () if is("sends_refused") => Overflow::RejectToDeadLetters,
            () => Overflow::DropHead,
        },
        has_dead_letters: line.options.contains_key("dead"),
        single_active: is("single"),
        lease_ms_max: line.number("lease"),
        ..Settings::default()
    };
    QueueSettings {
        life,
        auto_delete: is("auto_delete"),
        unused_ms_max: line.number("expires"),
        priority_max: line.number("priorities").unwrap_or(0),
        consumers_only: false,
        ledger: Arc::new(ledger),
        dead_letter: line.options.get("dead").map(|topic| DeadLetter {
            topic: Arc::from(*topic),
            key: line.options.get("dead_key").map(|key| Arc::from(key.as_bytes())),
        }),
        stored: Bytes::new(),
    }
}

fn consumer(line: &Line<'_>) -> ConsumerId {
    ConsumerId(line.number("consumer").unwrap_or(1))
}

/// `pool=ID:MAX`
fn pool(line: &Line<'_>) -> Option<Pool> {
    let (id, max) = line.options.get("pool")?.split_once(':').expect("pool=ID:MAX");
    Some(Pool { id: id.parse().expect("an id"), records_max: max.parse().expect("a number") })
}

fn stats(stats: &QueueStats) -> String {
    let QueueStats { queue, depth, consumer_count, consumers, unused_ms, flow, .. } = stats;
    let mut text = format!(
        "{}: {} ready of {} B, {} leased, {consumer_count} consumers, unused for {unused_ms} ms",
        queue.name, depth.ready, depth.ready_bytes, depth.leased
    );
    for consumer in consumers {
        let ConsumerStats { connection, consumer, records_max, leases, is_active, .. } = consumer;
        let connection = connection.0;
        let consumer = consumer.0;
        write!(text, "\n  {consumer} of holder {connection} has {leases}").expect("text");
        records_max.iter().for_each(|max| write!(text, " of {max}").expect("text"));
        text.push_str(if *is_active { "" } else { ", is not active" });
    }
    write!(text, "\n  {flow:?}").expect("text");
    text
}

impl Script {
    fn route(&self, line: &Line<'_>, topic: &str) -> Route {
        Route {
            may_be_retry: false,
            topic: topic.into(),
            keys: line.words[1].split(',').map(|key| Bytes::copy_from_slice(key.as_bytes())).collect(),
            attributes: route_script::attributes(line),
            batch: self.batch(line),
            origin: Origin::of_head(2),
            priority: line.number("priority").unwrap_or(0),
            ttl_ms: line.number("ttl"),
            delay_ms: line.number("delay"),
            insists_on_delay: false,
            sender: None,
            client: None,
            partition: None,
            id: None,
            promise: crate::api::queue::Promise::Storage,
        }
    }

    fn leases(&self, connection: u64, values: &[&str], how: SettleAction) -> Settle {
        let known = |value: &str| self.leases.get(&(connection, value.to_string())).copied();
        let lease = |value: &&str| known(value).unwrap_or_else(|| panic!("holder {connection} never had {value}"));
        Settle { leases: values.iter().map(lease).collect(), how }
    }

    pub(super) fn ask_queues(&mut self, line: &Line<'_>, connection: u64) {
        let name = || Arc::<str>::from(line.words[1]);
        let is = |word: &str| line.words.contains(&word);
        let command = match line.words[0] {
            "queue" => {
                let settings = (!is("passive")).then(|| Arc::new(settings(line, connection)));
                Command::DeclareQueue(DeclareQueue { name: name(), settings, by_policy: is("by_policy") })
            }
            // Changes a queue's settings, based on the settings last seen.
            "change" => {
                let seen = self.seen.get(line.words[1]).expect("it was declared").clone();
                Command::AlterQueue(Alter { name: name(), seen, settings: Arc::new(settings(line, connection)) })
            }
            "remove" => Command::DeleteQueue { name: name(), if_unused: is("unused"), if_empty: is("empty") },
            "purge" => Command::Purge { queue: name() },
            "send" => Command::Route(Box::new(self.route(line, line.options.get("topic").unwrap_or(&"")))),
            "consume" => Command::Consume(Consume {
                queue: name(),
                consumer: consumer(line),
                priority: line.number("priority").unwrap_or(0),
                no_ack: is("no_ack"),
                exclusive: is("exclusive"),
                records_max: line.number("max"),
                pool: pool(line),
                available_bytes: line.number("room").unwrap_or(1 << 20),
            }),
            "cancel" => Command::Cancel { consumer: consumer(line), is_listening: true },
            "credit" => Command::Credit(match (line.number("room"), pool(line)) {
                (Some(bytes), _) => Credit::Capacity { consumer: consumer(line), bytes },
                (None, Some(pool)) if line.options.contains_key("consumer") => {
                    Credit::Join { consumer: consumer(line), pool }
                }
                (None, Some(pool)) => Credit::Pool(pool),
                (None, None) => Credit::Records { consumer: consumer(line), records_max: line.number("max") },
            }),
            "survey" => Command::DescribeQueues(match line.words.get(1) {
                Some(name) => QueueQuery::Queue { name: Arc::from(*name) },
                None => QueueQuery::Queues { from: PartitionId(0) },
            }),
            "get" => Command::Take { queue: name(), no_ack: is("no_ack") },
            // `peek q leased after=value`
            "peek" => Command::Peek(crate::api::queue::Peek {
                queue: name(),
                state: match () {
                    () if is("leased") => RecordState::Leased,
                    () if is("held") => RecordState::Held,
                    () => RecordState::Ready,
                },
                after: line.options.get("after").map(|value| self.leases[&(connection, value.to_string())].handle),
            }),
            "ack" => Command::Settle(self.leases(connection, &line.words[1..], SettleAction::Ack)),
            "release" => Command::Settle(self.leases(connection, &line.words[1..], SettleAction::Release)),
            "reject" => Command::Settle(self.leases(connection, &line.words[1..], SettleAction::Reject)),
            // `commit q value ack=value` commits one publish and one ack.
            "commit" => Command::Atomic(Box::new(Atomic {
                routes: vec![self.route(line, "")],
                settles: line
                    .options
                    .get("ack")
                    .map(|value| self.leases(connection, &[value], SettleAction::Ack))
                    .into_iter()
                    .collect(),
            })),
            other => route_script::command(line, self.request_id).unwrap_or_else(|| panic!("unknown command {other}")),
        };
        self.system.submit(ShardId(line.number("shard").unwrap_or(0)), connection, self.request_id, command);
    }

    pub(super) fn describe(&mut self, connection: u64, reply: &Reply) -> String {
        match reply {
            Reply::Queue(Ok(Declared { object, existed, ready, consumers })) => {
                let Queue { id, name, settings, .. } = &**object;
                self.seen.insert(name.to_string(), settings.clone());
                let id = if id.0 >= crate::api::queue::VOLATILE_FROM { "volatile".to_string() } else { id.to_string() };
                let how = if *existed { "there" } else { "made" };
                format!("{name} {id} {how}: {ready} ready, {consumers} consumers")
            }
            Reply::Exchange(Ok(Declared { object, existed, .. })) => {
                format!("{} {:?} {}", object.name, object.settings.kind, if *existed { "there" } else { "made" })
            }
            Reply::Done(Ok(count)) => format!("done {count}"),
            Reply::Routed(Ok(routed)) => {
                let refused = routed.refused;
                let refused = if refused > 0 { format!(", the last {refused} not by all") } else { String::new() };
                format!("taken by {}{refused}", routed.queues)
            }
            Reply::Committed(Ok(routed)) => {
                let queues: Vec<u32> = routed.iter().map(|routed| routed.queues).collect();
                format!("committed, taken by {queues:?}")
            }
            Reply::Taken(Ok(None)) => "empty".to_string(),
            Reply::Taken(Ok(Some(taken))) => {
                let delivery = self.describe_deliveries(connection, std::slice::from_ref(&taken.delivery));
                format!("got{delivery}, {} more", taken.ready)
            }
            Reply::QueuesDescribed(Ok(report)) => {
                let queues: Vec<String> = report.queues.iter().map(stats).collect();
                queues.join("\n")
            }
            Reply::Exchange(Err(error))
            | Reply::Queue(Err(error))
            | Reply::Done(Err(error))
            | Reply::Routed(Err(error))
            | Reply::Committed(Err(error))
            | Reply::Taken(Err(error))
            | Reply::QueuesDescribed(Err(error)) => format!("error {error:?}"),
            other => describe(other),
        }
    }

    pub(super) fn describe_deliveries(&mut self, connection: u64, deliveries: &[Delivery]) -> String {
        let mut out = String::new();
        let mut last = None;
        for delivery in deliveries {
            if delivery.consumer != last {
                last = delivery.consumer;
                write!(out, " for {}:", last.map_or(0, |consumer| consumer.0)).expect("text");
            }
            let record = Record::of(&delivery.record, delivery.timestamp_ms).expect("a record");
            let value = String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned();
            let value = if value.len() > 20 { format!("*{}", value.len()) } else { value };
            write!(out, " {value}{}", if delivery.redelivered { "*" } else { "" }).expect("text");
            if delivery.failures > 0 {
                write!(out, "#{}", delivery.failures).expect("text");
            }
            if let Some(deaths) = &delivery.deaths {
                let rows = deaths.rows.iter().map(|row| format!("{:?} {}x in {}", row.why, row.count, row.queue));
                let keys = deaths.sent.keys.iter().map(|key| String::from_utf8_lossy(key));
                let rows = rows.collect::<Vec<_>>().join(", ");
                let keys = keys.collect::<Vec<_>>().join(",");
                write!(out, " ({rows}; sent to '{}' with {keys})", deaths.sent.topic).expect("text");
            }
            self.leases.insert((connection, value), delivery.lease);
        }
        out
    }

    pub(super) fn describe_notice(&self, notice: &Notice) -> String {
        match notice {
            Notice::Demand(demand) => format!("that it needs {} bytes", demand.bytes),
            Notice::ConsumerGone(consumer) => format!("that consumer {} is gone", consumer.0),
            Notice::Pause { .. } | Notice::Resume { .. } => format!("{notice:?}"),
            Notice::Late { consumer, lease, lease_ms_max } => {
                let value = self.leases.iter().find(|(_, known)| *known == lease).map(|((_, value), _)| value);
                format!("that {value:?} of {consumer:?} is held longer than {lease_ms_max} ms")
            }
        }
    }
}
