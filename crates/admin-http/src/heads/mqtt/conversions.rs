// SPDX-License-Identifier: Apache-2.0
//! The operations on recordings and on topics of commands. Each of them is one binding (`head_mqtt::conversion`).
//!
//! Invariant: a change binds the new form before it removes the old form. The older binding decides meanwhile, so no
//! message is lost or doubled.

use head_mqtt::conversion::{self, CONVERTER};
use head_mqtt::topic;
use kernel::api::query::{BindingStats, QueueQuery, QueueReport};
use kernel::api::queue::{Bind, QueueError};
use kernel::auth::{Action, Resource};
use kernel::routing::BindError;
use kernel::{Command, Reply};
use model::TopicId;
use ops::admin::definitions::{Found, Object, Section, Shape};
use ops::admin::dialect::OWNER_FIELD;
use ops::admin::listing::{Key, Row, Selector};
use ops::admin::topics::TopicChange;
use ops::admin::{Admin, AdminError, ErrorKind, Page, Query, Result, Saved, Scope};
use ops::pending;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The lists in the definitions. RabbitMQ ignores both.
pub const PARTS: [&str; 2] = [RECORDINGS, "polylog_mqtt_command_topics"];
const RECORDINGS: &str = "polylog_mqtt_recordings";

/// A recording of MQTT messages in a topic.
#[derive(Serialize, JsonSchema)]
pub struct MqttRecording {
    /// The MQTT filter.
    filter: String,
    /// The topic that stores the messages.
    topic: String,
    /// The source of the records' keys.
    key: String,
}

/// Starts a recording, or changes the key of the recording with this filter and topic.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMqttRecording {
    /// An MQTT filter, such as `site/+/temp`.
    filter: String,
    /// The topic that stores the messages. A missing topic is created.
    topic: String,
    /// `client-id` (the default), `name` for the whole MQTT name, or levels from 1, such as `2` or `2,3`.
    key: Option<String>,
    /// The number of partitions, if the topic is new.
    partition_count: Option<u32>,
}

/// Names a recording.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MqttRecordingName {
    /// The MQTT filter.
    filter: String,
    /// The topic that stores the messages.
    topic: String,
}

/// A topic whose records become MQTT messages.
#[derive(Serialize, JsonSchema)]
pub struct MqttCommandTopic {
    /// The topic's name.
    name: String,
    /// The MQTT names that the records may have.
    filter: String,
}

/// Makes a topic a topic of commands, or changes its filter. A missing topic is created.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMqttCommandTopic {
    /// The MQTT names that the records may have. Without it, an existing filter stays, and a new one is `#`.
    filter: Option<String>,
    /// The number of partitions, if the topic is new.
    partition_count: Option<u32>,
}

impl Row for MqttRecording {
    const PLURAL: &'static str = "recordings";
    const KEY: &'static [&'static str] = &["topic", "filter"];
}

impl Row for MqttCommandTopic {
    const PLURAL: &'static str = "command_topics";
    const KEY: &'static [&'static str] = &["name"];
}

pub async fn recordings(admin: &Admin, namespace: &str, query: &Query) -> Result<Page<MqttRecording>> {
    let bindings = bindings(&admin.enter(namespace)?).await?;
    let mut selector = Selector::new(query)?;
    for conversion::Recording { filter, topic, key } in bindings.iter().filter_map(conversion::Recording::of) {
        let row = MqttRecording { filter: filter.clone(), topic: topic.clone(), key: key.to_string() };
        selector.offer(Key { detail: &filter, ..Key::named(&topic) }, row);
    }
    Ok(selector.finish())
}

