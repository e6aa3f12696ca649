// SPDX-License-Identifier: Apache-2.0
//! The reading part of Iceberg's REST catalog, below `/iceberg`: it names the tables and hands out their metadata.
//!
//! A namespace of the catalog is a namespace of the broker, and a table has the name of its topic. The catalog gives
//! no data and no credentials: a reader needs its own way to `tables.url`.
//! Must not know: rights, which belong to `ops::admin`. Source: Apache Iceberg's REST catalog specification.

use crate::answer::{JSON_TYPE, Refused, json, serialized};
use crate::pages::Pages;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use node::table_files::TableFiles;
use ops::admin::sql_jobs::Name;
use ops::admin::{Admin, AdminError, Query, Result, Right};
use ops::text::query;
use serde_json::json;
use sql_api::job::Kind;
use std::sync::Arc;

const ROOT: &str = "/iceberg/v1/";
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

pub fn router() -> Router<Arc<Pages>> {
    let files = Arc::new(TableFiles::default());
    let serve = move |State(pages): State<Arc<Pages>>, request: Request| async move {
        let (head, _) = request.into_parts();
        if !matches!(head.method, Method::GET | Method::HEAD) {
            let why = "this catalog only reads: write to the topic, or use `polylog topic table`";
            let mut response = failure(&head, Refused::new(StatusCode::METHOD_NOT_ALLOWED, why));
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            return response;
        }
        serve(&pages, &files, &head).await.unwrap_or_else(|error| failure(&head, error.into()))
    };
    Router::new().route("/iceberg/v1/{*path}", any(serve))
}

async fn serve(pages: &Pages, files: &TableFiles, head: &Parts) -> Result<Response> {
    let admin = pages.log_in(head).await?;
    admin.require(Right::Connect)?;
    pages.turn(head).await?.run(answer(pages, files, &admin, head)).await
}

async fn answer(pages: &Pages, files: &TableFiles, admin: &Admin, head: &Parts) -> Result<Response> {
    let path = head.uri.path().strip_prefix(ROOT).unwrap_or_default();
    let names = path.split('/').map(query::path_name).collect::<Result<Vec<_>>>()?;
    let namespaces = admin.catalog_namespaces()?;
    let find = |name: &str| namespaces.get(name).ok_or_else(|| AdminError::not_found("namespace", name));
    let response = match names.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["config"] => json(&json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS })),
        ["namespaces"] => {
            let parameters = query::all(head.uri.query().unwrap_or_default()).map_err(AdminError::invalid)?;
            let is_nested = parameters.iter().any(|(name, value)| name == "parent" && !value.is_empty());
            let listed: Vec<_> = namespaces.keys().filter(|_| !is_nested).map(|name| [name]).collect();
            json(&json!({ "namespaces": listed }))
        }
        ["namespaces", name] => find(name).map(|_| json(&json!({ "namespace": [name], "properties": {} })))?,
        ["namespaces", name, "tables"] => {
            let objects = admin.sql_objects(find(name)?, &Query::all()).await?.rows;
            let tables = objects.iter().filter(|object| object.definition.kind == Kind::Table);
            let listed: Vec<_> = tables.map(|table| json!({ "namespace": [name], "name": table.name })).collect();
            json(&json!({ "identifiers": listed }))
        }
        ["namespaces", name, "tables", table] => load(pages, files, admin, find(name)?, table).await?,
        _ => return Err(AdminError::not_found("path", head.uri.path())),
    };
    Ok(if head.method == Method::HEAD { StatusCode::NO_CONTENT.into_response() } else { response })
}

async fn load(pages: &Pages, files: &TableFiles, admin: &Admin, namespace: &str, topic: &str) -> Result<Response> {
    let location = admin.sql_object(namespace, &Name::table(topic)).await?.definition.plan;
    let settings = pages.node.get().ok_or_else(AdminError::wrong_reply)?.newest_settings();
    let found = files.metadata(&settings.loaded, &location).await;
    let found = found.map_err(|why| AdminError::unavailable(format!("cannot read the table at {location}: {why}")))?;
    let (url, metadata) = found.ok_or_else(|| AdminError::not_found("commit yet in the table", topic))?;
    let start = format!("{{\"config\":{{}},\"metadata-location\":{},\"metadata\":", json!(url));
    Ok(([(header::CONTENT_TYPE, JSON_TYPE)], [start.as_bytes(), &metadata, b"}\n"].concat()).into_response())
}

/// Clients choose their exception by the status and by the type.
fn failure(head: &Parts, Refused { status, detail }: Refused) -> Response {
    let kind = match status {
        StatusCode::BAD_REQUEST => "BadRequestException",
        StatusCode::UNAUTHORIZED => "NotAuthorizedException",
        StatusCode::FORBIDDEN => "ForbiddenException",
        StatusCode::NOT_FOUND if head.uri.path().contains("/tables/") => "NoSuchTableException",
        StatusCode::NOT_FOUND => "NoSuchNamespaceException",
        StatusCode::METHOD_NOT_ALLOWED => "UnsupportedOperationException",
        _ => "ServiceUnavailableException",
    };
    serialized(status, JSON_TYPE, &json!({ "error": { "message": detail, "type": kind, "code": status.as_u16() } }))
}
