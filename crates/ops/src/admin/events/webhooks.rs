// SPDX-License-Identifier: Apache-2.0
//! Creates, changes, lists and tests webhooks, and rotates their secrets.
//!
//! Owns: the merge of a change, the form of secrets and headers, their sealing, and the early verdict on an address.
//! Must not know: how a request is signed or retried.
//! Invariant: the guard judges an address only for a caller with the right, because a refusal tells where a name leads.

use super::home_shard::{ask, require_on_queue, walk_webhooks};
use super::rows;
use super::shapes::{NewWebhook, SavedWebhook, Webhook, WebhookAttempts, WebhookMode, WebhookRotation, WebhookTest};
use crate::admin::error::optional;
use crate::admin::listing::{Key, Selector};
use crate::admin::{Admin, AdminError, Page, Query, Result, Scope};
use crate::text::moment::write_rfc3339;
use kernel::api::origin::Origin;
use kernel::api::queue::Route;
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::cloud_event::{Attribute, CloudEvent, DATA_CONTENT_TYPE};
use model::format::Format;
use model::{base64, batch};
use service_events::definitions::{self, Kind, Mode, OAUTH_BYTES_MAX, OAuthClient, Sealed, Secrets};
use service_events::requests::{DescribeWebhook, PutWebhook, Rotate};
use service_events::signature;
use std::collections::{BTreeMap, BTreeSet};

const HEADERS_MAX: usize = 16;
const HEADER_BYTES_MAX: usize = 4096;
/// The broker sets these headers, and those that begin with `ce-` or `webhook-`.
const OWN_HEADERS: [&str; 6] = ["connection", "content-length", "content-type", "expect", "host", "transfer-encoding"];
/// These headers describe the body or the connection, so a publisher must not choose them either.
const UNFORWARDED_HEADERS: [&str; 5] = ["content-encoding", "keep-alive", "te", "trailer", "upgrade"];
const OVERLAP_MS_DEFAULT: u64 = 86_400_000;
const OVERLAP_MS_MAX: u64 = 30 * 86_400_000;

impl Admin {
    pub async fn webhooks(&self, namespace: &str, query: &Query) -> Result<Page<Webhook>> {
        let scope = self.enter_events(namespace)?;
        let mut selector = Selector::new(query)?;
        walk_webhooks(&scope, |status| selector.offer(Key::named(&status.webhook.name.clone()), status)).await?;
        let mut page = selector.finish();
        let rows = rows::webhooks(&scope, std::mem::take(&mut page.rows)).await?;
        Ok(page.with_rows(rows))
    }

    pub async fn webhook(&self, namespace: &str, name: &str) -> Result<Webhook> {
        let scope = self.enter_events(namespace)?;
        let status = ask(&scope, DescribeWebhook(name.to_owned())).await?;
        rows::webhooks(&scope, vec![status]).await?.pop().ok_or_else(AdminError::wrong_reply)
    }

    pub async fn webhook_attempts(&self, namespace: &str, name: &str) -> Result<WebhookAttempts> {
        let status = ask(&self.enter_events(namespace)?, DescribeWebhook(name.to_owned())).await?;
        Ok(WebhookAttempts { attempts: status.attempts.into_iter().map(rows::attempt).collect() })
    }

    /// Creates a webhook, or changes the given parts of a webhook. The guard judges each later connection again.
    ///
    /// # Errors
    /// `Invalid` for a bad field, and for an address that the guard refuses. `Forbidden` names the missing right.
    pub async fn save_webhook(&self, namespace: &str, name: &str, new: NewWebhook) -> Result<SavedWebhook> {
        let scope = self.enter_changing_events(namespace)?;
        require_on_queue(&scope, Kind::Webhook, name, Action::Create)?;
        let old = optional(ask(&scope, DescribeWebhook(name.to_owned())).await)?.map(|status| status.webhook);
        let may_change = old.is_some();
        let replaces_secret = new.secret.is_some();
        let mut webhook = merged(name, old, &new)?;
        let outlet = self.host.outlet();
        webhook.check().map_err(AdminError::invalid)?;
        if webhook.needs_format_5() {
            self.require_format(
                Format::V5,
                "a webhook with a greatest number of attempts, forwarded headers, OAuth or a dead-letter queue",
            )?;
        }
        let host = outlet.host_of(&webhook.url).map_err(AdminError::invalid)?;
        if new.url.is_some() {
            outlet
                .judge(&webhook.url)
                .await
                .map_err(|why| AdminError::invalid(format!("the url is refused: {why}")))?;
        }
        if let Some((client, secret)) = webhook.oauth.as_mut().zip(new.oauth_client_secret) {
            client.secret = Some(self.seal_client_secret(&client.token_url, &secret).await?);
        }
        let headers = new.headers.map(|headers| self.seal_headers(headers)).transpose()?;
        let (secret, made) = self.seal_secret(new.secret)?;
        let created =
            ask(&scope, PutWebhook { webhook, secret, replaces_secret, headers, may_change }).await?.is_created;
        let change = if created { "created" } else { "changed" };
        self.audit_events(&scope, Kind::Webhook, name, format_args!("{change}: posts to {host}"));
        Ok(SavedWebhook { created, secret: made.filter(|_| created) })
    }

