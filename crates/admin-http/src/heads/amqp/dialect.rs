// SPDX-License-Identifier: Apache-2.0
//! The dialect of queues, exchanges, bindings, messages and policies, served by the AMQP head.
//!
//! Owns: the translation between administration's shapes and AMQP's methods, tables and properties.
//! Must not know: rights, paging, the meaning of an argument.

use bytes::Bytes;
use contract::arguments::{OwnArguments, QueueArguments};
use head_amqp::admin::{Message, Operator};
use head_amqp::errors::Refusal;
use head_amqp::session::Content;
use head_amqp::wire::frame::properties_bytes;
use head_amqp::wire::methods::{
    ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, QueueBind, QueueDeclare, QueueDelete, QueuePurge,
    QueueUnbind,
};
use head_amqp::wire::{Method, Properties, ShortString, Table};
use head_amqp::{Applied, Policies, json, stored_policies};
use kernel::Command;
use kernel::api::command::TopicSettings;
use kernel::api::query::BindingStats;
use kernel::api::queue::{BindTo, Delivery, Exchange, ExchangeSettings, Queue, QueueSettings, Route};
use kernel::catalog::Topic;
use ops::admin::dialect::{
    Declaration, Envelope, QueueChange, QueueDialect, RETENTION_ARGUMENT, SQS_PREFIX, SQS_TIMES,
};
use ops::admin::host::Pending;
use ops::admin::policies::{AppliedPolicies, Policy, PolicyKind};
use ops::admin::{AdminError, ErrorKind, Fields, Result, Scope};
use secrets::random;
use serde_json::Value;
use std::sync::Arc;

pub struct AmqpDialect {
    pub policies: Arc<Policies>,
}

