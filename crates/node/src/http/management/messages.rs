// SPDX-License-Identifier: Apache-2.0
//! Single messages: published to an exchange, taken from a queue, as JSON has them.

use super::errand::{Errand, Said};
use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, json, tables};
use bytes::Bytes;
use head_amqp::wire::frame::properties_bytes;
use head_amqp::wire::methods::{BasicGet, BasicNack, BasicPublish, ConfirmSelect, QueueDeclare};
use head_amqp::wire::{Method, Properties, ShortString};
use model::base64;
use serde_json::{Map, Value, json as object};

/// Messages taken by one request.
const TAKEN_MAX: u64 = 10_000;

impl Asked<'_> {
    pub async fn publish(&self, vhost: &Vhost, exchange: &str) -> Answer {
        let text = |name: &str| self.body.get(name).and_then(Value::as_str);
        let payload = text("payload").ok_or_else(|| Refusal::wrong("no payload is given"))?;
        let body = match text("payload_encoding") {
            Some("base64") => base64::read(payload).ok_or_else(|| Refusal::wrong("payload is not base64"))?,
            Some("string") | None => payload.as_bytes().to_vec(),
            Some(other) => return Err(Refusal::wrong(format!("unsupported encoding {other}"))),
        };
        let properties = match self.body.get("properties") {
            Some(Value::Object(fields)) => from_json(fields)?,
            _ => Properties::default(),
        };
        // A name that JSON cannot write for the exchange without one.
        let exchange = if exchange == "amq.default" { "" } else { exchange };
        let routing_key = text("routing_key").unwrap_or_default().into();
        let publish = BasicPublish { exchange: exchange.into(), routing_key, mandatory: true, immediate: false };
        let mut errand = self.errand(vhost).await?;
        errand.ask(ConfirmSelect::default()).await?;
        errand.send(publish, properties_bytes(&properties), &body);
        Ok(json(&object!({ "routed": is_routed(&mut errand).await? })))
    }

    pub async fn get(&self, vhost: &Vhost, queue: &str) -> Answer {
        let text = |name: &str| self.body.get(name).and_then(Value::as_str);
        let count = self.body.get("count").and_then(number).ok_or_else(|| Refusal::wrong("no count is given"))?;
        let (no_ack, requeue) = match text("ackmode") {
            Some("ack_requeue_true" | "reject_requeue_true") => (false, true),
            Some("ack_requeue_false") => (true, false),
            Some("reject_requeue_false") => (false, false),
            _ => {
                return Err(Refusal::wrong(
                    "ackmode is ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false",
                ));
            }
        };
        let is_plain = match text("encoding") {
            Some("auto") | None => true,
            Some("base64") => false,
            Some(other) => return Err(Refusal::wrong(format!("unsupported encoding {other}"))),
        };
        let bytes_max = self.body.get("truncate").and_then(number).map_or(usize::MAX, |max| max as usize);
        let mut errand = self.errand(vhost).await?;
        let mut rows: Vec<Value> = Vec::new();
        let mut last_tag = 0;
        for _ in 0..count.min(TAKEN_MAX) {
            let Method::BasicGetOk(got) = errand.ask(BasicGet { queue: queue.into(), no_ack }).await? else { break };
            let Said::Content(header, body) = errand.hear().await? else { break };
            last_tag = got.delivery_tag;
            let (payload, encoding) = match std::str::from_utf8(&body) {
                Ok(text) if is_plain => (text.chars().take(bytes_max).collect(), "string"),
                _ => (base64::write(&body[..body.len().min(bytes_max)]), "base64"),
            };
            rows.push(object!({
                "payload_bytes": body.len(),
                "redelivered": got.redelivered,
                "exchange": got.exchange.to_string(),
                "routing_key": got.routing_key.to_string(),
                "message_count": got.message_count,
                "properties": to_json(&Properties::new(header.properties).unwrap_or_default()),
                "payload": payload,
                "payload_encoding": encoding,
            }));
        }
        if !no_ack && last_tag > 0 {
            errand.say(BasicNack { delivery_tag: last_tag, multiple: true, requeue });
            errand.finish().await?;
        }
        Ok(json(&rows))
    }

    /// Sends a message through a queue of its own.
    pub async fn test_aliveness(&self, vhost: &Vhost) -> Answer {
        let queue: ShortString = "aliveness-test".into();
        let mut errand = self.errand(vhost).await?;
        errand.ask(QueueDeclare { queue: queue.clone(), ..QueueDeclare::default() }).await?;
        errand.ask(ConfirmSelect::default()).await?;
        let publish = BasicPublish { routing_key: queue.clone(), mandatory: true, ..BasicPublish::default() };
        errand.send(publish, properties_bytes(&Properties::default()), b"test_message");
        let is_alive = is_routed(&mut errand).await?
            && matches!(errand.ask(BasicGet { queue, no_ack: true }).await?, Method::BasicGetOk(_));
        match is_alive {
            true => Ok(json(&object!({ "status": "ok" }))),
            false => Err(Refusal::failed("a message did not come through")),
        }
    }
}

