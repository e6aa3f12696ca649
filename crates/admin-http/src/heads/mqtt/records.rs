// SPDX-License-Identifier: Apache-2.0
//! The topic name, the flags and the properties of a record that an MQTT client published.

use contract::Head;
use head_mqtt::{Delivered, conversion, topic};
use kernel::api::origin::Origin;
use kernel::api::queue::Delivery;
use model::batch::Record;
use ops::admin::Fields;
use ops::admin::dialect::{Decoded, MessageDialect};
use ops::admin::messages::Payload;
use serde_json::Value;

pub struct MqttRecords;

impl MessageDialect for MqttRecords {
    fn protocol(&self) -> &'static str {
        head_mqtt::Mqtt::PROTOCOL.name
    }

    fn origin(&self) -> Origin {
        head_mqtt::ORIGIN
    }

    fn decode(&self, delivery: &Delivery) -> Option<Decoded> {
        let Delivered { record, marks, key, .. } = Delivered::of(delivery)?;
        let flags = [
            ("qos", Value::from(marks.qos as u8)),
            ("retain", marks.retain.into()),
            ("payload_is_utf8", marks.is_utf8.into()),
            ("expires_at_ms", marks.expires_ms.into()),
        ];
        let mut properties: Fields = flags
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        for (name, value) in record.headers().skip(1).take(marks.named_count.into()) {
            let value = value.unwrap_or_default();
            let (name, text) = match name {
                b"content-type" => ("content_type", Payload::whole(value).data),
                b"correlation-id" => ("correlation_data", Payload::whole(value).data),
                b"reply-to" => ("response_topic", topic::of_key(value)),
                _ => continue,
            };
            properties.insert(name.to_owned(), text.into());
        }
        // User properties may repeat a name, so the record's own headers stand for them.
        Some(Decoded { key: Some(topic::of_key(key)), properties, headers: None })
    }

    fn has_converted(&self, record: &Record<'_>) -> bool {
        record.headers().next().is_some_and(|(name, _)| name == conversion::TOPIC.as_bytes())
    }

    fn shown_header(&self, name: &[u8], value: &[u8]) -> Option<String> {
        (name == b"reply-to").then(|| topic::of_key(value))
    }

    fn stored_key(&self, shown: &str) -> Option<Vec<u8>> {
        Some(topic::key(shown))
    }
}
