// SPDX-License-Identifier: Apache-2.0
//! The sections of central settings, SQL, links and alerts.

use super::{Effect, Found, NoFields, Object, Role, Section, Shape, picked, without};
use crate::admin::alerts::{AlertRuleChange, NewAlertChannel};
use crate::admin::links::LinkDeletion;
use crate::admin::links::shapes::LinkDefinition;
use crate::admin::loss::Loss;
use crate::admin::settings::{Central, SettingsChange};
use crate::admin::sql_jobs::{JobAction, Name, dependents, home_shard};
use crate::admin::{Admin, AdminError, Query, Result};
use crate::alerts::{AlertSeverity, built_in_rules};
use contract::settings::Value as SettingValue;
use serde_json::json;
use service_sql::message::Request;
use sql_api::job::{Definition, Kind, State};

/// A lower value of these settings erases records.
const RETENTIONS: [&str; 2] = ["audit.bytes_max", "trace.bytes_max"];

pub static SETTINGS: Section = Section {
    shape: Shape { extra: &["name", "value"], defaults: || json!({ "value": "" }), ..Shape::OF_BROKER },
    check: |it| Section::parses::<NoFields>(it).and(it.admin.checked_setting(it.name(), it.text("value")).map(drop)),
    list: pending!(|admin, _| {
        let values = Central::read(&admin.host.catalog().access.documents)?.values;
        Ok(values.iter().map(|(name, value)| Found::declared(json!({ "name": name, "value": value }))).collect())
    }),
    compare: pending!(|it| compare_setting(it)),
    put: pending!(|it| change_setting(it, Some(it.text("value").to_owned())).await.map(|()| None)),
    loss: Section::no_loss,
    delete: pending!(|it| change_setting(it, None).await),
};

pub static SQL_OBJECTS: Section = Section {
    shape: Shape { extra: &["name", "owner", "paused"], defaults: || json!({ "paused": false }), ..Shape::NAMED },
    // Workers of other versions send this request, which therefore tolerates unknown fields.
    check: |it| {
        let known = json!(it.request::<Definition>()?);
        match it.request::<crate::admin::Fields>()?.keys().find(|field| known.get(field).is_none()) {
            Some(field) => Err(AdminError::invalid(format!("unknown field `{field}`"))),
            None => Ok(()),
        }
    },
    list: pending!(|admin, namespace| sql_objects(admin, namespace, |kind| kind != Kind::Table).await),
    compare: pending!(|it| match it.is_new() {
        true => Ok(Effect::Safe),
        false => Ok(Effect::Refused("a statement cannot change: drop the object, and create it again with SQL")),
    }),
    put: pending!(|it| {
        it.admin.create_sql_object(&it.namespace, it.name(), it.request()?, it.owner()).await?;
        pause_job(it, &Name::statement(it.name())).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.drop_sql_object(&it.namespace, &Name::statement(it.name())).await),
};

pub static TABLES: Section = Section {
    shape: Shape {
        identity: &["topic"],
        extra: &["topic", "owner", "paused"],
        defaults: || json!({ "paused": false }),
        ..Shape::NAMED
    },
    check: Section::parses::<NoFields>,
    list: pending!(|admin, namespace| sql_objects(admin, namespace, |kind| kind == Kind::Table).await),
    compare: Section::safe,
    put: pending!(|it| {
        it.admin.enable_table(&it.namespace, it.text("topic"), it.owner()).await?;
        pause_job(it, &Name::table(it.text("topic"))).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.drop_sql_object(&it.namespace, &Name::table(it.text("topic"))).await),
};

pub static LINKS: Section = Section {
    shape: Shape { secrets: &["remote_password", "tls_key"], ..Shape::OWNED },
    check: |it| match it.request::<LinkDefinition>()?.local_user {
        Some(_) => Err(AdminError::invalid("the field local_user is called owner here")),
        None => Ok(()),
    },
    list: pending!(|admin, namespace| {
        let mut all = Vec::new();
        for listed in admin.links(Some(namespace), &Query::all()).await?.rows {
            let mut row = json!(admin.link(namespace, &listed.name).await?.definition);
            row["name"] = listed.name.into();
            row["owner"] = row["local_user"].take();
            let role = match listed.role {
                _ if listed.accepted => Role::Implicit,
                Some(_) => Role::Protected("the file of the other site lacks a mirror's link"),
                None => Role::Declared,
            };
            all.push(Found { row, role });
        }
        Ok(all)
    }),
    compare: Section::safe,
    put: pending!(|it| put_link(it).await),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_link(&it.namespace, it.name(), LinkDeletion::IfCaughtUp).await),
};

pub static ALERT_RULES: Section = Section {
    shape: Shape { defaults: || json!({ "namespace": "", "pattern": "*", "enabled": true }), ..Shape::OF_BROKER },
    check: Section::parses::<AlertRuleChange>,
    list: pending!(|admin, _| {
        let built_in = built_in_rules();
        let all = admin.alert_rules(&Query::all())?.map(|rule| Found {
            role: if built_in.contains(&rule) { Role::Implicit } else { Role::Declared },
            row: without(json!(rule), &["built_in"]),
        });
        Ok(all.rows)
    }),
    compare: pending!(|it| {
        if let Some(threshold) = it.row["threshold"].as_f64() {
            it.row["threshold"] = threshold.into();
        }
        Ok(Effect::Safe)
    }),
    put: pending!(|it| it.admin.save_alert_rule(it.name(), it.request()?).await.map(|_| None)),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_alert_rule(it.name()).await),
};

