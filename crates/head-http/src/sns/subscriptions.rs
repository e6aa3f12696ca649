// SPDX-License-Identifier: Apache-2.0
//! Creates, confirms, describes, changes, lists and deletes a subscription.
//!
//! ```text
//! ID       a hash of topic, protocol and endpoint, so that a repeated `Subscribe` finds the first subscription
//! ARN      the topic's ARN, a colon, and ID
//! name     sns.TOPIC.ID, with at most 80 bytes of TOPIC
//! ```
//! Must not know: how administration stores a subscription.
//! Source: Amazon SNS Developer Guide, "Fanout to HTTP(S) endpoints" and "Filter policy constraints".

use super::Service;
use super::table::{self, FILTER_POLICY, FILTER_SCOPE, FILTER_SCOPES, OF_SUBSCRIPTIONS, RAW, REDRIVE_POLICY};
use super::topics::{PAGE_ROWS, PREFIX, is_fifo, name_in_arn};
use super::wire::{Outcome, Parameters, SnsError};
use crate::errors::Refusal;
use crate::sqs::addresses::{self, ACCOUNT};
use crate::sqs::queue::{Queue, Use};
use crate::sqs::wire::Texts;
use contract::sns::{self, Delivery, SecretText, SnsRequest, SnsVerb, Subscription};
use kernel::api::queue::QueueError;
use kernel::auth::Action;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

/// With the id, a name stays within the 128 bytes of a trigger's name.
const TOPIC_BYTES_MAX: usize = 80;
const ID_BYTES: usize = 36;
/// Room for a name, the random part, and the longest name of a namespace.
const TOKEN_BYTES_MAX: usize = 1024;

fn name_of(topic: &str, id: &str) -> String {
    format!("{topic:.0$}.{id}", PREFIX.len() + TOPIC_BYTES_MAX)
}

fn name_in_subscription_arn(given: &mut Parameters) -> Outcome<String> {
    let arn = given.required("SubscriptionArn")?;
    let is_id = |id: &str| id.len() == ID_BYTES && id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let parts = arn.rsplit_once(':').filter(|(_, id)| is_id(id));
    let name = parts.and_then(|(topic_arn, id)| Some(name_of(&name_in_arn(topic_arn).ok()?, id)));
    name.ok_or_else(|| SnsError::invalid("SubscriptionArn", "Must be the ARN of a subscription."))
}

/// Whether the policy names a field below another one. Only the 128 levels of the JSON parser bound the recursion.
fn is_nested(policy: &Map<String, Value>) -> bool {
    policy.iter().any(|(name, value)| match value {
        Value::Array(alternatives) if name == "$or" => alternatives.iter().filter_map(Value::as_object).any(is_nested),
        value => value.is_object(),
    })
}

/// The members that a list and the attributes share.
fn summary(Subscription { delivery, .. }: &Subscription) -> Value {
    json!({
        "SubscriptionArn": delivery.subscription_arn, "TopicArn": delivery.topic_arn(), "Owner": ACCOUNT,
        "Protocol": delivery.protocol, "Endpoint": delivery.endpoint,
    })
}

