// SPDX-License-Identifier: Apache-2.0
//! The properties and the typed headers of a record that an AMQP client published.

use super::dialect::write_properties;
use contract::Head;
use head_amqp::wire::Properties;
use kernel::api::origin::Origin;
use kernel::api::queue::Delivery;
use ops::admin::dialect::{Decoded, MessageDialect};
use serde_json::Value;

pub struct AmqpRecords;

impl MessageDialect for AmqpRecords {
    fn protocol(&self) -> &'static str {
        head_amqp::Amqp::PROTOCOL.name
    }

    fn origin(&self) -> Origin {
        head_amqp::ORIGIN
    }

    fn decode(&self, delivery: &Delivery) -> Option<Decoded> {
        let message = head_amqp::admin::decode_message(delivery)?;
        let mut properties = write_properties(&Properties::new(message.content.properties).ok()?);
        let headers = match properties.remove("headers") {
            Some(Value::Object(headers)) => headers,
            _ => Default::default(),
        };
        properties.insert("exchange".to_owned(), message.exchange.to_string().into());
        properties.insert("routing_key".to_owned(), message.routing_key.to_string().into());
        Some(Decoded { key: None, properties, headers: Some(headers) })
    }
}
