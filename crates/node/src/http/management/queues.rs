// SPDX-License-Identifier: Apache-2.0
//! Queues: what is in them and what moves, as the kernel's surveys tell it; made, emptied and removed as by a client.

use super::connections::end_of;
use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, gone, put, survey, tables};
use head_amqp::wire::Table;
use head_amqp::wire::methods::{QueueDeclare, QueueDelete, QueuePurge};
use kernel::queue::Life;
use kernel::survey::{Flow, QueueFigures, Survey, Surveyed};
use model::PartitionId;
use serde_json::{Map, Value, json as object};
use std::time::Instant;

/// Most queues in one answer.
const QUEUES_MAX: usize = 1_000_000;

/// What counts are called, in the order of [`Flow::counts`].
const COUNTS: [&str; Flow::COUNTS] = ["publish", "deliver", "deliver_no_ack", "get", "get_no_ack", "redeliver", "ack"];

impl Asked<'_> {
    /// All queues of a vhost that the asker may know of, by name.
    pub async fn surveyed_queues(&self, vhost: &Vhost) -> Result<Vec<QueueFigures>, Refusal> {
        let mut asker = self.asker(vhost);
        let (mut found, mut from) = (Vec::new(), Some(PartitionId(0)));
        while let Some(next) = from.filter(|_| found.len() < QUEUES_MAX) {
            let Surveyed { queues, next, .. } = survey(&mut asker, vhost.cell, Survey::Queues { from: next }).await?;
            found.extend(queues);
            from = next;
        }
        found.sort_by(|one, other| one.queue.name.cmp(&other.queue.name));
        Ok(found)
    }

    async fn surveyed_queue(&self, vhost: &Vhost, name: &str) -> Result<QueueFigures, Refusal> {
        let surveyed = survey(&mut self.asker(vhost), vhost.cell, Survey::Queue { name: name.into() }).await?;
        surveyed.queues.into_iter().next().ok_or_else(Refusal::missing)
    }

    async fn check_there(&self, vhost: &Vhost, name: &str) -> Result<(), Refusal> {
        match self.stream(vhost, name) {
            Some(_) => Ok(()),
            None => self.surveyed_queue(vhost, name).await.map(drop),
        }
    }

    pub async fn queues(&self, vhosts: Vec<Vhost>) -> Result<Vec<Value>, Refusal> {
        let mut rows = Vec::new();
        for vhost in vhosts {
            rows.extend(self.surveyed_queues(&vhost).await?.iter().map(|figures| self.queue_row(&vhost, figures)));
            rows.extend(self.stream_rows(&vhost, &self.streams(&vhost)).await?);
        }
        Ok(rows)
    }

    pub async fn queue(&self, vhost: &Vhost, name: &str) -> Answer {
        let figures = match (self.surveyed_queue(vhost, name).await, self.stream(vhost, name)) {
            (Err(_), Some(stream)) => {
                let row = self.stream_rows(vhost, &[stream]).await?.pop();
                return self.one(row.ok_or_else(Refusal::missing)?);
            }
            (figures, _) => figures?,
        };
        let looks = self.looks().await;
        let mut row = self.queue_row(vhost, &figures);
        let consumers = figures.consumers.iter().map(|consumer| self.consumer_row(&looks, vhost, name, consumer));
        row["consumer_details"] = consumers.collect();
        if let Life::Holder(holder) = figures.queue.settings.life {
            row["owner_pid_details"] = looks.get(&holder).map_or(Value::Null, end_of);
        }
        self.one(row)
    }

    fn queue_row(&self, vhost: &Vhost, figures: &QueueFigures) -> Value {
        let QueueFigures { queue, depth, consumer_count, unused_ms, flow, .. } = figures;
        let settings = &queue.settings;
        let (queue_type, arguments) = head_amqp::queue_arguments(settings);
        let mut row = object!({
            "name": &*queue.name,
            "vhost": &*vhost.name,
            "type": queue_type,
            "durable": settings.life == Life::Durable,
            "auto_delete": settings.auto_delete,
            "exclusive": matches!(settings.life, Life::Holder(_)),
            "arguments": tables::to_json(&arguments),
            "node": self.node_name(),
            "state": "running",
            "policy": null,
            "operator_policy": null,
            "effective_policy_definition": {},
            "consumers": consumer_count,
            "messages": depth.ready + depth.leased + depth.held,
            "messages_ready": depth.ready,
            "messages_unacknowledged": depth.leased + depth.held,
            "message_bytes": depth.bytes,
            "message_bytes_ready": depth.ready_bytes,
            "message_bytes_unacknowledged": depth.bytes.saturating_sub(depth.ready_bytes),
        });
        self.tell_policies(vhost, &mut row, |policies| head_amqp::policies_of_queue(policies, queue));
        if *consumer_count == 0 {
            let since_ms = self.node.clock.now().wall_ms.saturating_sub(*unused_ms);
            row["idle_since"] = crate::text::moment::write_rfc3339(since_ms as i64).into();
        }
        if *flow != Flow::default() {
            row["message_stats"] = self.stats(queue.id, *flow);
        }
        row
    }

    /// Counts, and how fast each grows.
    fn stats(&self, queue: PartitionId, flow: Flow) -> Value {
        let rates = self.pages.rates.look(queue, flow, Instant::now());
        stats(flow, rates)
    }

    pub async fn declare_queue(&self, vhost: &Vhost, name: &str, body: &Map<String, Value>) -> Answer {
        let is = |field: &str| body.get(field).and_then(Value::as_bool);
        let made = self.check_there(vhost, name).await.is_err();
        let declare = QueueDeclare {
            queue: name.into(),
            // As RabbitMQ's API has it, where nothing is said.
            durable: is("durable").unwrap_or(true),
            auto_delete: is("auto_delete").unwrap_or(false),
            arguments: arguments(body)?,
            ..QueueDeclare::default()
        };
        self.errand(vhost).await?.ask(declare).await?;
        Ok(put(made))
    }

    pub async fn delete_queue(&self, vhost: &Vhost, name: &str) -> Answer {
        // A client is told that one which is not there is gone; a page is not.
        self.check_there(vhost, name).await?;
        let has = |option: &str| self.query.split('&').any(|pair| pair == format!("{option}=true"));
        let delete =
            QueueDelete { queue: name.into(), if_unused: has("if-unused"), if_empty: has("if-empty"), nowait: false };
        self.errand(vhost).await?.ask(delete).await?;
        Ok(gone())
    }

    pub async fn purge(&self, vhost: &Vhost, name: &str) -> Answer {
        self.errand(vhost).await?.ask(QueuePurge { queue: name.into(), nowait: false }).await?;
        Ok(gone())
    }
}

