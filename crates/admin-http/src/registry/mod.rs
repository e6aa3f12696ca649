// SPDX-License-Identifier: Apache-2.0
//! Confluent's REST API of the schema registry: under `/registry`, and at the root of the ports that also take gRPC.
//!
//! | file | owns |
//! |---|---|
//! | this file | the way of a request: its caller, its namespace, its turn and its body |
//! | `paths.rs` | the paths, each with its request to `ops::admin::schemas` |
//! | `documents.rs` | the JSON of schemas and configs |
//! | `errors.rs` | the status and the code of every failure |
//!
//! Serializers send no credentials by default, so a request without credentials gets the user of such a client of any
//! protocol. A web page can cause such a request too, so the registry refuses every request of a foreign page.
//! Must not know: the rights on subjects. Source: Confluent's "Schema Registry API Reference".

mod documents;
mod errors;
mod paths;

use crate::listener::Client;
use crate::pages::Pages;
use crate::turns::Pool;
use crate::{answer, body, guard, login};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use errors::Failure;
use model::base64;
use node::access::failures::LoginFailure;
use node::settings::ListenerLogin;
use ops::admin::{Admin, AdminError, ErrorKind};
use ops::text::query;
use paths::Call;
use std::sync::Arc;

pub const ROOT: &str = "/registry";
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The types of a body, and of an answer. No HTML form can send one of these types.
const MEDIA_TYPES: [&str; 4] =
    [MEDIA_TYPE, "application/vnd.schemaregistry+json", answer::JSON_TYPE, "application/octet-stream"];

pub fn owns(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub async fn serve(State(pages): State<Arc<Pages>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let accepted = head.headers.get(header::ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or_default();
    let media_type =
        MEDIA_TYPES[..3].iter().find(|known| accepted.contains(**known)).map_or(MEDIA_TYPE, |known| *known);
    pages.metrics.registry_requests.add(1);
    let mut response = match run(&pages, head, body).await {
        Ok(paths::Answer::Json(value)) => answer::serialized(StatusCode::OK, media_type, &value),
        Ok(paths::Answer::Text(text)) => ([(header::CONTENT_TYPE, media_type)], text).into_response(),
        Err(failure) => {
            pages.metrics.registry_failures.add((failure.status() != StatusCode::NOT_FOUND).into());
            answer::serialized(failure.status(), media_type, &failure)
        }
    };
    // Anybody who may register a schema chooses the text of an answer.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn run(pages: &Pages, mut head: Parts, body: axum::body::Body) -> Result<paths::Answer, Failure> {
    let client = head.extensions.get::<ConnectInfo<Client>>();
    let endpoint = client.and_then(|client| client.0.endpoint.clone());
    let is_local =
        endpoint.as_ref().is_some_and(|it| it.address.ip().is_loopback() && login::peer(&head).is_loopback());
    guard::check_registry(&head.method, &head.headers, is_local, &MEDIA_TYPES)?;
    let listener = match endpoint {
        Some(endpoint) => endpoint.login.clone(),
        // A reverse proxy on this machine may hide every sign that a client is remote.
        None => ListenerLogin { is_required: !pages.about.public_url.is_empty(), ..ListenerLogin::default() },
    };
    let has_certificate = pages.node.get().is_some_and(|node| login::certificate(node, &head).is_some());
    let of_login = take_namespace(pages, &mut head);
    let admin = match head.headers.contains_key(header::AUTHORIZATION) || has_certificate {
        true => pages.log_in(&head).await?,
        false => without_credentials(pages, &head, &listener)?,
    };
    let path = head.uri.path();
    let path = if owns(path) { &path[ROOT.len()..] } else { path };
    let names = path.split('/').filter(|name| !name.is_empty()).map(query::path_name);
    let names = names.collect::<Result<Vec<_>, _>>()?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let parameters = query::all(head.uri.query().unwrap_or_default()).map_err(AdminError::invalid)?;
    let (named, names) = match &names[..] {
        ["namespaces", namespace, rest @ ..] => (Some(*namespace), rest),
        all => (parameters.iter().find(|(name, _)| name == "namespace").map(|(_, value)| value.as_str()), all),
    };
    let home = admin.home_namespace();
    let namespace = named.or(of_login.as_deref()).or(admin.granted_namespace()).or(listener.namespace.as_deref());
    let registry = admin.schema_registry(namespace.unwrap_or(&home)).map_err(|error| match error.kind {
        // Serializers take 404 for a missing subject.
        ErrorKind::NotFound => AdminError::forbidden(error.text),
        _ => error,
    })?;
    let body = if head.method.is_safe() {
        Default::default()
    } else {
        body::read(&pages.memory_of(&admin, &head), body).await?
    };
    let call = Call { pages, registry, parameters: &parameters, body };
    pages.turn_in(Pool::Registry, &head).await?.run(call.answer(head.method.as_str(), names)).await
}

/// Turns the Basic login `NAMESPACE:USER:PASSWORD` into `USER:PASSWORD`, if that namespace and that user can exist.
fn take_namespace(pages: &Pages, head: &mut Parts) -> Option<String> {
    let (scheme, encoded) = head.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let login = base64::read(encoded.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (namespace, rest) = str::from_utf8(&login).ok()?.split_once(':')?;
    let node = pages.node.get()?;
    let access = &node.catalog.load().access;
    access.namespace(namespace)?;
    let may_be_external =
        (node.logins.provider.is_some() || node.logins.backend.is_some()) && access.user(namespace).is_none();
    let Some((user, _)) = rest.split_once(':') else {
        // A JSON Web Token names its user itself.
        return (may_be_external && contract::login::is_jwt(rest.as_bytes())).then(|| namespace.to_owned());
    };
    if access.user(user).is_none() && !may_be_external {
        return None;
    }
    head.headers.insert(header::AUTHORIZATION, format!("Basic {}", base64::write(rest.as_bytes())).parse().ok()?);
    Some(namespace.to_owned())
}

fn without_credentials(pages: &Pages, head: &Parts, listener: &ListenerLogin) -> Result<Admin, AdminError> {
    let Some((node, host)) = pages.node.get().zip(pages.host.get()) else {
        return Err(AdminError::unavailable(pages.health.phase().to_string()));
    };
    let peer = login::peer(head);
    node.check_logins(peer, "http").map_err(AdminError::unavailable)?;
    let user = node.logins.implicit_user(&node.catalog.load().access, login::trusted_peer(head), listener);
    // With `insecure_allow_remote_guest`, a rebound name would lend a page the rights of `guest`.
    let is_page = ["origin", "referer", "sec-fetch-site"].iter().any(|name| head.headers.contains_key(*name));
    let Some(user) = user.filter(|_| !(is_page && guard::may_be_rebound(&head.headers))) else {
        let requester =
            kernel::telemetry::refusal::Requester { address: Some(peer), protocol: Some("http"), ..Default::default() };
        LoginFailure::Absent.report(requester);
        return Err(AdminError::new(ErrorKind::Unauthenticated, "this request needs a user and a password"));
    };
    Ok(Pages::on_connection(Admin::new(host.clone(), user.into(), peer), head))
}
