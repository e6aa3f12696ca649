// SPDX-License-Identifier: Apache-2.0
//! Publishing and getting single messages, and the aliveness test that does both.

use super::body::Body;
use super::body::missing;
use super::exchanges::stored_name;
use super::request::{Answer, Request, not_found};
use crate::{answer, guard};
use ops::admin::messages::{Encoding, Message, NewMessage, Settlement, Take};
use ops::admin::queues::NewQueue;
use ops::admin::{AdminError, Result};
use serde_json::{Value, json};

const ALIVENESS_QUEUE: &str = "aliveness-test";

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, body, .. } = *request;
    match (request.verb, path) {
        ("POST", ["exchanges", vhost, exchange, _]) => {
            let message = NewMessage {
                exchange: Some(stored_name(exchange).to_owned()),
                key: body.owned("routing_key"),
                properties: body.fields("properties")?,
                payload: body.required("payload")?.to_owned(),
                encoding: encoding(body.text("payload_encoding"))?,
            };
            Ok(answer::json(&admin.publish(vhost, message).await?))
        }
        ("POST", ["queues", vhost, queue, _]) => {
            let taken = admin.take(vhost, queue, &read_take(body)?).await?;
            Ok(answer::json(&taken.messages.into_iter().map(row).collect::<Value>()))
        }
        ("GET", ["aliveness-test", vhost]) => test_aliveness(request, vhost).await,
        _ => Err(not_found()),
    }
}

fn encoding(name: Option<&str>) -> Result<Option<Encoding>> {
    match name {
        None | Some("auto" | "string") => Ok(None),
        Some("base64") => Ok(Some(Encoding::Base64)),
        Some(other) => Err(AdminError::invalid(format!("unsupported encoding {other}"))),
    }
}

fn read_take(body: Body<'_>) -> Result<Take> {
    let settlement = match body.text("ackmode") {
        // RabbitMQ delivers and requeues here, which spends a delivery limit and lets later messages overtake.
        Some("ack_requeue_true" | "reject_requeue_true") => Settlement::Requeue,
        Some("ack_requeue_false") => Settlement::Ack,
        Some("reject_requeue_false") => Settlement::Reject,
        _ => {
            return Err(AdminError::invalid(
                "ackmode must be ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false",
            ));
        }
    };
    Ok(Take {
        count: Some(body.scalar("count")?.ok_or_else(|| missing("count"))?),
        settlement: Some(settlement),
        state: None,
        encoding: encoding(body.text("encoding"))?,
        payload_bytes_max: body.scalar("truncate")?,
    })
}

fn row(message: Message) -> Value {
    json!({
        "exchange": message.exchange,
        "routing_key": message.key,
        "redelivered": message.redelivered,
        "message_count": message.remaining,
        // RabbitMQ writes an empty map as an empty list.
        "properties": if message.properties.is_empty() { json!([]) } else { json!(message.properties) },
        "payload": message.payload.data,
        "payload_bytes": message.payload.bytes,
        "payload_encoding": message.payload.encoding,
    })
}

async fn test_aliveness(request: &Request<'_>, vhost: &str) -> Answer {
    // The guard lets every GET pass, but this GET declares a queue.
    if guard::is_foreign(request.headers) {
        return Err(AdminError::forbidden("a page of another origin cannot change anything"));
    }
    let admin = request.admin;
    let queue = NewQueue { durable: Some(false), auto_delete: None, arguments: None };
    admin.declare_queue(vhost, ALIVENESS_QUEUE, &queue).await?;
    let key = Some(ALIVENESS_QUEUE.to_owned());
    let payload = "test_message".to_owned();
    let published =
        admin.publish(vhost, NewMessage { exchange: None, key, properties: None, payload, encoding: None }).await?;
    let take = Take { settlement: Some(Settlement::Ack), ..Take::default() };
    if !published.routed || admin.take(vhost, ALIVENESS_QUEUE, &take).await?.messages.is_empty() {
        return Err(AdminError::unavailable("the test message did not arrive"));
    }
    Ok(answer::json(&json!({ "status": "ok" })))
}
