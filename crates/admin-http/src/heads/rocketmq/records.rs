// SPDX-License-Identifier: Apache-2.0
//! The tag, the keys and the reserved properties of a record that a RocketMQ client sent.

use contract::Head;
use head_rocketmq::message::View;
use head_rocketmq::properties::{self, KEYS, TAGS, UNIQUE_KEY};
use kernel::api::origin::Origin;
use kernel::api::queue::Delivery;
use model::batch::Record;
use ops::admin::Fields;
use ops::admin::dialect::{Decoded, MessageDialect};

pub struct RocketMqRecords;

impl MessageDialect for RocketMqRecords {
    fn protocol(&self) -> &'static str {
        head_rocketmq::RocketMq::PROTOCOL.name
    }

    fn origin(&self) -> Origin {
        head_rocketmq::ORIGIN
    }

    fn decode(&self, delivery: &Delivery) -> Option<Decoded> {
        let view = View::of(Record::of(&delivery.record, delivery.timestamp_ms)?, delivery.origin);
        let mut own = Fields::new();
        let mut headers = Fields::new();
        for (name, value) in view.properties() {
            let (fields, name) = match name {
                TAGS => (&mut own, "tag"),
                KEYS => (&mut own, "keys"),
                UNIQUE_KEY => (&mut own, "message_id"),
                _ if properties::is_reserved(name) => (&mut own, name),
                _ => (&mut headers, name),
            };
            fields.insert(name.to_owned(), value.into());
        }
        own.insert("flag".to_owned(), view.flag.into());
        own.insert("born_at_ms".to_owned(), view.born_ms.into());
        own.insert("born_host".to_owned(), view.born_host.to_string().into());
        own.insert("reconsume_times".to_owned(), view.reconsume_times.into());
        if let Some(codec) = view.codec {
            own.insert("compression".to_owned(), format!("{codec:?}").to_lowercase().into());
        }
        Some(Decoded { key: None, properties: own, headers: Some(headers) })
    }
}
