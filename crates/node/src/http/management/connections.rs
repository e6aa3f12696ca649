// SPDX-License-Identifier: Apache-2.0
//! Connections, their channels and consumers: each connection is asked, so a new one is there at once.

use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, gone};
use crate::http::PATIENCE;
use crate::net::views;
use contract::view::{ChannelView, ConnectionView as Look, ConsumerView as Tagged};
use kernel::subscription::ConsumerId;
use kernel::survey::ConsumerFigures;
use model::HolderId;
use serde_json::{Value, json as object};
use std::collections::HashMap;

/// Who is connected, by the number that the kernel knows them by.
pub type Looks = HashMap<HolderId, Look>;

impl Asked<'_> {
    /// Everybody who speaks AMQP. Who does not answer in time is left out.
    pub async fn looks(&self) -> Looks {
        let views = views::collect(self.node, PATIENCE).await.into_iter();
        views.filter(|view| view.protocol == "amqp").map(|view| (view.holder, view)).collect()
    }

    fn vhost_of(&self, look: &Look) -> Option<String> {
        let catalog = self.node.catalog.load();
        catalog.access.namespaces().find(|(_, known)| known.id == look.namespace).map(|(name, _)| name.to_string())
    }

    /// Those in a vhost, or in any that the asker may come into; by name.
    async fn connected(&self, vhost: Option<Vhost>) -> Vec<Look> {
        let vhosts = vhost.map_or_else(|| self.vhosts(), |vhost| vec![vhost]);
        let is_there = |look: &Look| vhosts.iter().any(|vhost| look.namespace == vhost.namespace);
        let mut looks: Vec<Look> = self.looks().await.into_values().filter(is_there).collect();
        looks.sort_by_key(Look::name);
        looks
    }

    async fn named(&self, name: &str) -> Result<Look, Refusal> {
        self.connected(None).await.into_iter().find(|look| look.name() == name).ok_or_else(Refusal::missing)
    }

    pub async fn connections(&self, vhost: Option<Vhost>) -> Result<Vec<Value>, Refusal> {
        Ok(self.connected(vhost).await.iter().map(|look| self.connection_row(look)).collect())
    }

    pub async fn connection(&self, name: &str) -> Answer {
        self.one(self.connection_row(&self.named(name).await?))
    }

    /// The client is told the reason, if there is one.
    pub async fn close_connection(&self, name: &str) -> Answer {
        let look = self.named(name).await?;
        views::close(self.node, look.holder, self.reason.as_deref().unwrap_or("Closed via management plugin"));
        Ok(gone())
    }

    pub async fn channels(&self, vhost: Option<Vhost>) -> Result<Vec<Value>, Refusal> {
        let looks = self.connected(vhost).await;
        Ok(looks.iter().flat_map(|look| self.channel_rows(look)).collect())
    }

    pub async fn channels_of(&self, connection: &str) -> Result<Vec<Value>, Refusal> {
        Ok(self.channel_rows(&self.named(connection).await?))
    }

    pub async fn consumers(&self, vhosts: Vec<Vhost>) -> Result<Vec<Value>, Refusal> {
        let looks = self.looks().await;
        let mut rows = Vec::new();
        for vhost in vhosts {
            for queue in self.surveyed_queues(&vhost).await? {
                let shown = queue
                    .consumers
                    .iter()
                    .map(|consumer| self.consumer_row(&looks, &vhost, &queue.queue.name, consumer));
                rows.extend(shown);
            }
        }
        Ok(rows)
    }

    fn connection_row(&self, look: &Look) -> Value {
        let figures = &look.client;
        let properties = &figures.properties;
        object!({
            "name": look.name(),
            "user_provided_name": properties.get("connection_name"),
            "user": look.user.as_deref(),
            "vhost": self.vhost_of(look),
            "node": self.node_name(),
            "type": "network",
            "protocol": "AMQP 0-9-1",
            "state": if figures.is_blocked { "blocked" } else { "running" },
            "auth_mechanism": figures.mechanism.to_string(),
            "ssl": look.is_tls,
            "peer_host": look.peer.ip().to_canonical().to_string(),
            "peer_port": look.peer.port(),
            "host": look.local.ip().to_canonical().to_string(),
            "port": look.local.port(),
            "connected_at": look.since_ms,
            "channels": figures.channels.len(),
            "channel_max": figures.tuned("channel_max"),
            "frame_max": figures.tuned("frame_max"),
            "timeout": figures.tuned("heartbeat_s"),
            "client_properties": properties,
        })
    }

    fn channel_rows(&self, look: &Look) -> Vec<Value> {
        look.client.channels.iter().map(|channel| self.channel_row(look, channel)).collect()
    }

    fn channel_row(&self, look: &Look, channel: &ChannelView) -> Value {
        object!({
            "name": format!("{} ({})", look.name(), channel.number),
            "number": channel.number,
            "node": self.node_name(),
            "user": look.user.as_deref(),
            "vhost": self.vhost_of(look),
            "connection_details": end_of(look),
            "state": "running",
            "confirm": channel.is_confirming,
            "transactional": channel.is_transactional,
            "consumer_count": channel.consumers,
            "messages_unacknowledged": channel.unacked,
            "messages_unconfirmed": channel.unconfirmed,
            "prefetch_count": channel.prefetch,
            "global_prefetch_count": channel.shared_prefetch,
        })
    }

    pub fn consumer_row(&self, looks: &Looks, vhost: &Vhost, queue: &str, consumer: &ConsumerFigures) -> Value {
        let ConsumerFigures { holder, consumer: id, no_ack, exclusive, records_max, is_active, .. } = consumer;
        let look = looks.get(holder);
        let tagged = look.and_then(|look| tagged(look, *id));
        let channel = look.zip(tagged).map(|(look, tagged)| {
            object!({
                "name": format!("{} ({})", look.name(), tagged.channel),
                "number": tagged.channel,
                "connection_name": look.name(),
                "node": self.node_name(),
                "peer_host": look.peer.ip().to_canonical().to_string(),
                "peer_port": look.peer.port(),
                "user": look.user.as_deref(),
            })
        });
        object!({
            "queue": { "name": queue, "vhost": &*vhost.name },
            "consumer_tag": tagged.map(|tagged| tagged.tag.to_string()).unwrap_or_default(),
            "channel_details": channel.unwrap_or_else(|| object!({})),
            "ack_required": !no_ack,
            "exclusive": exclusive,
            "active": is_active,
            "activity_status": if *is_active { "up" } else { "waiting" },
            "prefetch_count": records_max.unwrap_or(0),
            "arguments": {},
        })
    }
}

/// The consumer as its connection knows it.
fn tagged(look: &Look, id: ConsumerId) -> Option<&Tagged> {
    look.client.consumers.iter().find(|tagged| tagged.id == id)
}

/// The client's end of a connection, as it stands in rows of what belongs to it.
pub fn end_of(look: &Look) -> Value {
    object!({ "name": look.name(), "peer_host": look.peer.ip().to_canonical().to_string(), "peer_port": look.peer.port() })
}
