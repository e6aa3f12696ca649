// SPDX-License-Identifier: Apache-2.0
//! The administration of consumer groups.

use super::call::Call;
use super::json::{self, respond};
use crate::errors::Error;
use crate::groups::{GroupSettings, TopicTerms};
use crate::remoting::refusal::Response;
use crate::remoting::wire::Frame;
use crate::support::{self, Subject};
use kernel::auth::Action;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupConfig {
    group_name: String,
    /// The attributes are changes: a name begins with `+` or `-`.
    #[serde(flatten)]
    settings: GroupSettings,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListBody {
    group_config_list: Vec<GroupConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ModeBody {
    topic: String,
    consumer_group: String,
    mode: String,
}

pub(super) async fn config(call: Call) -> Response {
    let group = call.text("group")?;
    respond(show(group, &call.broker.describe_group(group).await?))
}

pub(super) async fn all_configs(call: Call) -> Response {
    let names = ["subscriptionGroupTable", "groupSeq", "maxGroupNum", "totalGroupNum"];
    let groups = Vec::from_iter(call.broker.groups().await?);
    json::page(&call, names, groups, |(group, settings)| (group.clone(), show(group, settings)))
}

pub(super) async fn put(call: Call) -> Response {
    put_one(&call, call.body()?).await?;
    Ok(Frame::success())
}

pub(super) async fn put_list(call: Call) -> Response {
    for config in call.body::<ListBody>()?.group_config_list {
        put_one(&call, config).await?;
    }
    Ok(Frame::success())
}

pub(super) async fn delete(call: Call) -> Response {
    let with_offsets = call.is_true("cleanOffset") || call.is_true("removeOffset");
    call.broker.delete_group(call.text("groupName")?, with_offsets).await?;
    Ok(Frame::success())
}

pub(super) async fn forbid(call: Call) -> Response {
    let group = call.text("group")?;
    let topic = call.topic(Action::Describe)?;
    let mut terms = call.broker.topic_terms(group, &topic).await?;
    if call.get("readable").is_some() {
        terms.is_forbidden = !call.is_true("readable");
        call.broker.put_topic_terms(group, &topic, terms).await?;
    }
    respond(json!({"group": group, "topic": topic.name(), "readable": !terms.is_forbidden}))
}

pub(super) async fn set_request_mode(call: Call) -> Response {
    let ModeBody { topic, consumer_group: group, mode } = call.body()?;
    let topic = call.broker.topic(&topic, Action::Describe)?;
    let terms = TopicTerms { pops: mode == "POP", ..call.broker.topic_terms(&group, &topic).await? };
    call.broker.put_topic_terms(&group, &topic, terms).await?;
    Ok(Frame::success())
}

async fn put_one(call: &Call, GroupConfig { group_name, mut settings, others }: GroupConfig) -> Result<(), Error> {
    support::check(Subject::GroupField, |name| support::text_of(others.get(name)?))?;
    // Unchecked: the old attributes never reach the client, and `put_group` asks for the right.
    let old = match call.broker.as_system().describe_group(&group_name).await {
        Err(Error::NoGroup(_)) => GroupSettings::default(),
        found => found?,
    };
    for (name, value) in std::mem::replace(&mut settings.attributes, old.attributes) {
        match name.strip_prefix('-') {
            Some(name) => settings.attributes.remove(name),
            None => settings.attributes.insert(name.trim_start_matches('+').to_owned(), value),
        };
    }
    call.broker.put_group(&group_name, settings).await
}

fn show(group: &str, settings: &GroupSettings) -> Value {
    let mut shown = json!(settings);
    shown["groupName"] = group.into();
    shown
}