pub async fn record(admin: &Admin, namespace: &str, new: NewMqttRecording) -> Result<Saved> {
    let scope = admin.enter(namespace)?;
    let key = new.key.as_deref().map(str::parse).transpose().map_err(AdminError::invalid)?.unwrap_or_default();
    let recording = conversion::Recording { filter: new.filter, topic: new.topic, key };
    recording.check().map_err(AdminError::invalid)?;
    let bind = recording.bind();
    let conversion::Recording { filter, topic, key } = &recording;
    require_filter(&scope, filter, Action::Read, "read")?;
    prepare_topic(admin, &scope, topic, Action::Write, new.partition_count).await?;
    let older = recordings_of(&scope, filter, topic).await?;
    let saved = replace(&scope, &bind.source.clone(), bind, older).await?;
    audit(admin, namespace, topic, &format!("records the MQTT filter {filter} with the key {key}"))?;
    Ok(saved)
}

pub async fn remove_recording(admin: &Admin, namespace: &str, name: &MqttRecordingName) -> Result<()> {
    let scope = admin.enter(namespace)?;
    let MqttRecordingName { filter, topic } = name;
    let found = recordings_of(&scope, filter, topic).await?;
    if found.is_empty() {
        return Err(AdminError::not_found(&format!("recording of {filter:?} in topic"), topic));
    }
    unbind_all(&scope, found).await?;
    audit(admin, namespace, topic, &format!("no longer records the MQTT filter {filter}"))
}

pub async fn command_topics(admin: &Admin, namespace: &str, query: &Query) -> Result<Page<MqttCommandTopic>> {
    let bindings = bindings(&admin.enter(namespace)?).await?;
    let mut selector = Selector::new(query)?;
    for conversion::CommandTopic { topic, filter } in bindings.iter().filter_map(conversion::CommandTopic::of) {
        selector.offer(Key::named(&topic), MqttCommandTopic { name: topic.clone(), filter });
    }
    Ok(selector.finish())
}

pub async fn save_command_topic(admin: &Admin, namespace: &str, name: &str, new: NewMqttCommandTopic) -> Result<Saved> {
    let scope = admin.enter(namespace)?;
    let known = bindings(&scope).await?.iter().filter_map(conversion::CommandTopic::of).find(|one| one.topic == name);
    let filter = new.filter.or(known.map(|known| known.filter)).unwrap_or_else(|| "#".to_owned());
    let commands = conversion::CommandTopic { topic: name.to_owned(), filter };
    commands.check().map_err(AdminError::invalid)?;
    require_filter(&scope, &commands.filter, Action::Write, "write")?;
    prepare_topic(admin, &scope, name, Action::Read, new.partition_count).await?;
    let saved = replace(&scope, topic::EXCHANGE, commands.bind(), commands_of(&scope, name).await?).await?;
    audit(admin, namespace, name, &format!("sends commands to the MQTT filter {}", commands.filter))?;
    Ok(saved)
}

pub async fn delete_command_topic(admin: &Admin, namespace: &str, name: &str) -> Result<()> {
    let scope = admin.enter(namespace)?;
    let found = commands_of(&scope, name).await?;
    if found.is_empty() {
        return Err(AdminError::not_found("topic of commands", name));
    }
    unbind_all(&scope, found).await?;
    audit(admin, namespace, name, "no longer sends commands to MQTT")
}

pub static RECORDINGS_SECTION: Section = Section {
    shape: Shape {
        identity: &["topic", "filter"],
        extra: &["owner"],
        defaults: || json!({ "key": "client-id" }),
        ..Shape::NAMED
    },
    check: check_row::<NewMqttRecording>,
    list: pending!(|admin, namespace| rows(&admin.enter(namespace)?, recording_row).await),
    compare: Section::safe,
    put: pending!(|it| record(&it.admin.routing_for(it.owner())?, &it.namespace, it.request()?).await.map(|_| None)),
    loss: Section::no_loss,
    delete: pending!(|it| {
        let NewMqttRecording { filter, topic, .. } = it.request()?;
        remove_recording(&it.admin, &it.namespace, &MqttRecordingName { filter, topic }).await
    }),
};

