// SPDX-License-Identifier: Apache-2.0
//! The links in a definitions document.
//!
//! A document holds no secret of a link. An import therefore leaves a new link paused, and an existing link alone.
//! A test broker that imports the definitions of a production broker then dials nobody.

use ops::admin::links::shapes::LinkDefinition;
use ops::admin::{Admin, AdminError, Query, Result, Right};
use serde_json::{Value, json};

/// The part of the document, which RabbitMQ ignores.
pub(super) const PART: &str = "polylog_links";

/// The links that this site dials. Only an administrator's export has any.
pub(super) async fn export(admin: &Admin, vhost: Option<&str>) -> Result<Value> {
    let mut rows = Vec::new();
    if admin.has(Right::Administer) {
        for listed in admin.links(vhost, &Query::all()).await?.rows.iter().filter(|link| !link.accepted) {
            let link = admin.link(&listed.namespace, &listed.name).await?;
            let mut definition = json!(LinkDefinition { tls_certificate: None, ..link.definition });
            definition.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
            rows.push(json!({ "vhost": link.namespace, "name": link.name, "definition": definition }));
        }
    }
    Ok(if rows.is_empty() { json!({}) } else { json!({ PART: rows }) })
}

/// Returns the work that remains for the operator, if the link is new.
pub(super) async fn import(admin: &Admin, vhost: &str, name: &str, row: &Value) -> Result<Option<String>> {
    if admin.link(vhost, name).await.is_ok() {
        return Ok(None);
    }
    let definition = serde_json::from_value(row["definition"].clone());
    let definition: LinkDefinition = definition.map_err(|error| AdminError::invalid(error.to_string()))?;
    admin.save_link(vhost, name, LinkDefinition { paused: Some(true), ..definition }).await?;
    Ok(Some(format!("the start of link {name:?} in vhost {vhost:?}: give the link its secrets, and resume it")))
}
