// SPDX-License-Identifier: Apache-2.0
//! Retained MQTT messages. An operator needs the same rights on their topics as a client.

use super::lists::{Rows, ask, page};
use crate::v1::call::Call;
use head_mqtt::inspect::{Deleted, Inquiry, Position, Removal, Retained, RowPage};
use head_mqtt::topic;
use ops::admin::listing::Row;
use ops::admin::loss::Loss;
use ops::admin::messages::Payload;
use ops::admin::{AdminError, Result};
use ops::api::operation::Parameter;
use schemars::JsonSchema;
use serde::Serialize;

pub const FILTER: &[Parameter] =
    &[Parameter::of::<String>("filter", "A topic filter. A query spells `+` as `%2B`, and `#` as `%23`.")];

/// A retained MQTT message.
#[derive(Serialize, JsonSchema)]
pub struct MqttRetainedMessage {
    /// The topic name.
    topic: String,
    /// The QoS of the publish.
    qos: u8,
    /// The first 1,024 bytes of the payload.
    payload: Payload,
    /// The time of the publish, in milliseconds since 1970.
    published_at_ms: u64,
    /// The end of the Message Expiry Interval, in milliseconds since 1970.
    expires_at_ms: Option<u64>,
}

/// The result of deleting retained MQTT messages.
#[derive(Serialize, JsonSchema)]
pub struct MqttRetainedDeleted {
    /// The number of deleted messages.
    deleted: u64,
    /// The number of matching messages whose topics the user may read, but not write.
    kept: u64,
}

impl Row for MqttRetainedMessage {
    const PLURAL: &'static str = "retained";
    const KEY: &'static [&'static str] = &["topic"];
}

pub async fn list(call: &Call<'_>) -> Result<Rows<MqttRetainedMessage>> {
    let scope = call.admin()?.enter(call.namespace())?;
    let filter = filter(call)?;
    let inquiry = |from| Inquiry::Retained { filter: filter.map(str::to_owned), from };
    let rows = page(call, &scope, inquiry, |_: &Retained| true).await?;
    call.admin()?.audit_view(call.namespace(), format_args!("retained messages {}", filter.unwrap_or("#")));
    Ok(rows.map(|retained| MqttRetainedMessage {
        topic: retained.topic,
        qos: retained.qos,
        payload: Payload { bytes: retained.payload_bytes, ..Payload::whole(&retained.payload) },
        published_at_ms: retained.published_ms,
        expires_at_ms: retained.expires_ms,
    }))
}

/// Deletes a chunk at a time. After an error, the earlier chunks stay deleted.
pub async fn delete(call: &Call<'_>) -> Result<MqttRetainedDeleted> {
    let scope = call.admin()?.enter_audited(call.namespace())?;
    let filter = filter(call)?.ok_or_else(|| AdminError::invalid("filter is missing"))?;
    if !topic::may_write_some(&scope.ctx, filter) {
        return Err(AdminError::forbidden(format!("the user may write no topic of the filter {filter:?}")));
    }
    let mut result = MqttRetainedDeleted { deleted: 0, kept: 0 };
    let mut next = Some(Position::new());
    while let Some(from) = next {
        let page: Deleted = ask(&scope, Removal::Retained { filter: filter.to_owned(), from }).await?;
        result.deleted += page.count;
        result.kept += page.kept_count;
        next = page.next;
    }
    Ok(result)
}

/// Counts the matching messages that the caller may read.
pub async fn loss(call: &Call<'_>) -> Result<Loss> {
    let scope = call.admin()?.enter(call.namespace())?;
    let mut loss = Loss::default();
    let mut next = Some(Position::new());
    while let Some(from) = next {
        let page: RowPage<Retained> =
            ask(&scope, Inquiry::Retained { filter: filter(call)?.map(str::to_owned), from }).await?;
        loss += Loss::deleting(page.rows.len() as u64);
        next = page.next;
    }
    Ok(loss)
}

fn filter<'a>(call: &'a Call<'_>) -> Result<Option<&'a str>> {
    match call.text("filter") {
        Some(filter) if !topic::is_filter(filter) => {
            Err(AdminError::invalid("the filter is invalid: + and # each fill a whole level, and # comes last"))
        }
        filter => Ok(filter),
    }
}