pub static ALERT_CHANNELS: Section = Section {
    shape: Shape {
        extra: &["name", "signed"],
        defaults: || json!({ "severity_min": AlertSeverity::Warning, "signed": false }),
        secrets: &["url", "secret"],
        ..Shape::OF_BROKER
    },
    check: |it| channel(it, String::new()).map(drop),
    list: pending!(|admin, _| {
        let all = admin.alert_channels(&Query::all())?;
        Ok(all.map(|it| Found::declared(picked(&it, &["name", "kind", "severity_min", "signed"]))).rows)
    }),
    compare: pending!(|it| {
        if it.row["kind"] == "webhook" || it.secrets.contains_key("secret") {
            it.row["signed"] = true.into();
        }
        Ok(Effect::Safe)
    }),
    put: pending!(|it| {
        let secret = if it.row["signed"] == true { Some(it.required_secret("secret")?) } else { None };
        let channel = NewAlertChannel { secret, ..channel(it, it.required_secret("url")?)? };
        it.admin.save_alert_channel(it.name(), channel).await.map(|_| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_alert_channel(it.name()).await),
};

fn compare_setting(object: &mut Object) -> Result<Effect> {
    object.row["value"] = object.admin.checked_setting(object.name(), object.text("value"))?.into();
    let kind = object.admin.declared_setting(object.name())?.kind;
    let mut settings = object.admin.settings()?.settings.into_iter();
    let present = settings.find(|it| it.name == object.name() && RETENTIONS.contains(&object.name()));
    Ok(match (present.map(|it| kind.read(&it.value)), kind.read(object.text("value"))) {
        (None, _) => Effect::Safe,
        (Some(Ok(SettingValue::Number(old))), Ok(SettingValue::Number(new))) if new >= old => Effect::Safe,
        _ => Effect::Shortens(Loss::default()),
    })
}

async fn change_setting(object: &Object, value: Option<String>) -> Result<()> {
    let revision = Central::read(&object.admin.host.catalog().access.documents)?.revision;
    let values = [(object.name().to_owned(), value)].into();
    object.admin.change_settings(&SettingsChange { revision, values, comment: "definitions apply".into() }).await?;
    Ok(())
}

async fn sql_objects(admin: &Admin, namespace: &str, is_wanted: fn(Kind) -> bool) -> Result<Vec<Found>> {
    let mut listed = home_shard::objects(&admin.enter(namespace)?, &Request::List).await?;
    listed.retain(|shown| is_wanted(shown.object.definition.kind));
    let mut all = Vec::new();
    for shown in dependents::in_order_of_creation(listed) {
        let name = shown.object.name;
        let mut row = json!({ "topic": name });
        if shown.object.definition.kind != Kind::Table {
            // A list lacks the plans.
            row = json!(admin.sql_object(namespace, &Name::statement(&name)).await?.definition);
            row["name"] = name.into();
        }
        row["owner"] = shown.object.owner.into();
        row["paused"] = json!(shown.object.state == Some(State::Paused));
        all.push(Found {
            row,
            role: if shown.is_orphan { Role::Broken("its owner was deleted") } else { Role::Declared },
        });
    }
    Ok(all)
}

async fn pause_job(object: &Object, name: &Name) -> Result<()> {
    if object.row["paused"] == true {
        object.admin.control_sql_job(&object.namespace, name, JobAction::Pause).await?;
    }
    Ok(())
}

/// A new link starts paused unless its row says otherwise, so a test broker with the file of production dials nobody.
async fn put_link(object: &Object) -> Result<Option<&'static str>> {
    let mut link: LinkDefinition = object.request()?;
    let starts_paused = object.is_new() && link.paused != Some(false);
    link.paused = starts_paused.then_some(true);
    link.local_user = object.owner().map(str::to_owned);
    // Otherwise a person who may only edit the file could send the stored password to another address.
    let has_login = object.current["remote_user"].is_string() && object.row["remote_user"] != "";
    if has_login && ["addresses", "mechanism", "tls", "tls_ca", "tls_server_name"].iter().any(|it| object.differs(it)) {
        link.remote_password = Some(object.required_secret("remote_password")?);
    } else if object.differs("remote_user") {
        link.remote_password = object.secret("remote_password")?;
    }
    if object.differs("tls_certificate") && !object.text("tls_certificate").is_empty() {
        link.tls_key = Some(object.required_secret("tls_key")?);
    }
    object.admin.save_link(&object.namespace, object.name(), link).await?;
    Ok(starts_paused.then_some("the link is paused; check its secrets, and run `polylog link resume`"))
}

fn channel(object: &Object, url: String) -> Result<NewAlertChannel> {
    let mut request: serde_json::Value = object.request()?;
    request["url"] = url.into();
    super::parse(&request)
}