impl Service {
    pub(super) async fn subscribe(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("TopicArn")?, Action::Read)?.name.to_string();
        let protocol = given.required("Protocol")?;
        let endpoint = given.required("Endpoint")?;
        let attributes = given.attributes()?;
        let returns_arn = given.text("ReturnSubscriptionArn")?.is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let queue = self.checked_endpoint(&topic, &protocol, &endpoint).await?;
        let digest =
            Sha256::digest([&topic, &protocol, queue.as_ref().unwrap_or(&endpoint)].map(|it| &**it).join("\n"));
        let id = sns::uuid(std::array::from_fn(|at| digest[at]));
        let name = name_of(&topic, &id);
        let existing = match self.describe(name.clone()).await {
            Err(SnsError { status: 404, .. }) => None,
            existing => Some(existing?),
        };
        let mut subscription = existing.clone().unwrap_or_else(|| {
            let delivery = Delivery {
                subscription_arn: format!("{}:{id}", self.topic_arn(&topic)),
                protocol,
                // Administration fills in the part of a URL that is no secret.
                endpoint: if queue.is_some() { endpoint.clone() } else { String::new() },
                broker_url: self.endpoint.base_url.clone(),
                ..Delivery::default()
            };
            Subscription { name, topic, is_pending: queue.is_none(), queue, filter_policy: None, delivery }
        });
        self.set(&mut subscription, &attributes).await?;
        if existing.as_ref().is_some_and(|existing| *existing != subscription) {
            return Err(SnsError::invalid("Attributes", "Subscription already exists with different attributes"));
        }
        let is_pending = subscription.is_pending;
        let arn =
            if is_pending && !returns_arn { "pending confirmation" } else { &subscription.delivery.subscription_arn };
        let answer = json!({ "SubscriptionArn": arn });
        if existing.is_none() || is_pending {
            let url = is_pending.then_some(SecretText(endpoint));
            self.administer(SnsVerb::Save { subscription: subscription.into(), url }).await?;
        }
        Ok(answer)
    }

    /// Returns the name of the queue, or `None` for a URL.
    async fn checked_endpoint(&self, topic: &str, protocol: &str, endpoint: &str) -> Outcome<Option<String>> {
        match protocol {
            "sqs" => {
                let queue = self.writable_queue("Endpoint", endpoint).await?;
                if queue.attributes.is_fifo() && !is_fifo(topic) {
                    return Err(SnsError::invalid("Endpoint", "A FIFO queue can subscribe only to a FIFO topic."));
                }
                Ok(Some(queue.name().to_string()))
            }
            "http" | "https" if is_fifo(topic) => {
                Err(SnsError::invalid("Protocol", "Only a queue can subscribe to a FIFO topic."))
            }
            "http" | "https" if endpoint.split_once("://").is_some_and(|(scheme, _)| scheme == protocol) => Ok(None),
            "http" | "https" => Err(SnsError::invalid("Endpoint", "Endpoint must match the specified protocol")),
            _ => Err(SnsError::invalid("Protocol", "Polylog delivers only to sqs, http and https.")),
        }
    }

    async fn writable_queue(&self, parameter: &str, arn: &str) -> Outcome<Queue> {
        let name = addresses::name_in_arn(arn).ok_or_else(|| SnsError::invalid(parameter, "Must be a queue's ARN."))?;
        if !Use::Send.is_granted(&self.call.ctx, name) {
            return Err(Refusal::lacks("write", format_args!("queue {name}")).into());
        }
        Queue::find(&self.call, name).await.map_err(|error| match error {
            QueueError::NoQueue => SnsError::invalid(parameter, format!("The queue {name} does not exist.")),
            error => Refusal::from(error).into(),
        })
    }

    pub(super) async fn confirm(&self, mut given: Parameters) -> Outcome<Value> {
        let token = Some(given.required("Token")?).filter(|token| token.len() <= TOKEN_BYTES_MAX);
        let token = SecretText(token.ok_or_else(|| SnsError::invalid("Token", "Invalid token."))?);
        let request = SnsRequest::Confirm { token };
        let subscription = self.ask_driver(request).await?.pop().ok_or_else(Refusal::unexpected)?;
        Ok(json!({ "SubscriptionArn": subscription.delivery.subscription_arn }))
    }

    pub(super) async fn unsubscribe(&self, mut given: Parameters) -> Outcome<Value> {
        self.administer(SnsVerb::Delete { name: name_in_subscription_arn(&mut given)? }).await.map(|_| Value::Null)
    }

    pub(super) async fn subscription_attributes(&self, mut given: Parameters) -> Outcome<Value> {
        let subscription = self.describe(name_in_subscription_arn(&mut given)?).await?;
        let mut shown = summary(&subscription);
        let Subscription { queue, filter_policy, is_pending, delivery, .. } = subscription;
        shown["PendingConfirmation"] = is_pending.into();
        shown["ConfirmationWasAuthenticated"] = queue.is_some().into();
        shown[RAW] = delivery.is_raw.into();
        if let Some(policy) = filter_policy {
            shown[FILTER_POLICY] = policy.into();
            shown[FILTER_SCOPE] = FILTER_SCOPES[usize::from(delivery.filters_body)].into();
        }
        if let Some(name) = delivery.dead_letter_queue {
            shown[REDRIVE_POLICY] = json!({ "deadLetterTargetArn": self.endpoint.arn(&name) }).to_string().into();
        }
        Ok(json!({ "Attributes": shown }))
    }

    pub(super) async fn set_subscription_attribute(&self, mut given: Parameters) -> Outcome<Value> {
        let mut subscription = self.describe(name_in_subscription_arn(&mut given)?).await?;
        // The endpoint may confirm at this moment, and saving what this request has read would undo that.
        if subscription.is_pending {
            let why = "The subscription is pending. Give the attribute in Subscribe, or after the confirmation.";
            return Err(SnsError::invalid("SubscriptionArn", why));
        }
        let attribute = (given.required("AttributeName")?, given.text("AttributeValue")?.unwrap_or_default());
        self.set(&mut subscription, &Texts::from([attribute])).await?;
        self.administer(SnsVerb::Save { subscription: subscription.into(), url: None }).await.map(|_| Value::Null)
    }

    /// The token of the next page is the last name of this page.
    pub(super) async fn list_subscriptions(&self, topic: Option<String>, mut given: Parameters) -> Outcome<Value> {
        let after = given.text("NextToken")?.unwrap_or_default();
        let mut found = self.administer(SnsVerb::List { topic, after, count_max: PAGE_ROWS + 1 }).await?;
        let has_more = found.len() > PAGE_ROWS;
        found.truncate(PAGE_ROWS);
        let row = |subscription: &Subscription| {
            let mut row = summary(subscription);
            if subscription.is_pending {
                row["SubscriptionArn"] = "PendingConfirmation".into();
            }
            row
        };
        let token = found.last().filter(|_| has_more).map(|last| &last.name);
        Ok(json!({ "Subscriptions": Vec::from_iter(found.iter().map(row)), "NextToken": token }))
    }

    async fn describe(&self, name: String) -> Outcome<Subscription> {
        Ok(self.administer(SnsVerb::Describe { name }).await?.pop().ok_or_else(Refusal::unexpected)?)
    }

    /// The trigger's coordinator checks the operators of a filter policy.
    async fn set(&self, subscription: &mut Subscription, attributes: &Texts) -> Outcome<()> {
        let Subscription { topic, filter_policy, delivery, .. } = subscription;
        let document = |name: &str, text: &str| {
            serde_json::from_str::<Map<String, Value>>(text)
                .map_err(|_| SnsError::invalid(name, "Must be a JSON object."))
        };
        for (name, value) in attributes {
            match (&**name, table::checked(OF_SUBSCRIPTIONS, name, value)?) {
                (RAW, value) => delivery.is_raw = value.is_some(),
                (FILTER_SCOPE, value) => delivery.filters_body = value.is_some(),
                (FILTER_POLICY, text) => {
                    let policy = text.map(|text| document(name, &text)).transpose()?;
                    *filter_policy = policy.filter(|it| !it.is_empty()).map(|it| Value::Object(it).to_string());
                }
                (REDRIVE_POLICY, None) => delivery.dead_letter_queue = None,
                (REDRIVE_POLICY, Some(text)) => {
                    let policy = document(name, &text)?;
                    let arn = policy.get("deadLetterTargetArn").and_then(Value::as_str).filter(|_| policy.len() == 1);
                    let arn = arn.ok_or_else(|| SnsError::invalid(name, "The only member is deadLetterTargetArn."))?;
                    let queue = self.writable_queue(name, arn).await?;
                    if queue.attributes.is_fifo() && !is_fifo(topic) {
                        return Err(SnsError::invalid(name, "Only a FIFO topic can use a FIFO queue."));
                    }
                    delivery.dead_letter_queue = Some(queue.name().to_string());
                }
                // The table lets only the default of any other attribute pass.
                _ => {}
            }
        }
        match filter_policy {
            Some(policy) if !delivery.filters_body && is_nested(&document(FILTER_POLICY, policy)?) => {
                Err(SnsError::invalid(FILTER_POLICY, "Only the FilterPolicyScope MessageBody allows a nested policy."))
            }
            _ => Ok(()),
        }
    }
}
