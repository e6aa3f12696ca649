// SPDX-License-Identifier: Apache-2.0
//! Exchanges and bindings, as the kernel's surveys tell them; changed as by a client.
//!
//! The exchange without a name is in every list, and so is its binding to each queue, as clients think of it.
//! A binding's own name is its key, and where it has arguments a hash of them behind it: `~` stands for no key.

use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, gone, json, put, queues, survey, tables};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use head_amqp::wire::Table;
use head_amqp::wire::methods::{ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, QueueBind, QueueUnbind};
use kernel::queue::{BindTo, Life, RoutedTopic};
use kernel::survey::{BindingFigures, Survey, Surveyed};
use model::base64;
use serde_json::{Map, Value, json as object};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// Exchange, `q` or `e`, queue or exchange.
type Ends<'a> = (&'a str, &'a str, &'a str);

impl Asked<'_> {
    async fn survey_routes(&self, vhost: &Vhost, asked: Survey) -> Result<Surveyed, Refusal> {
        survey(&mut self.asker(vhost), vhost.cell, asked).await
    }

    /// All exchanges of a vhost that have a name, by it.
    pub async fn surveyed_exchanges(&self, vhost: &Vhost) -> Result<Vec<Arc<RoutedTopic>>, Refusal> {
        let mut found: Vec<Arc<RoutedTopic>> = Vec::new();
        loop {
            let behind = found.last().map(|exchange| exchange.name.clone());
            let piece = self.survey_routes(vhost, Survey::Topics { behind }).await?.topics;
            if piece.is_empty() {
                return Ok(found);
            }
            found.extend(piece);
        }
    }

    pub async fn exchanges(&self, vhosts: Vec<Vhost>) -> Result<Vec<Value>, Refusal> {
        let mut rows = Vec::new();
        for vhost in vhosts {
            rows.push(nameless(&vhost));
            rows.extend(
                self.surveyed_exchanges(&vhost).await?.iter().map(|exchange| self.exchange_row(&vhost, exchange)),
            );
        }
        Ok(rows)
    }

    async fn named_exchange(&self, vhost: &Vhost, name: &str) -> Result<Arc<RoutedTopic>, Refusal> {
        let surveyed = self.survey_routes(vhost, Survey::Topic { name: name.into() }).await?;
        surveyed.topics.into_iter().next().ok_or_else(Refusal::missing)
    }

    pub async fn exchange(&self, vhost: &Vhost, name: &str) -> Answer {
        if name == "amq.default" {
            return Ok(json(&nameless(vhost)));
        }
        let exchange = self.named_exchange(vhost, name).await?;
        Ok(json(&self.exchange_row(vhost, &exchange)))
    }

    fn exchange_row(&self, vhost: &Vhost, exchange: &RoutedTopic) -> Value {
        let mut row = row(vhost, exchange);
        row["policy"] = self.policy_of_exchange(vhost, &exchange.name);
        row
    }

    pub async fn declare_exchange(&self, vhost: &Vhost, name: &str, body: &Map<String, Value>) -> Answer {
        let is = |field: &str| body.get(field).and_then(Value::as_bool);
        let kind = body.get("type").and_then(Value::as_str).ok_or_else(|| Refusal::wrong("no type is given"))?;
        let made = self.named_exchange(vhost, name).await.is_err();
        let declare = ExchangeDeclare {
            exchange: name.into(),
            kind: kind.into(),
            durable: is("durable").unwrap_or(true),
            auto_delete: is("auto_delete").unwrap_or(false),
            internal: is("internal").unwrap_or(false),
            arguments: queues::arguments(body)?,
            ..ExchangeDeclare::default()
        };
        self.errand(vhost).await?.ask(declare).await?;
        Ok(put(made))
    }

    pub async fn delete_exchange(&self, vhost: &Vhost, name: &str) -> Answer {
        self.named_exchange(vhost, name).await?;
        let if_unused = self.query.split('&').any(|pair| pair == "if-unused=true");
        self.errand(vhost).await?.ask(ExchangeDelete { exchange: name.into(), if_unused, nowait: false }).await?;
        Ok(gone())
    }

    // Bindings.

    /// All from an exchange.
    pub async fn bindings_from(&self, vhost: &Vhost, source: &Arc<str>) -> Result<Vec<BindingFigures>, Refusal> {
        let mut found = Vec::new();
        let mut behind = None;
        loop {
            let survey = Survey::Bindings { topic: source.clone(), behind };
            let Surveyed { bindings, bindings_behind, .. } = self.survey_routes(vhost, survey).await?;
            found.extend(bindings);
            behind = bindings_behind;
            if behind.is_none() {
                return Ok(found);
            }
        }
    }

    async fn bindings_to(&self, vhost: &Vhost, destination: BindTo) -> Result<Vec<BindingFigures>, Refusal> {
        Ok(self.survey_routes(vhost, Survey::BindingsTo { destination }).await?.bindings)
    }

    pub async fn bindings(&self, vhosts: Vec<Vhost>) -> Result<Vec<Value>, Refusal> {
        let mut rows = Vec::new();
        for vhost in vhosts {
            rows.extend(self.surveyed_queues(&vhost).await?.iter().map(|queue| by_name(&vhost, &queue.queue.name)));
            for exchange in self.surveyed_exchanges(&vhost).await? {
                let bindings = self.bindings_from(&vhost, &exchange.name).await?;
                rows.extend(bindings.iter().map(|binding| binding_row(&vhost, binding)));
            }
        }
        Ok(rows)
    }

    pub async fn bindings_to_queue(&self, vhost: &Vhost, queue: &str) -> Answer {
        let bindings = self.bindings_to(vhost, BindTo::Queue(queue.into())).await?;
        let rows = bindings.iter().map(|binding| binding_row(vhost, binding));
        self.list(std::iter::once(by_name(vhost, queue)).chain(rows).collect())
    }

    pub async fn bindings_at(&self, vhost: &Vhost, exchange: &str, end: &str) -> Answer {
        let bindings = match end {
            "source" if matches!(exchange, "" | "amq.default") => {
                let queues = self.surveyed_queues(vhost).await?;
                return self.list(queues.iter().map(|queue| by_name(vhost, &queue.queue.name)).collect());
            }
            "source" => self.bindings_from(vhost, &exchange.into()).await?,
            _ => self.bindings_to(vhost, BindTo::Topic(exchange.into())).await?,
        };
        self.list(bindings.iter().map(|binding| binding_row(vhost, binding)).collect())
    }

    async fn between(
        &self,
        vhost: &Vhost,
        (source, to, destination): Ends<'_>,
    ) -> Result<Vec<BindingFigures>, Refusal> {
        let bindings = self.bindings_to(vhost, destination_of(to, destination)).await?;
        Ok(bindings.into_iter().filter(|binding| *binding.source == *source).collect())
    }

    pub async fn bindings_between(&self, vhost: &Vhost, ends: Ends<'_>) -> Answer {
        let (source, to, destination) = ends;
        if matches!(source, "" | "amq.default") && to == "q" {
            return self.list(vec![by_name(vhost, destination)]);
        }
        let bindings = self.between(vhost, ends).await?;
        self.list(bindings.iter().map(|binding| binding_row(vhost, binding)).collect())
    }

    async fn find_binding(&self, vhost: &Vhost, ends: Ends<'_>, key: &str) -> Result<BindingFigures, Refusal> {
        let bindings = self.between(vhost, ends).await?;
        bindings.into_iter().find(|binding| properties_key(binding) == key).ok_or_else(Refusal::missing)
    }

    pub async fn binding(&self, vhost: &Vhost, ends: Ends<'_>, key: &str) -> Answer {
        Ok(json(&binding_row(vhost, &self.find_binding(vhost, ends, key).await?)))
    }

    pub async fn bind(&self, vhost: &Vhost, ends: Ends<'_>, body: &Map<String, Value>) -> Answer {
        let (source, to, destination) = ends;
        let routing_key = body.get("routing_key").and_then(Value::as_str).unwrap_or_default();
        let arguments = queues::arguments(body)?;
        let mut errand = self.errand(vhost).await?;
        if to == "q" {
            let bind = QueueBind {
                queue: destination.into(),
                exchange: source.into(),
                routing_key: routing_key.into(),
                nowait: false,
                arguments: arguments.clone(),
            };
            errand.ask(bind).await?;
        } else {
            let bind = ExchangeBind {
                destination: destination.into(),
                source: source.into(),
                routing_key: routing_key.into(),
                nowait: false,
                arguments: arguments.clone(),
            };
            errand.ask(bind).await?;
        }
        let place = format!("{destination}/{}", key_of(routing_key.as_bytes(), &arguments));
        Ok((StatusCode::CREATED, [(header::LOCATION, place.replace(|letter: char| !letter.is_ascii_graphic(), "_"))])
            .into_response())
    }

    pub async fn unbind(&self, vhost: &Vhost, ends: Ends<'_>, key: &str) -> Answer {
        let (source, to, destination) = ends;
        let BindingFigures { key, arguments, .. } = self.find_binding(vhost, ends, key).await?;
        let routing_key = head_amqp::wire::ShortString::new(key.to_vec().into()).unwrap_or_default();
        let arguments = Table::new(arguments).unwrap_or_default();
        let mut errand = self.errand(vhost).await?;
        if to == "q" {
            errand
                .ask(QueueUnbind { queue: destination.into(), exchange: source.into(), routing_key, arguments })
                .await?;
        } else {
            let (destination, source) = (destination.into(), source.into());
            errand.ask(ExchangeUnbind { destination, source, routing_key, nowait: false, arguments }).await?;
        }
        Ok(gone())
    }
}

