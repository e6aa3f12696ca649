// SPDX-License-Identifier: Apache-2.0
//! `/api/policies` and `/api/operator-policies`.

use super::body::Body;
use super::request::{Answer, Request, done, merged, not_found, saved};
use ops::admin::Result;
use ops::admin::policies::{NewPolicy, Policy, PolicyKind};
use serde_json::{Value, json};
use std::future::ready;

pub async fn serve(request: &Request<'_>, kind: PolicyKind, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    match (request.verb, path) {
        ("GET", [] | [_]) => {
            listing.list(&[], |query| ready(admin.policies(path.first().copied(), kind, &query)), row).await
        }
        ("GET", [vhost, name]) => listing.one(row(&admin.policy(vhost, kind, name)?)),
        ("PUT", [vhost, name]) => admin.set_policy(vhost, kind, name, read(request.body)?).await.map(saved),
        ("DELETE", [vhost, name]) => admin.delete_policy(vhost, kind, name).await.map(done),
        _ => Err(not_found()),
    }
}

pub fn read(body: Body<'_>) -> Result<NewPolicy> {
    Ok(NewPolicy {
        pattern: body.required("pattern")?.to_owned(),
        apply_to: body.owned("apply-to"),
        priority: body.scalar("priority")?,
        definition: body.fields("definition")?.unwrap_or_default(),
    })
}

/// Returns a policy without its vhost and name.
pub fn value(policy: &Policy) -> Value {
    let Policy { pattern, apply_to, priority, definition, .. } = policy;
    json!({ "pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition })
}

pub fn row(policy: &Policy) -> Value {
    merged(value(policy), json!({ "vhost": policy.namespace, "name": policy.name }))
}
