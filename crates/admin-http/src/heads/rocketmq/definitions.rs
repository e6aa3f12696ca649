// SPDX-License-Identifier: Apache-2.0
//! The sections of the definitions with RocketMQ's dynamic broker settings and its subscription groups.

use super::runner::translate;
use head_rocketmq::coordinator::{NUMBER, Verb, read_answer};
use head_rocketmq::groups::{GroupSettings, TopicTerms, check_name};
use head_rocketmq::tunables::Tunable;
use kernel::{Command, Reply};
use model::TopicId;
use ops::admin::definitions::{Effect, Found, NoFields, Object, Role, Section, Shape, parse};
use ops::admin::{Admin, AdminError, Result, Scope};
use ops::pending;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PERMANENT: &str = "RocketMQ's settings can be changed, but not removed";

/// A group's terms by the name of their topic.
type Terms = BTreeMap<String, TopicTerms>;

pub static SETTINGS: Section = Section {
    shape: Shape { extra: &["name", "value"], ..Shape::NAMED },
    check: |it| tuning(it).and(Section::parses::<NoFields>(it)),
    list: pending!(|admin, namespace| {
        let all: Vec<(Tunable, u64)> = ask(&admin.enter(namespace)?, Verb::Tunings).await?;
        let rows =
            all.into_iter().map(|(tunable, value)| json!({ "name": tunable.name(), "value": tunable.show(value) }));
        Ok(rows.map(|row| Found { row, role: Role::Protected(PERMANENT) }).collect())
    }),
    compare: Section::safe,
    put: pending!(|it| ask(&it.admin.enter_audited(&it.namespace)?, Verb::Tune(vec![tuning(it)?]))
        .await
        .map(|()| None)),
    loss: Section::no_loss,
    delete: pending!(|_| Err(AdminError::invalid(PERMANENT))),
};

pub static GROUPS: Section = Section {
    shape: Shape {
        extra: &["name", "topics"],
        defaults: || group_row(None, &GroupSettings::default(), &Terms::new()),
        ..Shape::NAMED
    },
    check: |it| check_name(it.name()).map_err(translate).and(check_known(&it.row, &respelled(it)?)),
    list: pending!(|admin, namespace| groups(admin, namespace).await),
    compare: pending!(|it| {
        it.row = respelled(it)?;
        if let Some(topics) = it.row["topics"].as_object_mut() {
            topics.retain(|_, terms| *terms != json!(TopicTerms::default()));
        }
        Ok(Effect::Safe)
    }),
    put: pending!(|it| put_group(it).await.map(|()| None)),
    loss: Section::no_loss,
    delete: pending!(|it| {
        let verb = Verb::DeleteGroup { group: it.name().to_owned(), with_offsets: false };
        ask(&it.admin.enter_audited(&it.namespace)?, verb).await
    }),
};

fn tuning(object: &Object) -> Result<(Tunable, u64)> {
    let tunable = Tunable::ALL.into_iter().find(|tunable| tunable.name() == object.name());
    let tuning = tunable.and_then(|tunable| Some((tunable, tunable.parse(object.text("value"))?)));
    tuning.ok_or_else(|| AdminError::invalid("the setting is unknown, or cannot have this value"))
}

fn group_row(name: Option<&str>, settings: &GroupSettings, terms: &Terms) -> Value {
    let mut row = json!(settings);
    row["topics"] = json!(terms);
    if let Some(name) = name {
        row["name"] = name.into();
    }
    row
}

fn respelled(group: &Object) -> Result<Value> {
    Ok(group_row(Some(group.name()), &group.request()?, &parse(&group.row["topics"])?))
}

/// The stored types skip unknown fields, which RocketMQ's tools send. The depth of those types bounds the recursion.
fn check_known(given: &Value, parsed: &Value) -> Result<()> {
    given.as_object().into_iter().flatten().try_for_each(|(field, value)| match parsed.get(field) {
        Some(known) => check_known(value, known),
        None => Err(AdminError::invalid(format!("unknown field `{field}`"))),
    })
}

async fn groups(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let mut all = Vec::new();
    for (group, settings) in ask::<BTreeMap<String, GroupSettings>>(&scope, Verb::Groups).await? {
        let mut by_id: Vec<([u8; 16], TopicTerms)> = ask(&scope, Verb::AllTerms { group: group.clone() }).await?;
        by_id.retain(|(_, terms)| *terms != TopicTerms::default());
        let named = |(id, terms)| Some((scope.catalog().by_id(&scope.ctx, TopicId(id))?.name.to_string(), terms));
        let terms: Terms = by_id.into_iter().filter_map(named).collect();
        let is_plain = settings == GroupSettings::default() && terms.is_empty();
        let role = if is_plain { Role::Protected("its consumers may have created it") } else { Role::Declared };
        all.push(Found { row: group_row(Some(&group), &settings, &terms), role });
    }
    Ok(all)
}

async fn put_group(object: &Object) -> Result<()> {
    let scope = object.admin.enter_audited(&object.namespace)?;
    let group = || object.name().to_owned();
    ask::<()>(&scope, Verb::PutGroup { group: group(), settings: object.request()? }).await?;
    let mut all: Terms = parse(&object.row["topics"])?;
    for (topic, _) in object.current["topics"].as_object().into_iter().flatten() {
        all.entry(topic.clone()).or_default();
    }
    for (topic, terms) in all {
        let topic_id = scope.catalog().by_name(&scope.ctx, &topic).map(|topic| topic.id.0);
        let topic_id = topic_id.ok_or_else(|| AdminError::not_found("topic", &topic))?;
        ask::<()>(&scope, Verb::PutTerms { group: group(), topic_id, terms }).await?;
    }
    Ok(())
}

async fn ask<A: DeserializeOwned>(scope: &Scope, verb: Verb) -> Result<A> {
    let command = Command::Coordinator { which: NUMBER, input: verb.encode(&[]) };
    let Reply::Coordinated(answer) = scope.ask(command).await? else { return Err(AdminError::wrong_reply()) };
    Ok(read_answer(&answer?).map_err(translate)?.0)
}
