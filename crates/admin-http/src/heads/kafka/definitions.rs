// SPDX-License-Identifier: Apache-2.0
//! The section of the definitions with Kafka's dynamic configs of brokers and groups.

use head_kafka::admin::is_known_broker_config;
use head_kafka::coordinator::configs::{
    Alter, AlterOperation, Answer, Ask, BROKER, CONFIGS as STORE, GROUP, Get, List, Resource,
};
use kernel::{Command, Reply};
use ops::admin::definitions::{Effect, Found, Object, Role, Section, Shape};
use ops::admin::loss::Loss;
use ops::admin::{Admin, AdminError, Result, Scope};
use ops::pending;
use serde::Deserialize;
use serde_json::json;

/// The operations of `IncrementalAlterConfigs`.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// One config of a group, of one broker, or with neither field of all brokers.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    group: Option<String>,
    broker: Option<String>,
    value: String,
}

pub static CONFIGS: Section = Section {
    shape: Shape { identity: &["name", "group", "broker"], ..Shape::NAMED },
    check: |it| match it.request()? {
        Config { group: Some(_), broker: Some(_), .. } => {
            Err(AdminError::invalid("group and broker exclude each other"))
        }
        Config { group: None, .. } if !is_known_broker_config(it.name()) => Err(AdminError::invalid("unknown config")),
        _ => Ok(()),
    },
    list: pending!(|admin, namespace| list(admin, namespace).await),
    compare: pending!(|it| {
        // -1 sets no limit.
        let limit = |text: &str| text.trim().parse().unwrap_or(u64::MAX);
        let current = it.current["value"].as_str();
        let is_safe = match it.name() {
            // Compaction removes superseded records, and its end lets retention remove old records.
            "log.cleanup.policy" => it.text("value").trim() == current.unwrap_or("delete").trim(),
            _ => limit(it.text("value")) >= limit(current.unwrap_or_default()),
        };
        if is_safe {
            return Ok(Effect::Safe);
        }
        Ok(retention_loss(it).await?.map_or(Effect::Safe, Effect::Shortens))
    }),
    put: pending!(|it| alter(it, SET).await.map(|()| None)),
    loss: pending!(|it| Ok(retention_loss(it).await?.unwrap_or_default())),
    delete: pending!(|it| alter(it, DELETE).await),
};

async fn retention_loss(config: &Object) -> Result<Option<Loss>> {
    match config.name().strip_prefix("log.").filter(|name| name.starts_with("retention.") || *name == "cleanup.policy")
    {
        Some(setting) => config.admin.topic_default_loss(&config.namespace, setting).await,
        None => Ok(None),
    }
}

async fn list(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let mut all = Vec::new();
    for (resource_type, field) in [(BROKER, "broker"), (GROUP, "group")] {
        let resources = resources(&scope, resource_type).await?;
        let Answer::Got(got) = ask(&scope, Ask::Get(Get { resources: resources.clone() })).await? else {
            return Err(AdminError::wrong_reply());
        };
        for (resource, stored) in resources.iter().zip(got.found) {
            let resource =
                Some(resource.resource_name.as_str()).filter(|name| resource_type == GROUP || !name.is_empty());
            for setting in stored.settings {
                let is_known = resource_type == GROUP || is_known_broker_config(setting.name.as_str());
                let role =
                    if is_known { Role::Declared } else { Role::Broken("it has no effect, and may be a secret") };
                let row = json!({ field: resource, "name": setting.name.as_str(), "value": setting.value.as_str() });
                all.push(Found { row, role });
            }
        }
    }
    Ok(all)
}

async fn alter(object: &Object, operation: i8) -> Result<()> {
    let Config { group, broker, value } = object.request()?;
    let resource_type = if group.is_some() { GROUP } else { BROKER };
    let resource = Resource { resource_type, resource_name: group.or(broker).unwrap_or_default().into() };
    let operations = vec![AlterOperation { name: object.name().into(), operation, value: Some(value.into()) }];
    let alter = Alter { resource, operations, is_complete: false, validate_only: false };
    send(&object.admin.enter_audited(&object.namespace)?, alter).await?;
    if resource_type == BROKER { object.admin.renew_topic_defaults(&object.namespace).await } else { Ok(()) }
}

/// Uses only requests that release 0.2.0 knows.
pub async fn delete_all(scope: &Scope) -> Result<()> {
    for resource_type in [BROKER, GROUP] {
        for resource in resources(scope, resource_type).await? {
            send(scope, Alter { resource, operations: Vec::new(), is_complete: true, validate_only: false }).await?;
        }
    }
    Ok(())
}

async fn resources(scope: &Scope, resource_type: i8) -> Result<Vec<Resource>> {
    let Answer::Listed(listed) = ask(scope, Ask::List(List { resource_type })).await? else {
        return Err(AdminError::wrong_reply());
    };
    Ok(listed.names.into_iter().map(|resource_name| Resource { resource_type, resource_name }).collect())
}

async fn send(scope: &Scope, alter: Alter) -> Result<()> {
    let Answer::Altered(altered) = ask(scope, Ask::Alter(alter)).await? else { return Err(AdminError::wrong_reply()) };
    altered.error_message.map_or(Ok(()), |text| Err(AdminError::invalid(text.as_str())))
}

async fn ask(scope: &Scope, request: Ask) -> Result<Answer> {
    let command = Command::Coordinator { which: STORE, input: request.encode() };
    let Reply::Coordinated(answer) = scope.ask(command).await? else { return Err(AdminError::wrong_reply()) };
    Answer::decode(answer?).map_err(|_| AdminError::wrong_reply())
}
