// SPDX-License-Identifier: Apache-2.0
//! Client connections of all protocols and nodes, and the consumers of queues.
//!
//! A user sees and closes the user's own connections. A monitoring user sees all connections, and an administrator
//! closes any connection.
//!
//! Owns: these rules. Must not know: how a protocol reports or closes a connection.

use super::listing::{self, Computed, Key, Part, PartQuery, Row, Selector};
use super::peer_requests::{Answers, PeerRequest};
use super::{Admin, AdminError, ErrorKind, Fields, Page, Query, Result, Right, Scope, queues};
use contract::view::ConnectionView;
use kernel::api::query::{ConsumerStats, QueueMeasure};
use kernel::ledger::queue::{ConsumerId, Settings};
use model::{ConnectionId, NamespaceId, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// A client connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Connection {
    /// A number that is unique in the cluster, until the node restarts.
    pub id: u64,
    /// The node that the client is connected to.
    pub node: u32,
    /// Both addresses, as `peer -> local`.
    pub name: String,
    /// The protocol, such as `kafka` or `amqp`.
    pub protocol: String,
    /// The name of the listener that accepted the connection.
    pub listener: String,
    /// The namespace.
    pub namespace: String,
    /// The user; null for a client without a login.
    pub user: Option<String>,
    /// The login mechanism.
    pub mechanism: String,
    /// The client's address.
    pub peer: Address,
    /// The node's address.
    pub local: Address,
    /// The connection uses TLS.
    pub tls: bool,
    /// The start of the connection, in milliseconds since 1970.
    pub connected_at_ms: u64,
    /// The node has stopped reading the client's publishes.
    pub blocked: bool,
    /// The quota, or `fairness`, that has delayed the client in the last three seconds.
    pub throttled_by: Option<String>,
    /// Published messages per second. Each rate is the mean of the last five to fifteen seconds.
    pub in_rate: f64,
    /// Delivered messages per second.
    pub out_rate: f64,
    /// Bytes from the client per second.
    pub bytes_in_rate: f64,
    /// Bytes to the client per second.
    pub bytes_out_rate: f64,
    /// The name that the client gave itself.
    pub client_name: String,
    /// The client's library and its version, as the client names them. Empty if the protocol does not tell.
    #[serde(default)]
    pub software: String,
    /// How the client has used the connection so far.
    #[serde(default)]
    #[serde(rename = "habits")]
    pub client_stats: ClientStats,
    /// The client's description of itself.
    pub client_properties: Fields,
    /// Negotiated values, such as `heartbeat_s`.
    pub tuning: BTreeMap<String, u64>,
    /// The open channels, if the protocol has channels.
    pub channels: Vec<Channel>,
}

/// How a client publishes and consumes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Habits")]
pub struct ClientStats {
    /// The `acks` of the latest batch: 0 for no answer, as for a one-way send. Null before the first batch.
    pub acks: Option<i16>,
    /// The codec of the latest batch, such as `none` or `zstd`; null if the protocol compresses no batches.
    pub compression: Option<String>,
    /// The batches that the client has sent. A protocol without batches counts none.
    pub batches: u64,
    /// The records in those batches.
    pub records: u64,
    /// Requests for one message that cannot wait, such as `basic.get`.
    pub polls: u64,
    /// The consumers that acknowledge and have no prefetch limit.
    pub unlimited_consumers: u64,
}

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Address {
    /// The IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// A channel of a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Channel {
    /// The number within the connection.
    pub number: u16,
    /// The broker confirms publishes.
    pub confirming: bool,
    /// The channel uses transactions.
    pub transactional: bool,
    /// The number of consumers.
    pub consumers: u64,
    /// Deliveries that the client has not settled.
    pub unacknowledged: u64,
    /// Publishes that the broker has not confirmed.
    pub unconfirmed: u64,
    /// The limit of unsettled deliveries for each new consumer; 0 means no limit.
    pub prefetch: u16,
    /// The limit of unsettled deliveries for the whole channel; 0 means no limit.
    pub shared_prefetch: u16,
}