fn destination_of(to: &str, name: &str) -> BindTo {
    if to == "q" { BindTo::Queue(name.into()) } else { BindTo::Topic(name.into()) }
}

fn nameless(vhost: &Vhost) -> Value {
    object!({
        "name": "", "vhost": &*vhost.name, "type": "direct", "durable": true, "auto_delete": false, "internal": false,
        "arguments": {}, "policy": null, "user_who_performed_action": "rmq-internal",
    })
}

/// An exchange, as lists and definitions have it.
pub fn row(vhost: &Vhost, exchange: &RoutedTopic) -> Value {
    let settings = &exchange.settings;
    let (kind, arguments) = head_amqp::exchange_arguments(settings);
    object!({
        "name": &*exchange.name,
        "vhost": &*vhost.name,
        "type": kind.to_string(),
        "durable": settings.life == Life::Durable,
        "auto_delete": settings.auto_delete,
        "internal": settings.internal,
        "arguments": tables::to_json(&arguments),
        "policy": null,
    })
}

/// The binding that each queue has by its name.
fn by_name(vhost: &Vhost, queue: &str) -> Value {
    object!({
        "source": "", "vhost": &*vhost.name, "destination": queue, "destination_type": "queue", "routing_key": queue,
        "arguments": {}, "properties_key": queue,
    })
}

/// A binding, as lists and definitions have it.
pub fn binding_row(vhost: &Vhost, binding: &BindingFigures) -> Value {
    let (destination, destination_type) = match &binding.destination {
        BindTo::Queue(name) => (name, "queue"),
        BindTo::Topic(name) => (name, "exchange"),
    };
    object!({
        "source": &*binding.source,
        "vhost": &*vhost.name,
        "destination": &**destination,
        "destination_type": destination_type,
        "routing_key": tables::text(&binding.key),
        "arguments": tables::to_json(&Table::new(binding.arguments.clone()).unwrap_or_default()),
        "properties_key": properties_key(binding),
    })
}

fn properties_key(binding: &BindingFigures) -> String {
    key_of(&binding.key, &Table::new(binding.arguments.clone()).unwrap_or_default())
}

fn key_of(key: &[u8], arguments: &Table) -> String {
    let key = if key.is_empty() { "~".to_owned() } else { tables::text(key) };
    if arguments.is_empty() {
        return key;
    }
    let hash = Sha256::digest(arguments.as_bytes());
    format!("{key}~{}", base64::write_id(&hash[..16]))
}
