// SPDX-License-Identifier: Apache-2.0
//! `/api/vhost-limits` and `/api/user-limits`. A limit that the node would not enforce is refused.

use super::body::missing;
use super::{Answer, Body, Request, done, not_found};
use ops::admin::limits::{Limited, Limits, NewLimits};
use ops::admin::{AdminError, Query, Result};
use serde_json::{Value, json};

pub const CONNECTIONS_MAX: &str = "max-connections";

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let (admin, is_user) = (request.admin, path.first() == Some(&"user-limits"));
    match (request.verb, path) {
        ("GET", [_] | [_, _]) => {
            let (owner, all) = match is_user {
                true => ("user", admin.users(&Query::all())?.map(|user| (user.name, user.limits))),
                false => ("vhost", admin.namespaces(&Query::all())?.map(|vhost| (vhost.name, vhost.limits))),
            };
            let mut rows = Vec::new();
            for (name, limits) in all.rows {
                if limits.connections_max.is_some() && path.get(1).is_none_or(|only| *only == name) {
                    rows.push((name.clone(), json!({ owner: name, "value": value(&limits) })));
                }
            }
            request.listing.list_named(&rows, Value::clone).await
        }
        ("PUT" | "DELETE", [_, name, CONNECTIONS_MAX]) => {
            let limits =
                if request.verb == "PUT" { read(request.body, "value")? } else { NewLimits { connections_max: None } };
            let limited = if is_user { Limited::User(name) } else { Limited::Namespace(name) };
            admin.set_limits(limited, &limits).await.map(done)
        }
        ("PUT" | "DELETE", [_, _, other]) => {
            Err(AdminError::invalid(format!("{other} is not supported: the only limit is {CONNECTIONS_MAX}")))
        }
        _ => Err(not_found()),
    }
}

/// Reads the connection limit from `field`. A negative number means no limit.
pub fn read(body: Body<'_>, field: &str) -> Result<NewLimits> {
    let value: i64 = body.scalar(field)?.ok_or_else(|| missing(field))?;
    Ok(NewLimits { connections_max: value.try_into().ok() })
}

pub fn value(limits: &Limits) -> Value {
    limits.connections_max.map_or_else(|| json!({}), |max| json!({ CONNECTIONS_MAX: max }))
}