    /// Requests carry the signatures of both secrets until the overlap ends.
    pub async fn rotate_webhook(&self, namespace: &str, name: &str, new: WebhookRotation) -> Result<SavedWebhook> {
        let scope = self.enter_changing_events(namespace)?;
        let overlap_ms = overlap_ms(&new)?;
        let (secret, made) = self.seal_secret(new.secret)?;
        ask(&scope, Rotate { name: name.to_owned(), secret, overlap_ms }).await?;
        self.audit_events(&scope, Kind::Webhook, name, "got a new secret");
        Ok(SavedWebhook { created: false, secret: made })
    }

    /// Puts one event into the webhook's queue, so that the event takes the way of every other event.
    ///
    /// # Errors
    /// `Forbidden` without the right to write that queue. `Conflict` if the queue is full.
    pub async fn test_webhook(&self, namespace: &str, name: &str) -> Result<WebhookTest> {
        let scope = self.enter_changing_events(namespace)?;
        ask(&scope, DescribeWebhook(name.to_owned())).await?;
        require_on_queue(&scope, Kind::Webhook, name, Action::Write)?;
        let id = format!("test-{:016x}", u128::from_le_bytes(self.host.random_bytes()) as u64);
        let at_ms = self.host.now().wall_ms;
        let batch = batch::build(&[test_event(name, &id, at_ms as i64)], Origin::COPIED.numbering());
        enqueue(&scope, name, batch).await?;
        self.audit_events(&scope, Kind::Webhook, name, "tested");
        Ok(WebhookTest { id, at_ms })
    }

    pub(in crate::admin) fn new_signing_secret(&self) -> String {
        let key = [self.host.random_bytes(), self.host.random_bytes()].concat();
        format!("{}{}", signature::SECRET_PREFIX, base64::write(&key))
    }

    /// Returns the sealed secret, and the secret itself if the broker has made it.
    fn seal_secret(&self, given: Option<String>) -> Result<(Sealed, Option<String>)> {
        let is_made = given.is_none();
        let secret = given.unwrap_or_else(|| self.new_signing_secret());
        if signature::Key::parse(&secret).is_none() {
            return Err(AdminError::invalid("a webhook's secret is whsec_ and the base64 of 24 to 64 bytes"));
        }
        Ok((Sealed(self.host.outlet().seal(Secrets::SIGNING, &secret)?), is_made.then_some(secret)))
    }

    /// Every new token URL comes with the secret, so the guard judges that URL here.
    async fn seal_client_secret(&self, token_url: &str, secret: &str) -> Result<Sealed> {
        if !(1..=OAUTH_BYTES_MAX).contains(&secret.len()) {
            return Err(AdminError::invalid(format!("an OAuth client secret has 1 to {OAUTH_BYTES_MAX} bytes")));
        }
        if rows::shown_url(token_url).contains("…@") {
            return Err(AdminError::invalid("the token URL is no secret, so it takes no user and password"));
        }
        let outlet = self.host.outlet();
        outlet.judge(token_url).await.map_err(|why| AdminError::invalid(format!("the token URL is refused: {why}")))?;
        outlet.seal(Secrets::OAUTH, secret).map(Sealed)
    }

    fn seal_headers(&self, headers: BTreeMap<String, String>) -> Result<Vec<(String, Sealed)>> {
        if headers.len() > HEADERS_MAX {
            return Err(AdminError::invalid(format!("a webhook has at most {HEADERS_MAX} headers")));
        }
        let seal = |(name, value): (String, String)| {
            let name = name.to_ascii_lowercase();
            check_header(&name, &value)?;
            Ok((name, Sealed(self.host.outlet().seal(Secrets::HEADER, &value)?)))
        };
        headers.into_iter().map(seal).collect()
    }
}

pub(super) fn overlap_ms(rotation: &WebhookRotation) -> Result<u64> {
    match rotation.overlap_ms.unwrap_or(OVERLAP_MS_DEFAULT) {
        overlap_ms @ ..=OVERLAP_MS_MAX => Ok(overlap_ms),
        _ => Err(AdminError::invalid("the overlap is at most 30 days")),
    }
}

/// Puts records of the origin `COPIED` into a webhook's queue. The caller has checked the right to write that queue.
pub(super) async fn enqueue(scope: &Scope, name: &str, batch: batch::Batch) -> Result<()> {
    let route = Route::plain("".into(), vec![Kind::Webhook.queue(name).into()], batch, Origin::COPIED);
    // Unchecked: the caller may write the queue, and needs no right on the default exchange.
    let sender = scope.acting_as(scope.ctx.principal.clone().unchecked());
    let Reply::Routed(routed) = sender.ask(Command::Route(Box::new(route))).await? else {
        return Err(AdminError::wrong_reply());
    };
    if !routed.map(|routed| routed.queues > 0 && routed.refused == 0)? {
        return Err(AdminError::conflict("the webhook's queue is full or missing"));
    }
    Ok(())
}