/// A number, also one in quotes: tools send both.
fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Whether the one message that was sent has come to a queue.
async fn is_routed(errand: &mut Errand) -> Result<bool, Refusal> {
    let mut routed = true;
    loop {
        match errand.hear().await? {
            Said::Method(Method::BasicReturn(_)) => routed = false,
            Said::Method(Method::BasicAck(_)) => return Ok(routed),
            Said::Method(Method::BasicNack(_)) => return Ok(false),
            Said::Method(_) | Said::Content(..) => {}
        }
    }
}

/// Reads properties by the names of the specification.
fn from_json(fields: &Map<String, Value>) -> Result<Properties, Refusal> {
    let text = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => ShortString::new(Bytes::copy_from_slice(text.as_bytes()))
            .map(Some)
            .ok_or_else(|| Refusal::wrong(format!("{name} is too long"))),
        Some(Value::Number(number)) => Ok(Some(number.to_string().as_str().into())),
        Some(_) => Err(Refusal::wrong(format!("{name} is not a text"))),
    };
    let count = |name: &str| fields.get(name).and_then(number);
    let byte = |name: &str| match count(name).map(u8::try_from) {
        None => Ok(None),
        Some(Ok(byte)) => Ok(Some(byte)),
        Some(Err(_)) => Err(Refusal::wrong(format!("{name} is too large"))),
    };
    let headers = fields.get("headers").and_then(Value::as_object);
    Ok(Properties {
        content_type: text("content_type")?,
        content_encoding: text("content_encoding")?,
        headers: headers.map(tables::from_json),
        delivery_mode: byte("delivery_mode")?,
        priority: byte("priority")?,
        correlation_id: text("correlation_id")?,
        reply_to: text("reply_to")?,
        expiration: text("expiration")?,
        message_id: text("message_id")?,
        timestamp: count("timestamp"),
        kind: text("type")?,
        user_id: text("user_id")?,
        app_id: text("app_id")?,
        cluster_id: text("cluster_id")?,
    })
}

/// What of them is there.
fn to_json(properties: &Properties) -> Value {
    let text = |value: &Option<ShortString>| value.as_ref().map(|value| Value::from(tables::text(value.as_bytes())));
    let fields = [
        ("content_type", text(&properties.content_type)),
        ("content_encoding", text(&properties.content_encoding)),
        ("headers", properties.headers.as_ref().map(tables::to_json)),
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
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_go_through_json_by_their_names() {
        let written =
            object!({ "type": "t", "headers": { "a": 1 }, "delivery_mode": 2, "timestamp": 5, "expiration": "100" });
        let read = from_json(written.as_object().unwrap()).unwrap();
        assert_eq!(to_json(&read), written);
        for wrong in [object!({ "type": {} }), object!({ "priority": 256 }), object!({ "app_id": "a".repeat(256) })] {
            assert!(from_json(wrong.as_object().unwrap()).is_err(), "{wrong}");
        }
    }
}
