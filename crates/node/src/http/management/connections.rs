// SPDX-License-Identifier: Apache-2.0
//! Connections, their channels and consumers: each connection is asked, so a new one is there at once.

use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, gone, tables};
use crate::heads::amqp::Look;
use crate::http::PATIENCE;
use crate::net::outbox::Delivery;
use crate::node::Node;
use head_amqp::figures::{ChannelFigures, ConsumerFigures as Tagged};
use kernel::subscription::ConsumerId;
use kernel::survey::ConsumerFigures;
use model::HolderId;
use serde_json::{Value, json as object};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Who is connected, by the number that the kernel knows them by.
pub type Looks = HashMap<HolderId, Look>;

/// The last look has come when nobody holds the sender any more. So only clients are asked, who take what they are sent at once: pages have places among the
/// holders, too, and wait for this.
fn ask_for_looks(node: &Node) -> mpsc::UnboundedReceiver<Look> {
    let (sender, receiver) = mpsc::unbounded_channel();
    node.holders.each(|outbox| {
        if outbox.is_established() {
            outbox.tell(Delivery::Look(sender.clone()));
        }
    });
    receiver
}

impl Asked<'_> {
    /// Everybody who speaks AMQP. Who does not answer in time is left out.
    pub async fn looks(&self) -> Looks {
        let mut receiver = ask_for_looks(self.node);
        let mut looks = Looks::new();
        let deadline = Instant::now() + PATIENCE;
        while let Ok(Some(look)) = timeout_at(deadline, receiver.recv()).await {
            looks.insert(look.holder, look);
        }
        looks
    }

    /// Those in a vhost, or in any that the asker may come into; by name.
    async fn connected(&self, vhost: Option<Vhost>) -> Vec<Look> {
        let vhosts = vhost.map_or_else(|| self.vhosts(), |vhost| vec![vhost]);
        let is_there = |look: &Look| vhosts.iter().any(|vhost| look.figures.virtual_host == *vhost.name);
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
        let reason: Arc<str> = self.reason.as_deref().unwrap_or("Closed via management plugin").into();
        if let Some(outbox) = self.node.holders.outbox(look.holder) {
            outbox.tell(Delivery::Close(reason));
        }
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
        let figures = &look.figures;
        let properties = tables::to_json(&figures.client_properties);
        object!({
            "name": look.name(),
            "user_provided_name": properties.get("connection_name"),
            "user": figures.user.to_string(),
            "vhost": figures.virtual_host.to_string(),
            "node": self.node_name(),
            "type": "network",
            "protocol": "AMQP 0-9-1",
            "state": if figures.is_blocked { "blocked" } else { "running" },
            "auth_mechanism": figures.mechanism.to_string(),
            "ssl": false,
            "peer_host": look.peer.ip().to_canonical().to_string(),
            "peer_port": look.peer.port(),
            "host": look.address.ip().to_canonical().to_string(),
            "port": look.address.port(),
            "connected_at": look.since_ms,
            "channels": figures.channels.len(),
            "channel_max": figures.channel_max,
            "frame_max": figures.frame_max,
            "timeout": figures.heartbeat_s,
            "client_properties": properties,
        })
    }

    fn channel_rows(&self, look: &Look) -> Vec<Value> {
        look.figures.channels.iter().map(|channel| self.channel_row(look, channel)).collect()
    }

    fn channel_row(&self, look: &Look, channel: &ChannelFigures) -> Value {
        object!({
            "name": format!("{} ({})", look.name(), channel.number),
            "number": channel.number,
            "node": self.node_name(),
            "user": look.figures.user.to_string(),
            "vhost": look.figures.virtual_host.to_string(),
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
                "user": look.figures.user.to_string(),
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
    look.figures.consumers.iter().find(|tagged| tagged.id == id)
}

/// The client's end of a connection, as it stands in rows of what belongs to it.
pub fn end_of(look: &Look) -> Value {
    object!({ "name": look.name(), "peer_host": look.peer.ip().to_canonical().to_string(), "peer_port": look.peer.port() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::asker::Asker;
    use crate::shards::shard_cell::tests::{Rig, rig};
    use tokio::sync::mpsc::error::TryRecvError;

    #[test]
    fn a_look_at_everybody_does_not_wait_for_the_page_that_asks() {
        let Rig { node, .. } = rig();
        let _page = Asker::join(&node, PATIENCE);
        assert!(matches!(ask_for_looks(&node).try_recv(), Err(TryRecvError::Disconnected)));
    }
}