impl QueueDialect for AmqpDialect {
    fn default_exchange_alias(&self) -> &'static str {
        contract::users::DEFAULT_EXCHANGE
    }

    fn built_in_exchanges(&self) -> Vec<Command> {
        head_amqp::admin::built_in_exchanges(&self.policies, random::seed())
    }

    fn apply<'a>(&'a self, scope: &'a Scope, change: QueueChange<'a>) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            let mut operator = Operator::new(&scope.ctx, &scope.name, &self.policies, random::seed());
            let mut next = operator.start(method(change)?);
            while let Some(command) = next.map_err(refused)? {
                let reply = scope.ask(command).await?;
                next = operator.handle_reply(&scope.catalog(), reply);
            }
            Ok(())
        })
    }

    fn with_sqs_attributes(&self, scope: &Scope, queue: &Queue, arguments: &Fields) -> Option<QueueSettings> {
        let store = head_amqp::GuestArguments::default();
        let current = store.read(SQS_PREFIX, &queue.settings);
        let text =
            |(name, value): (&String, &Value)| Some((name.strip_prefix(SQS_PREFIX)?.into(), value.as_str()?.into()));
        let retention_ms = arguments.get(RETENTION_ARGUMENT).and_then(Value::as_u64);
        let mut wanted = OwnArguments { retention_ms, texts: arguments.iter().filter_map(text).collect() };
        if wanted != OwnArguments::default() {
            let now_s = (scope.host.now().wall_ms / 1_000).to_string();
            for name in SQS_TIMES.map(|name| &name[SQS_PREFIX.len()..]) {
                wanted.texts.insert(name.to_owned(), current.texts.get(name).unwrap_or(&now_s).clone());
            }
        }
        if wanted == current {
            return None;
        }
        store.write(SQS_PREFIX, (&scope.namespace, &queue.name), Some(&queue.settings), &wanted)
    }

    fn describe_queue(&self, queue: &Queue) -> Declaration {
        let (type_name, arguments) = head_amqp::queue_arguments(&queue.settings);
        declaration(type_name, &arguments, head_amqp::policies_of_queue(&self.policies, queue))
    }

    fn describe_stream(&self, stream: &Topic) -> Declaration {
        let arguments = head_amqp::stream_arguments(&stream.settings).unwrap_or_default();
        declaration("stream", &arguments, head_amqp::policies_of_stream(&self.policies, &stream.name))
    }

    fn describe_exchange(&self, exchange: &Exchange) -> Declaration {
        let (type_name, arguments) = head_amqp::exchange_arguments(&exchange.settings);
        declaration(&type_name.to_string(), &arguments, self.policies.of_exchange(exchange.name.as_bytes()))
    }

    fn encode_arguments(&self, arguments: &Fields) -> Result<Bytes> {
        table(Some(arguments)).map(Table::into_bytes)
    }

    fn decode_arguments(&self, stored: &Bytes) -> Fields {
        json::typed_fields(&Table::new(stored.clone()).unwrap_or_default())
    }

    fn encode_message(&self, scope: &Scope, envelope: Envelope) -> Result<Route> {
        let properties = properties_bytes(&read_properties(&envelope.properties)?);
        let content = Content { properties: within_a_frame(properties)?, body: envelope.body };
        let message = Message { exchange: short(&envelope.exchange)?, routing_key: short(&envelope.key)?, content };
        head_amqp::admin::encode_message(scope.host.now(), scope.catalog().format(), &scope.ctx, message)
            .map_err(refused)
    }

    fn decode_message(&self, delivery: &Delivery) -> Option<Envelope> {
        let Message { exchange, routing_key, content } = head_amqp::admin::decode_message(delivery)?;
        let properties = write_properties(&Properties::new(content.properties).ok()?);
        Some(Envelope { exchange: exchange.to_string(), key: routing_key.to_string(), properties, body: content.body })
    }

    fn policy_key(&self, kind: PolicyKind, name: &str) -> String {
        stored_policies::setting(stored_kind(kind), name)
    }

    fn encode_policy(&self, policy: &Policy) -> Result<String> {
        let stored = Fields::from_iter([
            ("pattern".to_owned(), policy.pattern.clone().into()),
            ("apply-to".to_owned(), policy.apply_to.clone().into()),
            ("priority".to_owned(), policy.priority.into()),
            ("definition".to_owned(), policy.definition.clone().into()),
        ]);
        stored_policies::read(stored_kind(policy.kind), &policy.name, &stored).map_err(AdminError::invalid)?;
        Ok(Value::Object(stored).to_string())
    }

    fn stored_policies(&self, scope: &Scope, kind: PolicyKind) -> Vec<Policy> {
        let policies = stored_policies::kept(&scope.namespace, stored_kind(kind)).map(|(name, stored)| {
            let stored = Value::Object(stored);
            Policy {
                namespace: scope.name.to_string(),
                name: name.to_owned(),
                kind,
                pattern: stored["pattern"].as_str().unwrap_or_default().to_owned(),
                apply_to: stored["apply-to"].as_str().unwrap_or_default().to_owned(),
                priority: stored["priority"].as_i64().unwrap_or_default(),
                definition: stored["definition"].as_object().cloned().unwrap_or_default(),
            }
        });
        policies.collect()
    }

    fn renewed_queue(&self, queue: &Queue) -> Option<QueueSettings> {
        self.policies.renewed_queue(&queue.name, &queue.settings)
    }

    fn renewed_stream(&self, stream: &Topic) -> Option<TopicSettings> {
        self.policies.renewed_stream(&stream.name, &stream.settings)
    }

    fn renewed_exchange(&self, exchange: &Exchange) -> Option<ExchangeSettings> {
        self.policies.renewed_exchange(&exchange.name, &exchange.settings)
    }
}

fn stored_kind(kind: PolicyKind) -> &'static str {
    let [regular, operator] = stored_policies::KINDS;
    match kind {
        PolicyKind::Regular => regular,
        PolicyKind::Operator => operator,
    }
}

