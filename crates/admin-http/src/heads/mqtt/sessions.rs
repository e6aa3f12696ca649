// SPDX-License-Identifier: Apache-2.0
//! MQTT sessions, their subscriptions, and shared subscriptions.
//!
//! The coordinator knows the sessions, and the kernel knows their queues. A row joins both.
//! As with connections, only its own user and a monitoring user see the user and the address of a session.

use super::lists::{Rows, ask, page};
use crate::v1::call::Call;
use head_mqtt::inspect::{Ended, Inquiry, Link, Position, Removal, RowPage, Session, Share, Subscription};
use head_mqtt::topic;
use kernel::api::query::{QueueQuery, QueueStats};
use kernel::api::queue::QueueError;
use kernel::telemetry::drops::Drops;
use kernel::{Command, Reply};
use ops::admin::listing::Row;
use ops::admin::loss::Loss;
use ops::admin::{Admin, AdminError, Result, Right, Scope};
use ops::api::operation::Parameter;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

pub const SESSIONS: &[Parameter] = &[
    Parameter::of::<bool>("connected", "Only connected clients, or only absent clients."),
    Parameter::of::<String>("user", "Only this user."),
    Parameter::of::<String>("contains", "Only client ids that contain this text."),
];
pub const SUBSCRIPTIONS: &[Parameter] = &[
    Parameter::of::<String>("client_id", "Only this client."),
    Parameter::of::<String>("topic", "Only filters that match this topic name."),
];

/// The session of an MQTT client.
#[derive(Serialize, JsonSchema)]
pub struct MqttSession {
    /// The client identifier.
    client_id: String,
    /// The session's user; null for an anonymous client, and if the caller may not see the user's connections.
    user: Option<String>,
    /// The client is connected.
    connected: bool,
    /// The connection; null for an absent client, and if the caller may not see the connection.
    connection: Option<MqttConnection>,
    /// The start of the present connection, in milliseconds since 1970.
    connected_at_ms: Option<u64>,
    /// The end of an absent client's last connection, in milliseconds since 1970.
    disconnected_at_ms: Option<u64>,
    /// The seconds by which the session outlives a connection; null if the session never expires.
    expiry_interval_s: Option<u32>,
    /// The end of an absent client's session, in milliseconds since 1970.
    expires_at_ms: Option<u64>,
    /// The topic of a will that has not been published.
    will_topic: Option<String>,
    /// The number of subscriptions.
    subscriptions: u64,
    /// The messages for this client, apart from the messages of shared subscriptions.
    messages: MqttBacklog,
}

/// The connection of an MQTT session.
#[derive(Serialize, JsonSchema)]
struct MqttConnection {
    /// The node that has accepted the connection.
    node: i32,
    /// The client's IP address.
    address: String,
    /// `3.1`, `3.1.1` or `5`.
    version: &'static str,
    /// The keep alive in seconds; 0 means none.
    keep_alive_s: u16,
}

/// The messages of an MQTT session or shared subscription.
#[derive(Serialize, JsonSchema)]
struct MqttBacklog {
    /// Messages that wait.
    queued: u64,
    /// Messages that are sent and not yet acknowledged.
    inflight: u64,
    /// The size of both kinds.
    bytes: u64,
    /// Messages that left without reaching a client since the node started, by reason.
    dropped: BTreeMap<&'static str, u64>,
}

/// A subscription of an MQTT session.
#[derive(Serialize, JsonSchema)]
pub struct MqttSubscription {
    /// The session's client identifier.
    client_id: String,
    /// The topic filter as the client wrote it.
    filter: String,
    /// The highest QoS of a delivery.
    qos: u8,
    /// The option No Local.
    no_local: bool,
    /// The option Retain As Published.
    retain_as_published: bool,
    /// The option Retain Handling: 0, 1 or 2.
    retain_handling: u8,
    /// The Subscription Identifier.
    subscription_id: Option<u32>,
}

/// A shared subscription.
#[derive(Serialize, JsonSchema)]
pub struct MqttShare {
    /// The topic filter with its `$share/NAME/`.
    filter: String,
    /// The number of sessions that subscribe.
    members: u64,
    /// The number of members that take messages now.
    connected: u64,
    /// The messages that the members share.
    messages: MqttBacklog,
}

impl Row for MqttSession {
    const PLURAL: &'static str = "sessions";
    const KEY: &'static [&'static str] = &["client_id"];
}

impl Row for MqttSubscription {
    const PLURAL: &'static str = "subscriptions";
    const KEY: &'static [&'static str] = &["client_id", "filter"];
}

impl Row for MqttShare {
    const PLURAL: &'static str = "shares";
    const KEY: &'static [&'static str] = &["filter"];
}

pub async fn list(call: &Call<'_>) -> Result<Rows<MqttSession>> {
    let admin = call.admin()?;
    let connected = call.parsed::<bool>("connected")?;
    let scope = admin.enter(call.namespace())?;
    let wanted = |session: &Session| {
        connected.is_none_or(|connected| connected == session.connection.is_some())
            && call.text("user").is_none_or(|user| user == session.user && may_see_client(admin, session))
    };
    let inquiry = |from| match call.text("contains") {
        Some(part) => Inquiry::SessionsNamed { part: part.to_owned(), from },
        None => Inquiry::Sessions { client_id: None, from },
    };
    let Rows { rows, next_after } = page(call, &scope, inquiry, wanted).await?;
    let rows = with_queues(&scope, rows, |session| &session.queue).await?;
    Ok(Rows { rows, next_after }.map(|(session, queue)| session_row(admin, session, &queue)))
}

