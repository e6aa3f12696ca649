// SPDX-License-Identifier: Apache-2.0
//! `/api/connections`, `/api/channels` and `/api/consumers`. These paths show AMQP clients only.

use super::request::{Answer, Request, done, not_found};
use ops::admin::connections::{Channel, Connection, Consumer, ConsumerClient};
use ops::admin::listing::NameFilter;
use ops::admin::{ErrorKind, Query, Result, Right};
use serde_json::{Value, json};

pub const AMQP: Option<&str> = Some("amqp");

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let admin = request.admin;
    let vhost = path.get(1).copied();
    match (request.verb, path) {
        ("GET", ["connections"] | ["vhosts", _, "connections"]) => {
            let fetch = |query| async move { admin.connections(vhost, AMQP, &query).await };
            request.listing.list(&[], fetch, |connection| row(request, connection)).await
        }
        ("GET", ["connections", "username", user]) => {
            let row = |Connection { name, user, namespace, node, .. }: &Connection| {
                let node = request.member_name(*node);
                json!({ "name": name, "node": node, "user": user, "vhost": namespace })
            };
            request.listing.list_named(&of_user(request, user, Right::Monitor).await?, row).await
        }
        ("DELETE", ["connections", "username", user]) => {
            for (_, connection) in of_user(request, user, Right::Administer).await? {
                match admin.close_connection(connection.id, reason(request)).await {
                    Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            Ok(done(()))
        }
        ("GET", ["connections", name]) => request.listing.one(row(request, &find(request, name).await?)),
        ("DELETE", ["connections", name]) => {
            admin.close_connection(find(request, name).await?.id, reason(request)).await.map(done)
        }
        ("GET", ["connections", name, "channels"]) => channels(request, &[find(request, name).await?]).await,
        ("GET", ["channels"] | ["vhosts", _, "channels"]) => {
            channels(request, &admin.connections(vhost, AMQP, &Query::all()).await?.rows).await
        }
        ("GET", ["channels", name]) => request.listing.one(detailed_channel(request, name).await?),
        ("GET", ["consumers"] | ["consumers", _]) => {
            let fetch = |query| async move { admin.consumers(vhost, None, &query).await };
            request.listing.list(&[], fetch, |consumer| consumer_row(request, consumer)).await
        }
        _ => Err(not_found()),
    }
}

fn reason<'a>(request: &'a Request<'_>) -> &'a str {
    let given = request.headers.get("x-reason").and_then(|reason| reason.to_str().ok());
    given.unwrap_or("Closed via management plugin")
}

/// Returns a user's connections by name. Any other caller needs `right`.
async fn of_user(request: &Request<'_>, user: &str, right: Right) -> Result<Vec<(String, Connection)>> {
    if **request.admin.caller() != *user {
        request.admin.require(right)?;
    }
    let all = request.admin.connections(None, AMQP, &Query::all()).await?.rows;
    let own = all.into_iter().filter(|connection| connection.user.as_deref() == Some(user));
    Ok(own.map(|connection| (connection.name.clone(), connection)).collect())
}

async fn detailed_channel(request: &Request<'_>, name: &str) -> Result<Value> {
    let connection = find(request, name.rsplit_once(" (").ok_or_else(not_found)?.0).await?;
    let channel = connection.channels.iter().find(|channel| channel_name(&connection.name, channel.number) == name);
    let channel = channel.ok_or_else(not_found)?;
    let is_here = |client: &ConsumerClient| (client.connection_id, client.channel) == (connection.id, channel.number);
    // A monitoring user may see the channel and not its vhost, so this query names no vhost.
    let consumers = request.admin.consumers(None, None, &Query::all()).await?.rows;
    let own = consumers.iter().filter(|consumer| consumer.client.as_ref().is_some_and(is_here));
    let mut row = channel_row(request, &connection, channel);
    row["consumer_details"] = own.map(|consumer| consumer_row(request, consumer)).collect();
    Ok(row)
}

async fn find(request: &Request<'_>, name: &str) -> Result<Connection> {
    let query = Query { filter: NameFilter::Contains(name.to_owned()), ..Query::all() };
    let candidates = request.admin.connections(None, AMQP, &query).await?.rows;
    candidates.into_iter().find(|connection| connection.name == name).ok_or_else(not_found)
}

async fn channels(request: &Request<'_>, connections: &[Connection]) -> Answer {
    let mut named = Vec::new();
    for connection in connections {
        let channels = connection.channels.iter();
        named.extend(channels.map(|channel| (channel_name(&connection.name, channel.number), (connection, channel))));
    }
    request.listing.list_named(&named, |(connection, channel)| channel_row(request, connection, channel)).await
}

fn channel_name(connection: &str, number: u16) -> String {
    format!("{connection} ({number})")
}

fn row(request: &Request<'_>, connection: &Connection) -> Value {
    json!({
        "name": connection.name,
        "user_provided_name": connection.client_properties.get("connection_name"),
        "user": connection.user,
        "user_who_performed_action": connection.user,
        "vhost": connection.namespace,
        "node": request.member_name(connection.node),
        "type": "network",
        "protocol": "AMQP 0-9-1",
        "state": if connection.blocked { "blocked" } else { "running" },
        "auth_mechanism": connection.mechanism,
        "ssl": connection.tls,
        "peer_host": connection.peer.host,
        "peer_port": connection.peer.port,
        "host": connection.local.host,
        "port": connection.local.port,
        "connected_at": connection.connected_at_ms,
        "channels": connection.channels.len(),
        "channel_max": connection.tuning.get("channel_max"),
        "frame_max": connection.tuning.get("frame_max"),
        "timeout": connection.tuning.get("heartbeat_s"),
        "client_properties": connection.client_properties,
    })
}

/// Returns the short form by which other rows refer to a connection.
pub fn details(connection: &Connection) -> Value {
    json!({ "name": connection.name, "peer_host": connection.peer.host, "peer_port": connection.peer.port })
}

fn channel_row(request: &Request<'_>, connection: &Connection, channel: &Channel) -> Value {
    json!({
        "name": channel_name(&connection.name, channel.number),
        "number": channel.number,
        "node": request.member_name(connection.node),
        "user": connection.user,
        "user_who_performed_action": connection.user,
        "vhost": connection.namespace,
        "connection_details": details(connection),
        "state": "running",
        "confirm": channel.confirming,
        "transactional": channel.transactional,
        "consumer_count": channel.consumers,
        "messages_unacknowledged": channel.unacknowledged,
        "messages_unconfirmed": channel.unconfirmed,
        "prefetch_count": channel.prefetch,
        "global_prefetch_count": channel.shared_prefetch,
    })
}

pub fn consumer_row(request: &Request<'_>, consumer: &Consumer) -> Value {
    let channel = consumer.client.as_ref().map(|client| {
        json!({
            "name": channel_name(&client.connection_name, client.channel),
            "number": client.channel,
            "connection_name": client.connection_name,
            "node": request.member_name(client.node),
            "peer_host": client.peer.host,
            "peer_port": client.peer.port,
            "user": client.user,
        })
    });
    let status = match (consumer.single_active, consumer.active) {
        (false, _) => "up",
        (true, true) => "single_active",
        (true, false) => "waiting",
    };
    json!({
        "queue": { "name": consumer.queue, "vhost": consumer.namespace },
        "consumer_tag": consumer.tag,
        "channel_details": channel.unwrap_or_else(|| json!({})),
        "ack_required": consumer.acknowledges,
        "exclusive": consumer.exclusive,
        "active": consumer.active,
        "activity_status": status,
        "prefetch_count": consumer.prefetch.unwrap_or(0),
        "consumer_timeout": consumer.ack_timeout_ms.unwrap_or(0),
        "arguments": consumer.arguments,
    })
}
