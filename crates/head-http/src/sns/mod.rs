// SPDX-License-Identifier: Apache-2.0
//! Amazon SNS on ordinary topics, triggers and webhooks. This file is the entrance: a request in, a response out.
//!
//! | file | owns |
//! |---|---|
//! | `wire.rs` | SNS's spelling of the Query protocol, and its errors |
//! | `table.rs` | every action and attribute of SNS, with its effect here |
//! | `topics.rs` | a topic with its name, attributes and tags |
//! | `subscriptions.rs` | a subscription with its name, attributes and confirmation |
//! | `publish.rs` | a message as a record |
//!
//! Must not know: triggers and webhooks. `contract::sns` is the way to them.

pub(crate) mod publish;
mod subscriptions;
pub mod table;
mod topics;
pub(crate) mod wire;

use crate::errors::Refusal;
use crate::sqs::addresses::{ACCOUNT, PublicEndpoint};
use crate::{Call, Request, Response, sigv4, sqs};
use contract::login::{DriverReply, DriverRequest};
use contract::sns::{SnsRequest, SnsVerb, Subscription};
use contract::support::Support;
use contract::users::ANONYMOUS;
use serde_json::{Value, json};
use wire::{Outcome, Parameters, SnsError};

/// The parameter by which a request without a signature names its service.
const VERSION: &str = "Version=2010-03-31";
const CONFIRM: &str = "ConfirmSubscription";

/// One request's access to the broker.
struct Service {
    call: Call,
    endpoint: PublicEndpoint,
}

/// Whether a request in one of AWS's protocols is for SNS. STS counts too, of which one action is served.
pub fn is_sns(request: &Request) -> bool {
    let has_version = |form: &[u8]| form.split(|byte| *byte == b'&').any(|pair| pair == VERSION.as_bytes());
    match sigv4::service(request) {
        _ if request.header(sqs::wire::TARGET).is_some() => false,
        Some(service) => matches!(service, "sns" | "sts"),
        None => has_version(request.query.as_bytes()) || has_version(&request.body),
    }
}

/// Whether an endpoint visits its `SubscribeURL`. Such a request needs no login, and can only confirm.
pub fn is_confirmation(request: &Request) -> bool {
    request.method == "GET"
        && request.path == "/"
        && request.header("authorization").is_none()
        && request.parameter("Action").as_deref() == Some(CONFIRM)
}

/// Serves a request whose user is known, or that [`is_confirmation`].
pub async fn serve(call: Call, mut request: Request) -> Response {
    let request_id = contract::sns::uuid(call.random());
    // The reader refuses a repeated parameter, so a body cannot replace the action of a confirmation.
    let (action, parameters) = match wire::decode(&request) {
        Ok(decoded) => decoded,
        Err(error) => return wire::encode_error(&error, request_id),
    };
    request.body = Default::default();
    let service = Service { endpoint: sqs::endpoint(&call, &request), call };
    let Some((name, support)) = table::action(&action) else {
        let why = format!("The action {action} is not valid for this endpoint.");
        return wire::encode_error(&SnsError::new(400, "InvalidAction", why), request_id);
    };
    let outcome = match support {
        Support::Refused(why) => Err(SnsError::new(400, "InvalidAction", why)),
        Support::Implemented(_) | Support::Harmless(_) => service.run(name, parameters, &request).await,
    };
    match outcome {
        Ok(result) => wire::encode(name, &result, request_id),
        Err(error) => wire::encode_error(&error, request_id),
    }
    .named(name)
}

impl Service {
    /// Returns the members of the result, or null for an action without a result.
    async fn run(&self, action: &str, mut given: Parameters, request: &Request) -> Outcome<Value> {
        match action {
            "Publish" => self.publish_one(given, request).await,
            "PublishBatch" => self.publish_batch(given, request).await,
            "CreateTopic" => self.create_topic(given).await,
            "DeleteTopic" => self.delete_topic(given).await,
            "GetTopicAttributes" => self.topic_attributes(given).await,
            "SetTopicAttributes" => self.set_topic_attribute(given).await,
            "ListTopics" => self.list_topics(given),
            "TagResource" => self.tag(given).await,
            "UntagResource" => self.untag(given).await,
            "ListTagsForResource" => self.list_tags(given),
            "Subscribe" => self.subscribe(given).await,
            CONFIRM => self.confirm(given).await,
            "Unsubscribe" => self.unsubscribe(given).await,
            "GetSubscriptionAttributes" => self.subscription_attributes(given).await,
            "SetSubscriptionAttributes" => self.set_subscription_attribute(given).await,
            "ListSubscriptions" => self.list_subscriptions(None, given).await,
            "ListSubscriptionsByTopic" => {
                let topic = self.topic_at(&given.required("TopicArn")?, kernel::auth::Action::Describe)?;
                self.list_subscriptions(Some(topic.name.to_string()), given).await
            }
            "GetCallerIdentity" => {
                let user = self.call.ctx.user().map_or(ANONYMOUS, |user| user);
                Ok(json!({ "Account": ACCOUNT, "Arn": format!("arn:aws:iam::{ACCOUNT}:user/{user}"), "UserId": user }))
            }
            _ => Err(Refusal::unexpected().into()),
        }
    }

    /// Asks administration, with the caller's rights.
    async fn administer(&self, verb: SnsVerb) -> Outcome<Vec<Subscription>> {
        self.ask_driver(SnsRequest::Of(self.call.ctx.clone(), verb)).await
    }

    async fn ask_driver(&self, request: SnsRequest) -> Outcome<Vec<Subscription>> {
        match self.call.ask_driver(DriverRequest::Sns(Box::new(request))).await {
            DriverReply::Sns(reply) => Ok(reply?),
            _ => Err(Refusal::unexpected().into()),
        }
    }
}