/// A consumer of a queue or a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Consumer {
    /// The namespace.
    pub namespace: String,
    /// The queue.
    pub queue: String,
    /// The consumer's name within its channel.
    pub tag: String,
    /// The client; null if the user may not see the connection.
    pub client: Option<ConsumerClient>,
    /// The consumer acknowledges its deliveries.
    pub acknowledges: bool,
    /// The consumer excludes other consumers.
    pub exclusive: bool,
    /// False while another consumer is the queue's single active consumer.
    pub active: bool,
    /// The queue delivers to one consumer at a time.
    #[serde(default)]
    pub single_active: bool,
    /// The options that the client gave, such as `x-priority`.
    #[serde(default)]
    pub arguments: Fields,
    /// The broker closes the consumer's channel if a delivery stays unsettled for this long.
    pub ack_timeout_ms: Option<u64>,
    /// The limit of unsettled deliveries.
    pub prefetch: Option<u32>,
    /// Deliveries that the consumer has not settled.
    pub unacknowledged: u32,
}

/// The connection and the channel of a consumer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerClient {
    /// The connection's id.
    pub connection_id: u64,
    /// The node that the client is connected to.
    pub node: u32,
    /// The connection's name.
    pub connection_name: String,
    /// The channel's number.
    pub channel: u16,
    /// The connection's user.
    pub user: Option<String>,
    /// The client's address.
    pub peer: Address,
}

/// Whether the node holds a client back.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionState {
    Open,
    Throttled,
    Blocked,
}

impl Connection {
    pub fn state(&self) -> ConnectionState {
        match (self.blocked, &self.throttled_by) {
            (true, _) => ConnectionState::Blocked,
            (false, Some(_)) => ConnectionState::Throttled,
            (false, None) => ConnectionState::Open,
        }
    }

    /// The client's own name, or else its address.
    pub fn title(&self) -> String {
        if self.client_name.is_empty() { self.peer.to_string() } else { self.client_name.clone() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(out, "[{host}]:{port}") } else { write!(out, "{host}:{port}") }
    }
}

impl Row for Connection {
    const PLURAL: &'static str = "connections";
    const KEY: &'static [&'static str] = &["id", "node"];
    const COMPUTED: &'static [Computed<Self>] = &[
        ("rate", |it| (it.in_rate + it.out_rate).into()),
        ("client", |it| it.title().into()),
        ("address", |it| it.peer.to_string().into()),
        ("state", |it| serde_json::json!(it.state())),
    ];
    const ASKS_NODES: bool = true;
}

impl Row for Consumer {
    const PLURAL: &'static str = "consumers";
    const KEY: &'static [&'static str] = &["namespace", "queue", "tag", "client.connection_id", "client.channel"];
    const ASKS_NODES: bool = true;
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address { host: address.ip().to_canonical().to_string(), port: address.port() }
    }
}

/// A consumer before its row exists. The settings are `None` for the reader of a stream.
type Found<'a> = (&'a Scope, ConsumerStats, Option<Arc<Settings>>);

/// One page of a node's connections.
#[derive(Serialize, Deserialize)]
pub(super) struct ListConnections {
    namespace: Option<String>,
    protocol: Option<String>,
    query: PartQuery,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FindConnection(u64);

#[derive(Serialize, Deserialize)]
pub(super) struct Close {
    id: u64,
    reason: String,
}

/// Closes the connections of a namespace that an administrator deletes.
#[derive(Serialize, Deserialize)]
pub(super) struct CloseNamespace(pub String);

/// The consumers of a node's connections, in one namespace or in all namespaces of the caller.
#[derive(Serialize, Deserialize)]
pub(super) struct ListConsuming(pub Option<String>);

/// The facts about a consumer that only its connection knows.
#[derive(Serialize, Deserialize)]
pub(super) struct Consuming {
    #[serde(rename = "holder")]
    connection: u64,
    id: u64,
    pub namespace: u64,
    tag: String,
    arguments: Fields,
    client: Option<ConsumerClient>,
    /// The stream that the consumer reads. The kernel does not know such a consumer.
    pub stream: Option<String>,
    stream_prefetch: u32,
    stream_unacked: u32,
}

impl Admin {
    /// Returns `None` if a node's readers are unknown.
    pub(super) async fn reader_counts(&self) -> Option<queues::ReaderCounts> {
        let answers = self.ask_all(&ListConsuming(None)).await.ok().filter(|it| it.missing_nodes.is_empty())?;
        let mut counts = queues::ReaderCounts::new();
        for consumer in answers.given.into_iter().flatten() {
            if let Some(stream) = consumer.stream {
                *counts.entry((model::NamespaceId(consumer.namespace), stream)).or_default() += 1;
            }
        }
        Some(counts)
    }

