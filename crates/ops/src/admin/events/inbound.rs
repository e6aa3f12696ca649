// SPDX-License-Identifier: Apache-2.0
//! Creates, changes and lists inbound webhooks, rotates their secrets, and verifies their requests.
//!
//! Owns: their shapes, the sealing of their secrets, and what an unverified client may learn.
//! Must not know: a provider's signature, or how a body is published.

use super::home_shard::{ask, has_format_5, require_on_queue, walk_inbound};
use super::rows;
use super::shapes::{DeliveryState, SavedWebhook, WebhookRotation};
use super::webhooks::overlap_ms;
use crate::admin::error::optional;
use crate::admin::host::Host;
use crate::admin::listing::{Key, Row, Selector};
use crate::admin::{Admin, AdminError, Page, Query, Result, Scope};
use crate::text::query::encoded;
use contract::inbound::{InboundError, SignedRequest, Verdict, VerifiedRequest};
use kernel::auth::Action;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::telemetry::refusal::Requester;
use model::ConnectionId;
use model::format::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_events::definitions::{Kind, Sealed};
use service_events::inbound::{self, Provider};
use service_events::requests::{CountInbound, DescribeInbound, FindInbound, FoundInbound, InboundStatus, PutInbound};
use std::sync::Arc;

const KIND: Kind = Kind::InboundWebhook;
/// The purpose for which the master key seals.
const SECRET: &str = "inbound webhook secret";

/// The sender, which decides the form of the signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WebhookProvider {
    /// The header `X-Hub-Signature-256`.
    Github,
    /// The header `Stripe-Signature`.
    Stripe,
    /// The header `webhook-signature` of Standard Webhooks.
    Standard,
}

/// Creates or changes an inbound webhook. An absent field keeps its value. The creator becomes the owner.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInboundWebhook {
    /// A new webhook needs this field.
    pub provider: Option<WebhookProvider>,
    /// The topic for the bodies. A new webhook needs this field.
    pub topic: Option<String>,
    /// The secret that the provider signs with. A new webhook without a secret gets a random one, except for Stripe.
    pub secret: Option<String>,
}

/// Stores a provider's signed requests in a topic. The counts begin when the namespace's shard opens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InboundWebhook {
    /// The name.
    pub name: String,
    /// The sender.
    pub provider: WebhookProvider,
    /// The topic for the bodies.
    pub topic: String,
    /// The path and the query of the webhook's address, on the listener for messages over HTTP.
    pub path: String,
    /// The previous secret passes too until this time, in milliseconds since 1970.
    pub previous_secret_until_ms: Option<u64>,
    /// The state.
    pub state: DeliveryState,
    /// The reason of a pause.
    pub reason: Option<String>,
    /// The user whose current rights apply; null for the owner of the data directory.
    pub owner: Option<String>,
    /// The requests with a right signature, also those that a pause or the topic has turned away.
    pub verified: u64,
    /// The time of the latest such request, in milliseconds since 1970.
    pub verified_at_ms: Option<u64>,
    /// The requests with a wrong or outdated signature.
    pub refused: u64,
    /// The reason of the latest refusal.
    pub last_error: Option<String>,
    /// The time of that refusal, in milliseconds since 1970.
    pub last_error_ms: Option<u64>,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Milliseconds since 1970.
    pub changed_at_ms: u64,
}

impl Row for InboundWebhook {
    const PLURAL: &'static str = "inbound_webhooks";
    const KEY: &'static [&'static str] = &["name"];
}

impl WebhookProvider {
    /// The name in `/v1`.
    pub fn as_str(self) -> &'static str {
        match self {
            WebhookProvider::Github => "github",
            WebhookProvider::Stripe => "stripe",
            WebhookProvider::Standard => "standard",
        }
    }

    fn stored(self) -> Provider {
        match self {
            WebhookProvider::Github => Provider::Github,
            WebhookProvider::Stripe => Provider::Stripe,
            WebhookProvider::Standard => Provider::Standard,
        }
    }
}

impl InboundWebhook {
    pub(in crate::admin) fn of(scope: &Scope, found: InboundStatus) -> InboundWebhook {
        let InboundStatus { webhook, status, previous_secret_until_ms, stats } = found;
        let (state, reason) = rows::state(status.pause);
        let is_default = &*scope.name == DEFAULT_NAMESPACE;
        let query = if is_default { String::new() } else { format!("?vhost={}", encoded(&scope.name)) };
        InboundWebhook {
            path: format!("/webhooks/{}{query}", webhook.name),
            name: webhook.name,
            provider: match webhook.provider {
                Provider::Github => WebhookProvider::Github,
                Provider::Stripe => WebhookProvider::Stripe,
                Provider::Standard => WebhookProvider::Standard,
            },
            topic: webhook.topic,
            previous_secret_until_ms,
            state,
            reason,
            owner: status.owner.user,
            verified: stats.verified,
            verified_at_ms: stats.verified_ms,
            refused: stats.refused,
            last_error: stats.last_refusal.map(|(_, why)| why.as_str().to_owned()),
            last_error_ms: stats.last_refusal.map(|(at_ms, _)| at_ms),
            created_at_ms: status.created_ms,
            changed_at_ms: status.changed_ms,
        }
    }
}

impl Admin {
    pub async fn inbound_webhooks(&self, namespace: &str, query: &Query) -> Result<Page<InboundWebhook>> {
        let scope = self.enter_events(namespace)?;
        let mut selector = Selector::new(query)?;
        walk_inbound(&scope, |status| selector.offer(Key::named(&status.webhook.name.clone()), status)).await?;
        Ok(selector.finish().map(|status| InboundWebhook::of(&scope, status)))
    }