pub async fn get(call: &Call<'_>) -> Result<MqttSession> {
    let admin = call.admin()?;
    let client_id = call.name();
    let scope = admin.enter(call.namespace())?;
    let inquiry = Inquiry::Sessions { client_id: Some(client_id.to_owned()), from: Position::new() };
    let page: RowPage<Session> = ask(&scope, inquiry).await?;
    let sessions = page.rows.into_iter().map(|(_, session)| session).collect();
    let found = with_queues(&scope, sessions, |session: &Session| &session.queue).await?.pop();
    let (session, queue) = found.ok_or_else(|| AdminError::not_found("session", client_id))?;
    Ok(session_row(admin, session, &queue))
}

pub async fn end(call: &Call<'_>) -> Result<()> {
    let MqttSession { client_id, .. } = get(call).await?;
    let scope = call.admin()?.enter_audited(call.namespace())?;
    match ask(&scope, Removal::Session { client_id }).await? {
        Ended::Done => Ok(()),
        Ended::NoSession => Err(AdminError::not_found("session", call.name())),
        Ended::Denied => {
            let queue = topic::session_queue(call.name());
            Err(AdminError::forbidden(format!("the user needs the right to delete {queue:?}")))
        }
    }
}

pub async fn subscriptions(call: &Call<'_>) -> Result<Rows<MqttSubscription>> {
    let scope = call.admin()?.enter(call.namespace())?;
    let name = call.text("topic");
    if name.is_some_and(|name| !topic::is_name(name.as_bytes())) {
        return Err(AdminError::invalid("topic must be a topic name, without wildcards"));
    }
    let inquiry = |from| Inquiry::Subscriptions { client_id: call.text("client_id").map(str::to_owned), from };
    let wanted = |subscription: &Subscription| name.is_none_or(|name| subscription.matches(name));
    Ok(page(call, &scope, inquiry, wanted).await?.map(|subscription| {
        let Subscription { client_id, filter, qos, no_local, retain_as_published, retain_handling, id } = subscription;
        MqttSubscription { client_id, filter, qos, no_local, retain_as_published, retain_handling, subscription_id: id }
    }))
}

pub async fn shares(call: &Call<'_>) -> Result<Rows<MqttShare>> {
    let scope = call.admin()?.enter(call.namespace())?;
    let Rows { rows, next_after } = page(call, &scope, |from| Inquiry::Shares { from }, |_: &Share| true).await?;
    let rows = with_queues(&scope, rows, |share| &share.queue).await?;
    Ok(Rows { rows, next_after }.map(|(share, queue)| MqttShare {
        filter: share.filter,
        members: share.member_count,
        connected: queue.consumer_count,
        messages: backlog(&queue),
    }))
}

/// Adds each row's queue. A row without a queue has ended, and is left out.
async fn with_queues<T>(scope: &Scope, rows: Vec<T>, name: fn(&T) -> &String) -> Result<Vec<(T, QueueStats)>> {
    let queries =
        rows.iter().map(|row| Command::DescribeQueues(QueueQuery::Queue { name: name(row).as_str().into() })).collect();
    let replies = scope.ask_all(queries).await?;
    let mut joined = Vec::new();
    for (row, reply) in rows.into_iter().zip(replies) {
        match reply {
            Reply::QueuesDescribed(Err(QueueError::NoQueue)) => {}
            Reply::QueuesDescribed(report) => joined.extend(report?.queues.pop().map(|queue| (row, queue))),
            _ => return Err(AdminError::wrong_reply()),
        }
    }
    Ok(joined)
}

fn may_see_client(admin: &Admin, session: &Session) -> bool {
    **admin.caller() == *session.user || admin.has(Right::Monitor)
}

fn session_row(admin: &Admin, session: Session, queue: &QueueStats) -> MqttSession {
    let is_seen = may_see_client(admin, &session);
    MqttSession {
        client_id: session.client_id,
        user: Some(session.user).filter(|user| is_seen && !user.is_empty()),
        connected: session.connection.is_some(),
        connection: session.connection.filter(|_| is_seen).map(|(link, _)| connection(link)),
        connected_at_ms: session.connection.map(|(_, connected_ms)| connected_ms),
        disconnected_at_ms: session.disconnected_ms,
        expiry_interval_s: Some(session.expiry_s).filter(|expiry_s| *expiry_s != u32::MAX),
        expires_at_ms: session.expires_ms,
        will_topic: session.will_topic,
        subscriptions: session.subscription_count,
        messages: backlog(queue),
    }
}

fn connection(link: Link) -> MqttConnection {
    let version = match link.level {
        3 => "3.1",
        4 => "3.1.1",
        _ => "5",
    };
    MqttConnection { node: link.node_id, address: link.address.to_string(), version, keep_alive_s: link.keep_alive_s }
}

fn backlog(queue: &QueueStats) -> MqttBacklog {
    let drops = queue.drops.as_deref().into_iter().flat_map(Drops::iter);
    MqttBacklog {
        queued: queue.depth.ready,
        inflight: queue.depth.leased + queue.depth.held,
        bytes: queue.depth.bytes,
        dropped: drops.map(|(reason, count)| (reason.as_str(), count)).collect(),
    }
}

/// The messages that the end of a session would delete.
pub async fn loss(call: &Call<'_>) -> Result<Loss> {
    get(call).await.map(|session| Loss::deleting(session.messages.queued + session.messages.inflight))
}