fn method(change: QueueChange<'_>) -> Result<Method> {
    Ok(match change {
        // AMQP would invent a name, and the operator would never learn that name.
        QueueChange::DeclareQueue { name: "", .. } => return Err(AdminError::invalid("a queue needs a name")),
        QueueChange::DeclareQueue { name, queue } => Method::from(QueueDeclare {
            queue: short(name)?,
            durable: queue.durable.unwrap_or(true),
            auto_delete: queue.auto_delete.unwrap_or(false),
            arguments: table(queue.arguments.as_ref())?,
            ..QueueDeclare::default()
        }),
        QueueChange::DeleteQueue { name, if_unused, if_empty } => {
            QueueDelete { queue: short(name)?, if_unused, if_empty, nowait: false }.into()
        }
        QueueChange::PurgeQueue { name } => QueuePurge { queue: short(name)?, nowait: false }.into(),
        QueueChange::DeclareExchange { name, exchange } => Method::from(ExchangeDeclare {
            exchange: short(name)?,
            kind: short(&exchange.r#type)?,
            durable: exchange.durable.unwrap_or(true),
            auto_delete: exchange.auto_delete.unwrap_or(false),
            internal: exchange.internal.unwrap_or(false),
            arguments: table(exchange.arguments.as_ref())?,
            ..ExchangeDeclare::default()
        }),
        QueueChange::DeleteExchange { name, if_unused } => {
            ExchangeDelete { exchange: short(name)?, if_unused, nowait: false }.into()
        }
        QueueChange::Bind(binding) => binding_method(binding, true)?,
        QueueChange::Unbind(binding) => binding_method(binding, false)?,
    })
}

fn binding_method(binding: &BindingStats, is_bind: bool) -> Result<Method> {
    let (BindTo::Queue(name) | BindTo::Topic(name)) = &binding.destination;
    let source = short(&*binding.source)?;
    let destination = short(&**name)?;
    let routing_key = short(&binding.key)?;
    let arguments = checked_table(binding.arguments.clone())?;
    let nowait = false;
    Ok(match (&binding.destination, is_bind) {
        (BindTo::Queue(_), true) => {
            QueueBind { queue: destination, exchange: source, routing_key, nowait, arguments }.into()
        }
        (BindTo::Queue(_), false) => {
            QueueUnbind { queue: destination, exchange: source, routing_key, arguments }.into()
        }
        (BindTo::Topic(_), true) => ExchangeBind { destination, source, routing_key, nowait, arguments }.into(),
        (BindTo::Topic(_), false) => ExchangeUnbind { destination, source, routing_key, nowait, arguments }.into(),
    })
}

/// Keeps the text that an AMQP client would get, because RabbitMQ's tools match on that text.
fn refused(refusal: Refusal) -> AdminError {
    let text = refusal.reply_text().to_string();
    match (refusal.code().number(), &refusal) {
        (403, _) => AdminError::forbidden(text),
        (404, _) => AdminError::new(ErrorKind::NotFound, text),
        (541, _) | (_, Refusal::Busy | Refusal::StorageFull) => AdminError::unavailable(text),
        (
            code,
            Refusal::Inequivalent { .. }
            | Refusal::InUse { .. }
            | Refusal::NotEmpty { .. }
            | Refusal::Locked { .. }
            | Refusal::Leased { .. },
        ) => AdminError::conflict(format!("{code} {text}")),
        (code, _) => AdminError::invalid(format!("{code} {text}")),
    }
}

fn short(text: impl AsRef<[u8]>) -> Result<ShortString> {
    let text = ShortString::new(Bytes::copy_from_slice(text.as_ref()));
    text.ok_or_else(|| AdminError::invalid("a name, a key or a property has at most 255 bytes"))
}

/// AMQP cannot split arguments or properties across frames, so no client could receive a larger value.
fn within_a_frame(encoded: Bytes) -> Result<Bytes> {
    const CONTENT_HEADER_BYTES: usize = 20;
    let bytes_max = head_amqp::Settings::default().frame_max as usize - CONTENT_HEADER_BYTES;
    match encoded.len() <= bytes_max {
        true => Ok(encoded),
        false => Err(AdminError::invalid(format!("arguments and properties have at most {bytes_max} bytes"))),
    }
}

fn table(fields: Option<&Fields>) -> Result<Table> {
    checked_table(fields.map(json::from_json).unwrap_or_default().into_bytes())
}

/// Applies the limits of size and depth that a client's table meets on the wire.
fn checked_table(encoded: Bytes) -> Result<Table> {
    Table::new(within_a_frame(encoded)?).map_err(|cause| AdminError::invalid(format!("invalid arguments: {cause:?}")))
}

fn declaration(type_name: &str, arguments: &Table, applied: Applied<'_>) -> Declaration {
    let [regular, operator] = [applied.policy, applied.operators].map(|policy| Some(policy?.name.to_string()));
    let policies = AppliedPolicies { regular, operator, definition: json::typed_fields(&applied.definition()) };
    Declaration { type_name: type_name.to_owned(), arguments: json::typed_fields(arguments), policies }
}

/// Reads properties under the specification's names. Tools send numbers with and without quotes.
fn read_properties(fields: &Fields) -> Result<Properties> {
    let text = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => short(text).map(Some),
        Some(Value::Number(number)) => short(number.to_string()).map(Some),
        Some(_) => Err(AdminError::invalid(format!("{name} is not a string"))),
    };
    let number = |name: &str| {
        let given = fields.get(name).filter(|value| !value.is_null() && *value != "");
        let read = given.map(|value| value.as_u64().or_else(|| value.as_str()?.parse().ok()));
        read.map(|read| read.ok_or_else(|| AdminError::invalid(format!("{name} is not a whole number")))).transpose()
    };
    let byte = |name: &str| {
        number(name)?.map(u8::try_from).transpose().map_err(|_| AdminError::invalid(format!("{name} is too large")))
    };
    Ok(Properties {
        content_type: text("content_type")?,
        content_encoding: text("content_encoding")?,
        headers: fields.get("headers").and_then(Value::as_object).map(json::from_json),
        delivery_mode: byte("delivery_mode")?,
        priority: byte("priority")?,
        correlation_id: text("correlation_id")?,
        reply_to: text("reply_to")?,
        expiration: text("expiration")?,
        message_id: text("message_id")?,
        timestamp: number("timestamp")?,
        kind: text("type")?,
        user_id: text("user_id")?,
        app_id: text("app_id")?,
        cluster_id: text("cluster_id")?,
    })
}

