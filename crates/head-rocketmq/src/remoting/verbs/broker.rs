// SPDX-License-Identifier: Apache-2.0
//! The broker as operators see it: the cluster, settings, and the name server's key-value store.

use super::call::Call;
use super::json::{self, respond};
use crate::coordinator::Verb;
use crate::errors::Error;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::routes::MASTER_ID;
use crate::remoting::wire::{Frame, code};
use crate::settings::Settings;
use crate::support::{self, Subject};
use crate::tunables::Tunable;
use contract::support::Support;
use kernel::auth::{Action, Resource};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Tools look up the address of every name in a route. The cluster has one member without replicas, so a command for
/// the whole cluster runs once.
pub(super) async fn cluster(call: Call) -> Response {
    let settings = &*call.broker.settings;
    let catalog = call.broker.catalog();
    let routes = call.routes(&catalog);
    let deputies = routes.others().map(|other| (routes.name(other), json::deputy_data(settings, routes, other)));
    let master = json::broker(settings, settings.broker_name, [(MASTER_ID, routes.first_address())]);
    let first = (settings.broker_name.to_owned(), master);
    respond(json!({
        "brokerAddrTable": Value::from_iter([first].into_iter().chain(deputies)),
        "clusterAddrTable": {settings.cluster_name: [settings.broker_name]},
    }))
}

pub(super) async fn config(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::DescribeSettings)?;
    let mut config = fixed_config(&call.broker.settings);
    for tunable in Tunable::ALL {
        config.insert(tunable.name(), tunable.show(call.broker.tuned(tunable).await?));
    }
    let lines: Vec<String> = config.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    Ok(respond(lines.concat())?.with("version", "{}"))
}

/// Applies all changes or none. Setting a fixed value to itself succeeds, so setup scripts keep working.
pub(super) async fn update_config(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::AlterSettings)?;
    let fixed = fixed_config(&call.broker.settings);
    let table = BTreeMap::from_iter(support::entries(Subject::Broker).map(|entry| (entry.name, entry)));
    let mut changes = Vec::new();
    for (name, value) in String::from_utf8_lossy(&call.request.body).lines().filter_map(|line| line.split_once('=')) {
        if let Some(tunable) = Tunable::ALL.into_iter().find(|tunable| tunable.name() == name) {
            let value = tunable.parse(value).ok_or_else(|| Error::Invalid(format!("{name} cannot be {value}")))?;
            changes.retain(|(earlier, _)| *earlier != tunable);
            changes.push((tunable, value));
            continue;
        }
        let reason = match (table.get(name).map(|entry| (entry, entry.support)), fixed.get(name)) {
            (_, Some(present)) if present == value => continue,
            (Some((_, Support::Harmless(_))), None) => continue,
            (Some((entry, Support::Refused(_))), None) if entry.is_default(value) => continue,
            (Some((_, Support::Implemented(text) | Support::Harmless(text) | Support::Refused(text))), _) => text,
            (None, _) => "Apache RocketMQ 5.5 has no such setting.",
        };
        return Err(Refusal::unsupported(format_args!("changing {name} is")).because(reason));
    }
    call.broker.coordinate::<()>(Verb::Tune(changes)).await?;
    Ok(Frame::success())
}

pub(super) async fn value(call: Call) -> Response {
    let value = table(&call).await?.remove(call.text("key")?).ok_or_else(no_item)?;
    Ok(Frame::success().with("value", value))
}

pub(super) async fn values(call: Call) -> Response {
    let table = Some(table(&call).await?).filter(|table| !table.is_empty()).ok_or_else(no_item)?;
    respond(json!({"table": table}))
}

pub(super) async fn put_value(call: Call) -> Response {
    change_value(&call, Some(call.text("value")?.to_owned())).await
}

pub(super) async fn delete_value(call: Call) -> Response {
    change_value(&call, None).await
}

async fn table(call: &Call) -> Result<BTreeMap<String, String>, Error> {
    call.broker.coordinate(Verb::Values { table: call.text("namespace")?.to_owned() }).await
}

async fn change_value(call: &Call, value: Option<String>) -> Response {
    let table = call.text("namespace")?.to_owned();
    let key = call.text("key")?.to_owned();
    call.broker.coordinate::<()>(Verb::PutValue { table, key, value }).await?;
    Ok(Frame::success())
}

fn no_item() -> Refusal {
    Refusal::new(code::QUERY_NOT_FOUND, "No config item")
}

/// The broker's behaviour under the names of Apache's settings.
fn fixed_config(settings: &Settings) -> BTreeMap<&'static str, String> {
    let always_on = [
        "enableMixedMessageType",
        "enablePropertyFilter",
        "filterSupportRetry",
        "litePullMessageEnable",
        "longPollingEnable",
        "messageIndexEnable",
        "recallMessageEnable",
        "timerWheelEnable",
        "traceTopicEnable",
        "useServerSideResetOffset",
    ];
    let values = [
        ("brokerClusterName", settings.cluster_name.to_owned()),
        ("brokerName", settings.broker_name.to_owned()),
        ("brokerId", "0".to_owned()),
        ("brokerIP1", settings.store_host.ip().to_string()),
        ("listenPort", settings.store_host.port().to_string()),
        ("namesrvAddr", settings.address.clone()),
        ("brokerPermission", "6".to_owned()),
        ("brokerRole", "ASYNC_MASTER".to_owned()),
        ("filterServerNums", "0".to_owned()),
        ("slaveReadEnable", "false".to_owned()),
        ("useTLS", "false".to_owned()),
        ("flushDiskType", "SYNC_FLUSH".to_owned()),
        ("channelExpiredTimeout", settings.declared.idle_ms_max.to_string()),
        ("fileReservedTime", settings.declared.retention_ms.div_ceil(3_600_000).to_string()),
        ("maxMessageSize", settings.declared.body_bytes_max.to_string()),
        ("messageDelayLevel", settings.declared.delay_levels_text()),
        ("msgTraceTopicName", crate::topics::TRACE.to_owned()),
        ("timerMaxDelaySec", (settings.declared.delay_ms_max / 1000).to_string()),
    ];
    values.into_iter().chain(always_on.map(|name| (name, true.to_string()))).collect()
}