fn merged(name: &str, old: Option<definitions::Webhook>, new: &NewWebhook) -> Result<definitions::Webhook> {
    let fresh = || new.url.as_ref().map(|url| definitions::Webhook::new(name, url));
    let old = old.or_else(fresh).ok_or_else(|| AdminError::invalid("a new webhook needs a url"))?;
    let mode = new.mode.map(|mode| if mode == WebhookMode::Binary { Mode::Binary } else { Mode::Structured });
    Ok(definitions::Webhook {
        name: old.name,
        url: new.url.clone().unwrap_or(old.url),
        mode: mode.unwrap_or(old.mode),
        is_ordered: new.ordered.unwrap_or(old.is_ordered),
        reply_topic: new.reply_topic.clone().or(old.reply_topic).filter(|topic| !topic.is_empty()),
        rate_max: new.rate_max.or(old.rate_max).filter(|rate| *rate > 0),
        in_flight_max: new.in_flight_max.unwrap_or(old.in_flight_max),
        timeout_ms: new.timeout_ms.unwrap_or(old.timeout_ms),
        age_ms_max: new.age_ms_max.unwrap_or(old.age_ms_max),
        queue_bytes_max: new.queue_bytes_max.unwrap_or(old.queue_bytes_max),
        attempts_max: new.attempts_max.or(old.attempts_max).filter(|count| *count > 0),
        forwarded_headers: new.forwarded_headers.as_deref().map_or(Ok(old.forwarded_headers), forwarded_names)?,
        oauth: merged_client(old.oauth.map(|client| *client), new)?.map(Box::new),
        dead_letter_queue: new.dead_letter_queue.clone().or(old.dead_letter_queue).filter(|name| !name.is_empty()),
    })
}

fn merged_client(old: Option<OAuthClient>, new: &NewWebhook) -> Result<Option<OAuthClient>> {
    let (token_url, id, scopes) = old.map(|old| (old.token_url, old.id, old.scopes)).unwrap_or_default();
    let token_url = new.oauth_token_url.clone().unwrap_or(token_url);
    if token_url.is_empty() {
        let has_scopes = new.oauth_scopes.as_ref().is_some_and(|scopes| !scopes.is_empty());
        if has_scopes || [&new.oauth_client_id, &new.oauth_client_secret].into_iter().flatten().any(|it| !it.is_empty())
        {
            return Err(AdminError::invalid("OAuth needs a token URL"));
        }
        return Ok(None);
    }
    let id = new.oauth_client_id.clone().unwrap_or(id);
    Ok(Some(OAuthClient { token_url, id, scopes: new.oauth_scopes.clone().unwrap_or(scopes), secret: None }))
}

/// The names in lowercase, sorted, and each name once.
fn forwarded_names(names: &[String]) -> Result<Vec<String>> {
    if names.len() > HEADERS_MAX {
        return Err(AdminError::invalid(format!("a webhook forwards at most {HEADERS_MAX} headers")));
    }
    let names: BTreeSet<String> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    for name in &names {
        check_header(name, "")?;
        if UNFORWARDED_HEADERS.contains(&name.as_str()) {
            return Err(AdminError::invalid(format!("the broker sets the header {name}")));
        }
    }
    Ok(names.into_iter().collect())
}

/// A malformed name may be a pasted secret, so its refusal repeats nothing. Source: RFC 9110, section 5.
fn check_header(name: &str, value: &str) -> Result<()> {
    let is_token = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    let fault = if name.is_empty() || !is_token || name.len() + value.len() > HEADER_BYTES_MAX {
        format!("each of the headers has a name without spaces or colons, and at most {HEADER_BYTES_MAX} bytes")
    } else if OWN_HEADERS.contains(&name) || name.starts_with("ce-") || name.starts_with("webhook-") {
        format!("the broker sets the header {name}")
    } else if value.contains(char::is_control) {
        format!("the value of the header {name} has a control character")
    } else {
        return Ok(());
    };
    Err(AdminError::invalid(fault))
}

fn test_event(webhook: &str, id: &str, timestamp_ms: i64) -> batch::NewRecord {
    let mut attributes = vec![
        Attribute::text("specversion", "1.0"),
        Attribute::text("id", id),
        Attribute::text("source", format!("/webhooks/{webhook}")),
        Attribute::text("type", "polylog.test"),
        Attribute::text(DATA_CONTENT_TYPE, "application/json"),
    ];
    attributes.extend(write_rfc3339(timestamp_ms).map(|time| Attribute::text("time", time)));
    let headers = CloudEvent::new(attributes, &[][..]).stored_headers();
    let headers = headers.into_iter().map(|(name, value)| (name, Some(value))).collect();
    batch::NewRecord { timestamp_ms, key: None, value: Some(r#"{"test":true}"#.into()), headers }
}