    /// Lists the connections of all nodes. A node whose part exceeds 32 MiB counts as missing, so page long lists.
    pub async fn connections(
        &self,
        namespace: Option<&str>,
        protocol: Option<&str>,
        query: &Query,
    ) -> Result<Page<Connection>> {
        let [namespace, protocol] = [namespace, protocol].map(|name| name.map(str::to_owned));
        let parts = self.ask_all(&ListConnections { namespace, protocol, query: PartQuery::of(query) }).await?;
        listing::join(query, parts, |row| [row.namespace.clone(), row.name.clone(), row.id.to_string()])
    }

    pub async fn connection(&self, id: u64) -> Result<Connection> {
        self.ask_home(id, &FindConnection(id)).await
    }

    /// Asks a connection on any node to close. The client sees `reason` if its protocol can carry a reason.
    pub async fn close_connection(&self, id: u64, reason: &str) -> Result<()> {
        self.ask_home(id, &Close { id, reason: reason.to_owned() }).await
    }

    /// Lists the first 1,000 consumers of each queue, or of one queue. The query's filter tests the queue's name.
    pub async fn consumers(
        &self,
        namespace: Option<&str>,
        queue: Option<&str>,
        query: &Query,
    ) -> Result<Page<Consumer>> {
        let scopes = self.enter_each(namespace)?;
        let Answers { given, missing_nodes } = self.ask_all(&ListConsuming(namespace.map(str::to_owned))).await?;
        let known: BTreeMap<_, _> = given.iter().flatten().map(|known| ((known.connection, known.id), known)).collect();
        let mut selector = Selector::new(query)?;
        let mut offer = |name: &str, found| offer_consumer(&mut selector, name, found);
        for scope in &scopes {
            let names = match queue {
                Some(queue) => vec![queue.to_owned()],
                None => consumed_queues(scope).await?,
            };
            for name in names {
                let Some(stats) = queues::stats(scope, &name).await? else { continue };
                for consumer in stats.consumers {
                    offer(&name, (scope, consumer, Some(stats.queue.settings.ledger.clone())));
                }
            }
        }
        let scopes: BTreeMap<_, _> = scopes.iter().map(|scope| (scope.ctx.namespace.0, scope)).collect();
        for reader in known.values() {
            let Some((topic, &scope)) = reader.stream.as_deref().zip(scopes.get(&reader.namespace)) else { continue };
            if queue.is_none_or(|only| only == topic) && scope.catalog().by_name(&scope.ctx, topic).is_some() {
                offer(topic, (scope, reader_stats(reader), None));
            }
        }
        let page = selector.finish_with(|key, found| {
            let known = known.get(&(found.1.connection.0, found.1.consumer.0));
            consumer_row(key, found, known.copied())
        });
        Ok(Page { missing_nodes, ..page })
    }

    /// Asks the node that holds a connection. The id tells that node, so no other node delays the answer.
    async fn ask_home<Q: PeerRequest>(&self, id: u64, request: &Q) -> Result<Q::Answer> {
        self.require(Right::Manage)?;
        for node in self.host.cluster().nodes {
            if self.host.may_hold(NodeId(node.id), ConnectionId(id)) {
                match self.ask_one(node.id, request).await {
                    Err(error) if error.kind == ErrorKind::NotFound => {}
                    answer => return answer,
                }
            }
        }
        Err(AdminError::not_found("connection", &id.to_string()))
    }

    fn may_see(&self, view: &ConnectionView) -> bool {
        view.user.as_ref() == Some(&self.user) || self.has(Right::Monitor)
    }

    async fn view(&self, id: u64) -> Result<ConnectionView> {
        self.require(Right::Manage)?;
        let found = self.host.views(vec![ConnectionId(id)]).await.into_iter().find(|view| self.may_see(view));
        found.ok_or_else(|| AdminError::not_found("connection", &id.to_string()))
    }