pub(super) fn write_properties(properties: &Properties) -> Fields {
    let text = |value: &Option<ShortString>| value.as_ref().map(|value| Value::from(json::text(value.as_bytes())));
    let fields = [
        ("content_type", text(&properties.content_type)),
        ("content_encoding", text(&properties.content_encoding)),
        ("headers", properties.headers.as_ref().map(json::to_json)),
        ("delivery_mode", properties.delivery_mode.map(Value::from)),
        ("priority", properties.priority.map(Value::from)),
        ("correlation_id", text(&properties.correlation_id)),
        ("reply_to", text(&properties.reply_to)),
        ("expiration", text(&properties.expiration)),
        ("message_id", text(&properties.message_id)),
        ("timestamp", properties.timestamp.map(Value::from)),
        ("type", text(&properties.kind)),
        ("user_id", text(&properties.user_id)),
        ("app_id", text(&properties.app_id)),
        ("cluster_id", text(&properties.cluster_id)),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn properties_go_through_json_by_their_names() {
        let written =
            json!({ "type": "t", "headers": { "a": 1 }, "delivery_mode": 2, "timestamp": 5, "expiration": "100" });
        let read = read_properties(written.as_object().unwrap()).unwrap();
        assert_eq!(Value::Object(write_properties(&read)), written);
        for wrong in [json!({ "type": {} }), json!({ "priority": 256 }), json!({ "app_id": "a".repeat(256) })] {
            assert!(read_properties(wrong.as_object().unwrap()).is_err(), "{wrong}");
        }
    }
}