/// The `arguments` of a body, `{}` if there are none.
///
/// # Errors
/// They are no object.
pub fn arguments(body: &Map<String, Value>) -> Result<Table, Refusal> {
    match body.get("arguments") {
        None | Some(Value::Null) => Ok(Table::EMPTY),
        Some(Value::Object(fields)) => Ok(tables::from_json(fields)),
        // Some tools send an empty list for an empty table.
        Some(Value::Array(values)) if values.is_empty() => Ok(Table::EMPTY),
        Some(_) => Err(Refusal::wrong("arguments is not an object")),
    }
}

/// Counts with their rates, as `message_stats` tells them.
pub fn stats(flow: Flow, rates: [f64; Flow::COUNTS]) -> Value {
    let mut stats = Map::new();
    let mut put = |name: &str, count: u64, rate: f64| {
        stats.insert(name.to_owned(), count.into());
        stats.insert(format!("{name}_details"), object!({ "rate": rate }));
    };
    let (mut gone, mut gone_rate) = (0, 0.0);
    for ((name, count), rate) in COUNTS.into_iter().zip(flow.counts()).zip(rates) {
        put(name, count, rate);
        if name.starts_with("deliver") || name.starts_with("get") {
            (gone, gone_rate) = (gone + count, gone_rate + rate);
        }
    }
    put("deliver_get", gone, gone_rate);
    stats.into()
}
