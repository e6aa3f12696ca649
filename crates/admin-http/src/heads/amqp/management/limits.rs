// SPDX-License-Identifier: Apache-2.0
//! `/api/vhost-limits` and `/api/user-limits`: RabbitMQ's view of the node's quotas.

use super::body::Body;
use super::body::missing;
use super::request::{Answer, Request, done, not_found};
use kernel::auth::quotas::Measure;
use ops::admin::limits::{Limited, Limits};
use ops::admin::{AdminError, Query, Result};
use serde_json::{Number, Value, json};

type Names = [(&'static str, Measure); 2];

pub const OF_USERS: Names = [("max-connections", Measure::Connections), ("max-channels", Measure::Channels)];
pub const OF_VHOSTS: Names = [("max-connections", Measure::Connections), ("max-queues", Measure::Queues)];

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let admin = request.admin;
    let is_user = path.first() == Some(&"user-limits");
    match (request.verb, path) {
        ("GET", [_] | [_, _]) => {
            let (owner, all) = match is_user {
                true => ("user", admin.users(&Query::all())?.map(|user| (user.name, user.limits))),
                false => ("vhost", admin.namespaces(&Query::all())?.map(|vhost| (vhost.name, vhost.limits))),
            };
            let mut rows = Vec::new();
            for (name, limits) in all.rows {
                let limits = value(if is_user { OF_USERS } else { OF_VHOSTS }, &limits);
                if !limits.is_empty() && path.get(1).is_none_or(|only| *only == name) {
                    rows.push((name.clone(), json!({ owner: name, "value": limits })));
                }
            }
            request.listing.list_named(&rows, Value::clone).await
        }
        ("PUT" | "DELETE", [_, name, limit]) => {
            let limited = if is_user { Limited::User(name) } else { Limited::Namespace(name) };
            let measure = known_measure(limited, limit)?;
            let amount = if request.verb == "PUT" { read(request.body, "value")? } else { None };
            admin.change_limits(limited, &[(measure, amount)].into()).await.map(done)
        }
        _ => Err(not_found()),
    }
}

/// Translates RabbitMQ's name of a limit. Returns `None` if RabbitMQ has no such limit for this kind of owner.
pub fn measure(limited: Limited<'_>, limit: &str) -> Option<String> {
    let names = if matches!(limited, Limited::User(_)) { OF_USERS } else { OF_VHOSTS };
    names.iter().find(|(name, _)| *name == limit).map(|(_, measure)| measure.name().to_owned())
}

pub fn known_measure(limited: Limited<'_>, limit: &str) -> Result<String> {
    measure(limited, limit).ok_or_else(|| AdminError::invalid(format!("unknown limit {limit}")))
}

/// Reads an amount from `field`. A negative number means no limit.
pub fn read(body: Body<'_>, field: &str) -> Result<Option<Number>> {
    let value: i64 = body.scalar(field)?.ok_or_else(|| missing(field))?;
    Ok((value >= 0).then(|| value.into()))
}

/// Returns the limits that RabbitMQ has names for.
pub fn value(names: Names, limits: &Limits) -> Limits {
    let entry = |(name, measure): (&str, Measure)| Some((name.to_owned(), limits.get(measure.name())?.clone()));
    names.into_iter().filter_map(entry).collect()
}