pub static COMMAND_TOPICS_SECTION: Section = Section {
    shape: Shape { identity: &["topic"], extra: &["topic", "owner"], ..Shape::NAMED },
    check: check_row::<NewMqttCommandTopic>,
    list: pending!(|admin, namespace| rows(&admin.enter(namespace)?, command_topic_row).await),
    compare: Section::safe,
    put: pending!(|it| {
        let admin = it.admin.routing_for(it.owner())?;
        save_command_topic(&admin, &it.namespace, it.text("topic"), it.request()?).await.map(|_| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| delete_command_topic(&it.admin, &it.namespace, it.text("topic")).await),
};

fn check_row<T: serde::de::DeserializeOwned>(object: &Object) -> Result<()> {
    match object.row.get("partition_count") {
        Some(_) => Err(AdminError::invalid("partition_count belongs to the row of the topic")),
        None => Section::parses::<T>(object),
    }
}

fn recording_row(binding: &BindingStats) -> Option<Value> {
    conversion::Recording::of(binding)
        .map(|it| json!({ "topic": it.topic, "filter": it.filter, "key": it.key.to_string() }))
}

fn command_topic_row(binding: &BindingStats) -> Option<Value> {
    conversion::CommandTopic::of(binding).map(|it| json!({ "topic": it.topic, "filter": it.filter }))
}

async fn rows(scope: &Scope, row_of: fn(&BindingStats) -> Option<Value>) -> Result<Vec<Found>> {
    let found = |(binding, owner): (&BindingStats, Option<&str>)| {
        let mut row = row_of(binding)?;
        row["owner"] = owner.into();
        Some(Found::declared(row))
    };
    Ok(report(scope).await?.authored_bindings().filter_map(found).collect())
}

/// RabbitMQ's format holds no topics, so each row has the size of its topic. A key then keeps its partition.
pub async fn export(admin: &Admin, namespace: &str, part: &str) -> Result<Vec<Value>> {
    let scope = admin.enter(namespace)?;
    let found = rows(&scope, if part == RECORDINGS { recording_row } else { command_topic_row }).await?;
    let row = |Found { mut row, .. }| {
        let topic = row["topic"].as_str().and_then(|name| scope.catalog().by_name(&scope.ctx, name).cloned());
        row["partition_count"] = json!(topic.map(|topic| topic.partitions.len()));
        row[OWNER_FIELD] = row["owner"].take();
        if part != RECORDINGS {
            row["name"] = row["topic"].take();
        }
        row.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
        row
    };
    Ok(found.into_iter().map(row).collect())
}

pub async fn import(admin: &Admin, namespace: &str, part: &str, mut row: Value) -> Result<()> {
    let invalid = |error: serde_json::Error| AdminError::invalid(error.to_string());
    if part == RECORDINGS {
        return record(admin, namespace, serde_json::from_value(row).map_err(invalid)?).await.map(drop);
    }
    let name = row.as_object_mut().and_then(|fields| fields.remove("name")).unwrap_or_default();
    let name = name.as_str().ok_or_else(|| AdminError::invalid("a topic of commands needs a name"))?;
    save_command_topic(admin, namespace, name, serde_json::from_value(row).map_err(invalid)?).await.map(drop)
}

async fn bindings(scope: &Scope) -> Result<Vec<BindingStats>> {
    Ok(report(scope).await?.bindings)
}

async fn report(scope: &Scope) -> Result<Box<QueueReport>> {
    match scope.ask(Command::DescribeQueues(QueueQuery::Conversions { converter: CONVERTER })).await? {
        Reply::QueuesDescribed(report) => Ok(report?),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// A change that a crash has interrupted leaves two bindings.
async fn recordings_of(scope: &Scope, filter: &str, topic: &str) -> Result<Vec<Bind>> {
    let bindings = bindings(scope).await?;
    let all = bindings.iter().filter_map(conversion::Recording::of);
    Ok(all.filter(|one| one.filter == filter && one.topic == topic).map(|one| one.bind()).collect())
}

async fn commands_of(scope: &Scope, topic: &str) -> Result<Vec<Bind>> {
    let bindings = bindings(scope).await?;
    let all = bindings.iter().filter_map(conversion::CommandTopic::of);
    Ok(all.filter(|one| one.topic == topic).map(|one| one.bind()).collect())
}

/// Checks the right that the binding needs on MQTT's names.
fn require_filter(scope: &Scope, filter: &str, action: Action, verb: &str) -> Result<()> {
    let namespace = scope.ctx.namespace;
    let keys = topic::key(filter);
    let names = Resource::EveryKey { namespace, topic: topic::exchange(&keys), filter: &keys };
    if scope.ctx.may_as(names, action, format_args!("MQTT topic {filter}")) {
        return Ok(());
    }
    let remedy = format!("polylog rule add USER --allow {verb} --mqtt '{filter}'");
    Err(AdminError::forbidden(format!("the user may not {verb} every MQTT topic that matches {filter:?}: {remedy}")))
}

/// Checks the right that the binding needs on the topic, and only then creates a missing topic.
async fn prepare_topic(admin: &Admin, scope: &Scope, name: &str, action: Action, count: Option<u32>) -> Result<()> {
    scope.host.log_dialect().check_topic_name(scope, name)?;
    if name == topic::EXCHANGE {
        return Err(AdminError::invalid(format!("the topic name {name:?} is reserved")));
    }
    if !scope.ctx.may_topic(name, action) {
        return Err(AdminError::forbidden(format!("the user has no {action:?} permission for topic {name:?}")));
    }
    let exists = || scope.catalog().by_name(&scope.ctx, name).is_some();
    if exists() {
        return Ok(());
    }
    // The broker's default may be compaction, which would keep only the last message of each device.
    let settings = Some([("cleanup.policy".to_owned(), Some("delete".to_owned()))].into());
    match admin.create_topic(&scope.name, name, TopicChange { partition_count: count, settings, indexed: None }).await {
        Err(AdminError { kind: ErrorKind::Conflict, .. }) if exists() => Ok(()),
        created => created,
    }
}

/// `exchange` is MQTT's end of the binding, which no client may have declared yet.
async fn replace(scope: &Scope, exchange: &str, bind: Bind, mut older: Vec<Bind>) -> Result<Saved> {
    let declare = topic::declare(exchange, TopicId::from_random(scope.host.random_bytes()));
    match scope.ask(Command::DeclareExchange(declare)).await? {
        Reply::Exchange(declared) => declared.map_err(in_own_words)?,
        _ => return Err(AdminError::wrong_reply()),
    };
    let created = older.is_empty();
    older.retain(|known| *known != bind);
    change(scope, Command::Bind(bind)).await?;
    unbind_all(scope, older).await?;
    Ok(Saved { created })
}

async fn unbind_all(scope: &Scope, binds: Vec<Bind>) -> Result<()> {
    for bind in binds {
        change(scope, Command::Unbind(bind)).await?;
    }
    Ok(())
}

async fn change(scope: &Scope, command: Command) -> Result<()> {
    match scope.ask(command).await? {
        Reply::Done(done) => done.map(drop).map_err(in_own_words),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// The general texts speak of exchanges and bindings.
fn in_own_words(error: QueueError) -> AdminError {
    match error {
        QueueError::Denied { .. } => AdminError::forbidden("the user lacks a right on the topic or on the MQTT names"),
        QueueError::NoTopic | QueueError::NoQueue => AdminError::conflict("the topic is gone, or is an AMQP stream"),
        QueueError::InUse => AdminError::conflict("another user has made this route; remove it, and create your own"),
        QueueError::Unsupported => AdminError::conflict("the topic shares its name with an exchange of another type"),
        QueueError::Bind(BindError::TooMany { max }) => {
            AdminError::conflict(format!("a vhost has at most {max} recordings and topics of commands"))
        }
        other => other.into(),
    }
}

fn audit(admin: &Admin, namespace: &str, topic: &str, change: &str) -> Result<()> {
    admin.enter_audited(namespace)?.ctx.audit(format_args!("topic {topic}"), change);
    Ok(())
}