    fn namespace_names(&self) -> BTreeMap<NamespaceId, Arc<str>> {
        self.host.catalog().access.namespaces().map(|(name, namespace)| (namespace.id, name.clone())).collect()
    }
}

impl PeerRequest for ListConnections {
    const NAME: &'static str = "connections";
    type Answer = Part<Connection>;

    async fn answer(&self, admin: &Admin) -> Result<Part<Connection>> {
        let namespace = self.namespace.as_deref();
        let protocol = self.protocol.as_deref();
        admin.require(Right::Manage)?;
        namespace.map(|name| admin.namespace(name)).transpose()?;
        let names = admin.namespace_names();
        let node = admin.node_id();
        let query = self.query.query()?;
        let mut selector = Selector::new(&query)?;
        let sees_all = admin.has(Right::Monitor);
        for label in admin.host.connections() {
            let Some(home) = names.get(&label.namespace) else { continue };
            let is_wanted =
                namespace.is_none_or(|only| only == &**home) && protocol.is_none_or(|only| only == label.protocol);
            if is_wanted && (sees_all || label.user.as_ref() == Some(&admin.user)) {
                let detail = label.connection.0.to_string();
                selector.offer(Key { detail: &detail, ..Key::within(home, &label.name) }, (home, label.connection));
            }
        }
        let page = selector.finish();
        let views = admin.host.views(page.rows.iter().map(|(_, connection)| *connection).collect()).await;
        let mut views: BTreeMap<_, _> = views.into_iter().map(|view| (view.connection, view)).collect();
        // A connection that has ended meanwhile leaves its page one row short.
        let rows = page
            .rows
            .iter()
            .filter_map(|(home, connection)| Some(row(node, home, views.remove(connection)?)))
            .collect();
        Ok(page.with_rows(rows).into())
    }
}

impl PeerRequest for FindConnection {
    const NAME: &'static str = "connection";
    type Answer = Connection;

    async fn answer(&self, admin: &Admin) -> Result<Connection> {
        let view = admin.view(self.0).await?;
        Ok(row(admin.node_id(), admin.namespace_names().get(&view.namespace).map_or("", |name| name), view))
    }
}

impl PeerRequest for Close {
    const NAME: &'static str = "close";
    type Answer = ();

    async fn answer(&self, admin: &Admin) -> Result<()> {
        let Close { id, reason } = self;
        let view = admin.view(*id).await?;
        if view.user.as_ref() != Some(&admin.user) {
            admin.require(Right::Operate)?;
        }
        admin.trusted("").requester().changed(format_args!("connection {id} from {}", view.peer), "closed");
        admin.host.close_connection(view.connection, reason);
        Ok(())
    }
}

impl PeerRequest for CloseNamespace {
    const NAME: &'static str = "close_namespace";
    type Answer = ();

    async fn answer(&self, admin: &Admin) -> Result<()> {
        admin.require(Right::Administer)?;
        let namespace = Scope::system(&admin.host, &self.0)?.ctx.namespace;
        for label in admin.host.connections().iter().filter(|label| label.namespace == namespace) {
            admin.host.close_connection(label.connection, &format!("vhost '{}' is deleted", self.0));
        }
        Ok(())
    }
}

impl PeerRequest for ListConsuming {
    const NAME: &'static str = "consuming";
    type Answer = Vec<Consuming>;