    pub async fn inbound_webhook(&self, namespace: &str, name: &str) -> Result<InboundWebhook> {
        let scope = self.enter_events(namespace)?;
        Ok(InboundWebhook::of(&scope, ask(&scope, DescribeInbound(name.to_owned())).await?))
    }

    /// Creates an inbound webhook, or changes the given parts. A given secret replaces all others at once.
    ///
    /// # Errors
    /// `Invalid` for a missing topic, and for a secret of the wrong form. `Forbidden` names the missing right.
    pub async fn save_inbound_webhook(
        &self,
        namespace: &str,
        name: &str,
        new: NewInboundWebhook,
    ) -> Result<SavedWebhook> {
        let scope = self.enter_changing_events(namespace)?;
        self.require_format(Format::V5, "an inbound webhook")?;
        require_on_queue(&scope, KIND, name, Action::Create)?;
        let old = optional(ask(&scope, DescribeInbound(name.to_owned())).await)?.map(|status| status.webhook);
        let may_change = old.is_some();
        let (provider, topic) = old.map(|old| (old.provider, old.topic)).unzip();
        let lacks = || AdminError::invalid("a new inbound webhook needs a provider and a topic");
        let provider = new.provider.map(WebhookProvider::stored).or(provider).ok_or_else(lacks)?;
        let topic = new.topic.or(topic).ok_or_else(lacks)?;
        let with_secret = if may_change && new.secret.is_some() { ", with a new secret" } else { "" };
        let route = format!("stores in topic {topic}{with_secret}");
        let keeps_secret = may_change && new.secret.is_none();
        let sealed = if keeps_secret { None } else { Some(self.seal_inbound_secret(provider, new.secret)?) };
        let (secret, made) = sealed.unzip();
        let webhook = inbound::InboundWebhook { name: name.to_owned(), provider, topic };
        let created = ask(&scope, PutInbound { webhook, secret, overlap_ms: 0, may_change }).await?.is_created;
        let change = if created { "created" } else { "changed" };
        self.audit_events(&scope, KIND, name, format_args!("{change}: {route}"));
        Ok(SavedWebhook { created, secret: made.flatten() })
    }

    /// Both secrets pass until the overlap ends. Only the owner and administrators may rotate.
    pub async fn rotate_inbound_webhook(
        &self,
        namespace: &str,
        name: &str,
        new: WebhookRotation,
    ) -> Result<SavedWebhook> {
        let scope = self.enter_changing_events(namespace)?;
        let overlap_ms = overlap_ms(&new)?;
        let webhook = ask(&scope, DescribeInbound(name.to_owned())).await?.webhook;
        let (secret, made) = self.seal_inbound_secret(webhook.provider, new.secret)?;
        ask(&scope, PutInbound { webhook, secret: Some(secret), overlap_ms, may_change: true }).await?;
        self.audit_events(&scope, KIND, name, "got a new secret");
        Ok(SavedWebhook { created: false, secret: made })
    }

    /// Returns the sealed secret, and the secret itself if the broker has made it.
    fn seal_inbound_secret(&self, provider: Provider, given: Option<String>) -> Result<(Sealed, Option<String>)> {
        let is_made = given.is_none();
        if is_made && provider == Provider::Stripe {
            return Err(AdminError::invalid(
                "Stripe makes its own secrets, so give the endpoint's signing secret (the CLI's --own-secret)",
            ));
        }
        let secret = given.unwrap_or_else(|| self.new_signing_secret());
        provider.check_secret(&secret).map_err(AdminError::invalid)?;
        Ok((Sealed(self.host.outlet().seal(SECRET, &secret)?), is_made.then_some(secret)))
    }
}

/// Checks the signature of an unauthenticated client's request. `who` names that client in the log.
///
/// Only a client with a right signature learns that the webhook exists, even while the webhook is paused.
pub async fn verify(
    host: &Arc<dyn Host>,
    connection: ConnectionId,
    who: Requester<'_>,
    request: &SignedRequest,
) -> Verdict {
    let namespace = request.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let name = &*request.name;
    let refuse = |why: &str| {
        let who = Requester { vhost: Some(namespace), ..who };
        who.refused(format_args!("{KIND} {name}"), "signature", format_args!("refused: {why}"));
        InboundError::Unverified
    };
    if !inbound::is_signed(request) {
        return Err(refuse("the request has no signature"));
    }
    let unknown = || refuse("the inbound webhook does not exist");
    let scope = Scope::system(host, namespace).ok().filter(has_format_5).ok_or_else(unknown)?;
    let found = optional(ask(&scope, FindInbound(name.to_owned())).await);
    let found = found.map_err(|_| InboundError::Unavailable("the request had no effect: a shard does not answer"))?;
    let FoundInbound { webhook, secrets, owner } = found.ok_or_else(unknown)?;
    let secrets: Vec<String> = secrets.iter().filter_map(|sealed| host.outlet().open(SECRET, &sealed.0)).collect();
    let checked = webhook.provider.verify(request, &secrets, host.now().wall_ms / 1_000);
    // A lost count must not change the answer, which would reveal the name or turn a right request away.
    _ = ask(&scope, CountInbound(name.to_owned(), checked)).await;
    checked.map_err(|why| refuse(why.as_str()))?;
    let ctx = owner.and_then(|owner| owner.ctx(&scope.catalog().access, scope.ctx.namespace, connection));
    let ctx = ctx.ok_or_else(|| {
        refuse("the inbound webhook is paused or stopped");
        InboundError::Unavailable("the request had no effect: the inbound webhook is paused or stopped")
    })?;
    let delivery_id = webhook.provider.delivery_id(request);
    let headers = webhook.provider.record_headers(request, delivery_id.as_deref());
    Ok(Box::new(VerifiedRequest { ctx: Arc::new(ctx), topic: webhook.topic, delivery_id, headers }))
}