    async fn answer(&self, admin: &Admin) -> Result<Vec<Consuming>> {
        let scopes = admin.enter_each(self.0.as_deref())?;
        let scopes: BTreeMap<_, _> = scopes.iter().map(|scope| (scope.ctx.namespace, scope)).collect();
        let node = admin.node_id();
        let mut found = Vec::new();
        let mut labels = admin.host.connections();
        labels.retain(|label| label.has_channels && scopes.contains_key(&label.namespace));
        for view in admin.host.views(labels.iter().map(|label| label.connection).collect()).await {
            let Some(scope) = scopes.get(&view.namespace) else { continue };
            found.extend(view.client.consumers.iter().map(|consumer| Consuming {
                connection: view.connection.0,
                id: consumer.id.0,
                namespace: view.namespace.0,
                tag: consumer.tag.clone(),
                arguments: scope.dialect().decode_arguments(&consumer.arguments),
                client: admin.may_see(&view).then(|| ConsumerClient {
                    connection_id: view.connection.0,
                    node,
                    connection_name: view.name(),
                    channel: consumer.channel,
                    user: view.user.as_deref().map(str::to_owned),
                    peer: view.peer.into(),
                }),
                stream: consumer.reader.as_ref().map(|reader| reader.topic.clone()),
                stream_prefetch: consumer.reader.as_ref().map_or(0, |reader| reader.prefetch),
                stream_unacked: consumer.reader.as_ref().map_or(0, |reader| reader.unacked),
            }));
        }
        Ok(found)
    }
}

fn consumer_row(key: Key<'_>, (_, stats, settings): Found<'_>, known: Option<&Consuming>) -> Consumer {
    Consumer {
        namespace: key.namespace.to_owned(),
        queue: key.name.to_owned(),
        tag: known.map(|known| known.tag.clone()).unwrap_or_default(),
        client: known.and_then(|known| known.client.clone()),
        acknowledges: !stats.no_ack,
        exclusive: stats.exclusive,
        active: stats.is_active,
        single_active: settings.as_ref().is_some_and(|settings| settings.single_active),
        arguments: known.map(|known| known.arguments.clone()).unwrap_or_default(),
        ack_timeout_ms: settings.and_then(|settings| settings.lease_ms_max),
        prefetch: stats.records_max,
        unacknowledged: stats.leases,
    }
}

fn offer_consumer<'a>(selector: &mut Selector<'_, Found<'a>>, queue: &str, found: Found<'a>) {
    let scope = found.0;
    let detail = format!("{:020}{:020}", found.1.connection.0, found.1.consumer.0);
    selector.offer(Key { detail: &detail, ..Key::within(&scope.name, queue) }, found);
}

fn reader_stats(reader: &Consuming) -> ConsumerStats {
    ConsumerStats {
        connection: ConnectionId(reader.connection),
        consumer: ConsumerId(reader.id),
        priority: 0,
        no_ack: false,
        exclusive: false,
        records_max: Some(reader.stream_prefetch),
        leases: reader.stream_unacked,
        is_active: true,
    }
}

async fn consumed_queues(scope: &Scope) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let keep = |name: &str, count| names.extend((count > 0).then(|| name.to_owned()));
    scope.index_queues(Some(QueueMeasure::Consumers), keep).await?;
    Ok(names)
}

pub(super) fn row(node: u32, namespace: &str, view: ConnectionView) -> Connection {
    let channels = view.client.channels.iter().map(|channel| Channel {
        number: channel.number,
        confirming: channel.is_confirming,
        transactional: channel.is_transactional,
        consumers: channel.consumers as u64,
        unacknowledged: channel.unacked as u64,
        unconfirmed: channel.unconfirmed as u64,
        prefetch: channel.prefetch,
        shared_prefetch: channel.shared_prefetch,
    });
    let contract::view::ClientStats { acks, compression, batches, records, polls, unlimited_consumers } =
        view.client.client_stats;
    let compression = compression.map(str::to_owned);
    Connection {
        id: view.connection.0,
        node,
        name: view.name(),
        protocol: view.protocol.to_owned(),
        listener: view.listener.to_string(),
        namespace: namespace.to_owned(),
        user: view.user.as_deref().map(str::to_owned),
        mechanism: view.client.mechanism,
        peer: view.peer.into(),
        local: view.local.into(),
        tls: view.is_tls,
        connected_at_ms: view.since_ms,
        blocked: view.client.is_blocked,
        throttled_by: view.throttled_by.map(str::to_owned),
        in_rate: view.rates.messages_in,
        out_rate: view.rates.messages_out,
        bytes_in_rate: view.rates.bytes_in,
        bytes_out_rate: view.rates.bytes_out,
        client_name: view.client.name,
        software: view.client.software,
        client_stats: ClientStats { acks, compression, batches, records, polls, unlimited_consumers },
        client_properties: view.client.properties,
        tuning: view.client.tuning.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
        channels: channels.collect(),
    }
}
