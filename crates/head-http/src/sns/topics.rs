// SPDX-License-Identifier: Apache-2.0
//! Creates, describes, changes, lists and deletes a topic.
//!
//! ```text
//! SNS's topic NAME    the topic sns.NAME
//! an attribute        its setting sns.ATTRIBUTE, unless the attribute has its default
//! a tag               its setting sns.tag.KEY
//! ```
//! In AWS, a topic and its subscribed queue often share a name. Here a topic gets the messages of the queue with its
//! name, so the two would form a circle. SQS allows no such prefix in a queue's name.
//!
//! Invariant: a change replaces only the settings that the change has seen. Must not know: subscriptions or messages.

use super::Service;
use super::table::{self, CONTENT_BASED, FIFO_TOPIC, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT, OF_TOPICS, POLICY, SCOPE};
use super::wire::{Outcome, Parameters, SnsError};
use crate::errors::{Kind, Refusal};
use crate::sqs::addresses::{ACCOUNT, FIFO_SUFFIX, is_plain};
use crate::sqs::attributes::check_policy;
use crate::sqs::wire::{Texts, is_text};
use contract::sns::SnsVerb;
use kernel::api::command::{AlterTopic, TopicSettings};
use kernel::api::error::{AlterError, DeleteError, PublishError};
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Starts the name of each topic, and of each of its settings.
pub(super) const PREFIX: &str = "sns.";
/// A list has at most this many rows, as on AWS.
pub(super) const PAGE_ROWS: usize = 100;
/// Kafka's limit of 249 includes the prefix.
const NAME_BYTES_MAX: usize = 245;
const TAG: &str = "tag.";
const TAGS_MAX: usize = 50;
/// Terraform fails without a policy.
const EMPTY_POLICY: &str = r#"{"Version":"2008-10-17","Id":"__default_policy_ID","Statement":[]}"#;

/// The attributes and tags of one topic, without [`PREFIX`].
#[derive(Clone, Default, PartialEq, Eq)]
struct Attributes(Texts);

pub(super) fn is_fifo(name: &str) -> bool {
    name.ends_with(FIFO_SUFFIX)
}

/// The value of an attribute that differs from its default.
pub(super) fn attribute<'a>(topic: &'a Topic, name: &str) -> Option<&'a str> {
    topic.settings.stored.iter().find(|(key, _)| key.strip_prefix(PREFIX) == Some(name)).map(|(_, value)| &**value)
}

/// Returns Polylog's name of the topic. The login chooses the namespace, so any region and account pass.
pub(super) fn name_in_arn(arn: &str) -> Outcome<String> {
    match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["arn", _, "sns", _, _, name] if is_name(name) => Ok([PREFIX, name].concat()),
        _ => Err(SnsError::invalid("TopicArn", "Must be the ARN of a topic.")),
    }
}

fn is_name(name: &str) -> bool {
    let stem = name.strip_suffix(FIFO_SUFFIX).unwrap_or(name);
    name.len() <= NAME_BYTES_MAX && !stem.is_empty() && stem.bytes().all(is_plain)
}

impl Attributes {
    fn of(topic: &Topic) -> Attributes {
        let own = |(name, value): &(Arc<str>, Arc<str>)| Some((name.strip_prefix(PREFIX)?.into(), value.to_string()));
        Attributes(topic.settings.stored.iter().filter_map(own).collect())
    }

    fn stored(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter().map(|(name, value)| ([PREFIX, &name].concat(), value))
    }

    fn set(&mut self, topic_name: &str, name: &str, value: &str) -> Outcome<()> {
        let value = table::checked(OF_TOPICS, name, value)?;
        match (name, &value) {
            (FIFO_TOPIC, _) if value.is_some() == is_fifo(topic_name) => return Ok(()),
            (FIFO_TOPIC, _) => return Err(wrong_type()),
            (CONTENT_BASED | SCOPE, Some(_)) if !is_fifo(topic_name) => {
                return Err(SnsError::invalid(name, "Only a FIFO topic has this attribute."));
            }
            (POLICY, Some(policy)) => check_policy(policy).map_err(|why| SnsError::invalid(name, why))?,
            _ => {}
        }
        match value {
            Some(value) => self.0.insert(name.to_owned(), value),
            None => self.0.remove(name),
        };
        Ok(())
    }

    fn tags(&self) -> BTreeMap<&str, &str> {
        self.0.iter().filter_map(|(name, value)| Some((name.strip_prefix(TAG)?, &**value))).collect()
    }

    fn tag(&mut self, tags: Vec<Parameters>) -> Outcome<()> {
        for mut tag in tags {
            let key = tag.required("Key")?;
            let value = tag.text("Value")?.unwrap_or_default();
            if key.chars().count() > 128 || value.chars().count() > 256 || !is_text(&key) || !is_text(&value) {
                return Err(SnsError::invalid("Tags", "A key has at most 128 characters, and a value at most 256."));
            }
            self.0.insert([TAG, &key].concat(), value);
        }
        if self.tags().len() > TAGS_MAX {
            return Err(SnsError::new(400, "TagLimitExceeded", format!("A topic has at most {TAGS_MAX} tags.")));
        }
        Ok(())
    }
}

fn wrong_type() -> SnsError {
    SnsError::invalid(FIFO_TOPIC, format!("The name ends with {FIFO_SUFFIX} if, and only if, this attribute is true."))
}

/// The actions on tags have their own code for a missing topic.
fn of_resource(error: SnsError) -> SnsError {
    if error.status == 404 { SnsError { code: "ResourceNotFound", ..error } } else { error }
}

impl Service {
    pub(super) fn topic_arn(&self, name: &str) -> String {
        format!("arn:aws:sns:{}:{ACCOUNT}:{}", self.endpoint.region, name.strip_prefix(PREFIX).unwrap_or(name))
    }

    /// Checks the right first, so that a caller without it never learns whether the topic exists.
    pub(super) fn topic_at(&self, arn: &str, action: Action) -> Outcome<Arc<Topic>> {
        let name = name_in_arn(arn)?;
        self.require(&name, action)?;
        let topic = self.call.catalog().by_name(&self.call.ctx, &name).cloned();
        topic.ok_or_else(|| SnsError::new(404, "NotFound", "Topic does not exist"))
    }

    fn require(&self, name: &str, action: Action) -> Outcome<()> {
        let right = match action {
            _ if self.call.ctx.may_topic(name, action) => return Ok(()),
            Action::Describe => "see",
            Action::Read => "read",
            Action::Write => "write",
            _ => "configure",
        };
        Err(Refusal::lacks(right, format_args!("topic {name}")).into())
    }

    /// The only place that creates a topic of SNS.
    pub(super) async fn create_topic(&self, mut given: Parameters) -> Outcome<Value> {
        let name = given.required("Name")?;
        if !is_name(&name) {
            let why = format!("A topic's name has 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores.");
            return Err(SnsError::invalid("Name", why));
        }
        if given.text("DataProtectionPolicy")?.is_some_and(|policy| !policy.is_empty()) {
            return Err(SnsError::invalid(
                "DataProtectionPolicy",
                "Polylog does not search messages for sensitive data.",
            ));
        }
        let name = [PREFIX, &name].concat();
        let attributes = given.attributes()?;
        if is_fifo(&name) && !attributes.contains_key(FIFO_TOPIC) {
            return Err(wrong_type());
        }
        let mut wanted = Attributes::default();
        attributes.iter().try_for_each(|(attribute, value)| wanted.set(&name, attribute, value))?;
        wanted.tag(given.structures("Tags")?)?;
        self.require(&name, Action::Create)?;
        let answer = json!({ "TopicArn": self.topic_arn(&name) });
        let Some(existing) = self.call.catalog().by_name(&self.call.ctx, &name).map(|it| Attributes::of(it)) else {
            let is_fifo = is_fifo(&name);
            let stored = wanted.stored().collect();
            return self.administer(SnsVerb::CreateTopic { name, is_fifo, stored }).await.map(|_| answer);
        };
        if attributes.keys().any(|name| existing.0.get(name) != wanted.0.get(name)) {
            return Err(SnsError::invalid("Attributes", "Topic already exists with different attributes"));
        }
        if !wanted.tags().is_empty() && wanted.tags() != existing.tags() {
            return Err(SnsError::invalid("Tags", "Topic already exists with different tags"));
        }
        Ok(answer)
    }

    /// As on AWS, the deletion of a missing topic succeeds. A repeated request thus removes the subscriptions that a
    /// crash has left.
    pub(super) async fn delete_topic(&self, mut given: Parameters) -> Outcome<Value> {
        let name = name_in_arn(&given.required("TopicArn")?)?;
        self.require(&name, Action::Delete)?;
        if let Some(topic) = self.call.catalog().by_name(&self.call.ctx, &name).map(|topic| topic.id) {
            let deleted = match self.call.ask(self.call.home_shard(), Command::DeleteTopic { topic }).await {
                Reply::Deleted(Ok(_) | Err(DeleteError::NotFound)) => Ok(()),
                Reply::Deleted(Err(DeleteError::Denied)) => Err(PublishError::Denied.into()),
                Reply::Deleted(Err(DeleteError::LogFailed)) => Err(PublishError::LogFailed.into()),
                Reply::Deleted(Err(DeleteError::NotOwner)) => Err(PublishError::NotOwner.into()),
                _ => Err(Refusal::unexpected()),
            };
            deleted?;
        }
        self.administer(SnsVerb::DeleteOfTopic { topic: name }).await.map(|_| Value::Null)
    }

    pub(super) async fn topic_attributes(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("TopicArn")?, Action::Describe)?;
        // The bound on a topic's triggers limits this list.
        let list = SnsVerb::List { topic: Some(topic.name.to_string()), after: String::new(), count_max: usize::MAX };
        let subscriptions = self.administer(list).await?;
        let pending_count = subscriptions.iter().filter(|it| it.is_pending).count();
        let mut shown = json!({
            "TopicArn": self.topic_arn(&topic.name), "Owner": ACCOUNT, "DisplayName": "", POLICY: EMPTY_POLICY,
            MESSAGE_BYTES: MESSAGE_BYTES_DEFAULT, "SubscriptionsDeleted": 0, "SubscriptionsPending": pending_count,
            "SubscriptionsConfirmed": subscriptions.len() - pending_count,
        });
        if is_fifo(&topic.name) {
            for (name, default) in [(FIFO_TOPIC, "true"), (CONTENT_BASED, "false"), (SCOPE, "Topic")] {
                shown[name] = default.into();
            }
        }
        for (name, value) in Attributes::of(&topic).0.into_iter().filter(|(name, _)| !name.starts_with(TAG)) {
            shown[name] = value.into();
        }
        Ok(json!({ "Attributes": shown }))
    }

    pub(super) async fn set_topic_attribute(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("TopicArn")?, Action::AlterSettings)?;
        let mut attributes = Attributes::of(&topic);
        let value = given.text("AttributeValue")?.unwrap_or_default();
        attributes.set(&topic.name, &given.required("AttributeName")?, &value)?;
        self.alter(&topic, attributes).await.map(|()| Value::Null)
    }

    pub(super) async fn tag(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("ResourceArn")?, Action::AlterSettings).map_err(of_resource)?;
        let mut attributes = Attributes::of(&topic);
        attributes.tag(given.structures("Tags")?)?;
        self.alter(&topic, attributes).await.map(|()| json!({}))
    }

    pub(super) async fn untag(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("ResourceArn")?, Action::AlterSettings).map_err(of_resource)?;
        let mut attributes = Attributes::of(&topic);
        for key in given.texts("TagKeys")? {
            attributes.0.remove(&[TAG, &key].concat());
        }
        self.alter(&topic, attributes).await.map(|()| json!({}))
    }

    pub(super) fn list_tags(&self, mut given: Parameters) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("ResourceArn")?, Action::Describe).map_err(of_resource)?;
        let attributes = Attributes::of(&topic);
        let tags = attributes.tags().into_iter().map(|(key, value)| json!({ "Key": key, "Value": value }));
        Ok(json!({ "Tags": Vec::from_iter(tags) }))
    }

    /// The token of the next page is the last name of this page.
    pub(super) fn list_topics(&self, mut given: Parameters) -> Outcome<Value> {
        let after = [PREFIX, &given.text("NextToken")?.unwrap_or_default()].concat();
        let catalog = self.call.catalog();
        let names = catalog.topics_after(&self.call.ctx, &after).map_while(|topic| topic.name.strip_prefix(PREFIX));
        let mut names = names.filter(|name| is_name(name));
        let page = Vec::from_iter(names.by_ref().take(PAGE_ROWS));
        let topics = page.iter().map(|name| json!({ "TopicArn": self.topic_arn(&[PREFIX, name].concat()) }));
        Ok(json!({ "Topics": Vec::from_iter(topics), "NextToken": names.next().and(page.last().copied()) }))
    }

    async fn alter(&self, topic: &Topic, attributes: Attributes) -> Outcome<()> {
        let others = topic.settings.stored.iter().filter(|(name, _)| !name.starts_with(PREFIX)).cloned();
        let own = attributes.stored().map(|(name, value)| (name.into(), value.into()));
        let stored: BTreeMap<Arc<str>, Arc<str>> = others.chain(own).collect();
        let partition_count = topic.partitions.len() as u32;
        let alter = AlterTopic {
            topic: topic.id,
            seen: topic.settings.clone(),
            seen_partition_count: partition_count,
            settings: TopicSettings { stored: stored.into_iter().collect(), ..topic.settings.clone() },
            partition_count,
            validate_only: false,
        };
        let Reply::Altered(altered) = self.call.ask(self.call.home_shard(), Command::AlterTopic(alter)).await else {
            return Err(Refusal::unexpected().into());
        };
        let Err(error) = altered else { return Ok(()) };
        Err(SnsError::from(match error {
            AlterError::NotFound => Refusal::missing(format_args!("topic {}", topic.name)),
            AlterError::Denied => PublishError::Denied.into(),
            // The SDK repeats the request, which then sees the other change.
            AlterError::Changed => Kind::BUSY.because("another request has changed the topic at the same time"),
            AlterError::Setting(why) => Kind::Malformed.because(why),
            AlterError::Full(full) => PublishError::Full(full).into(),
            AlterError::Overloaded { .. } => Kind::BUSY.because("the broker is overloaded"),
            AlterError::StorageFull => PublishError::StorageFull.into(),
            AlterError::LogFailed => PublishError::LogFailed.into(),
            AlterError::NotOwner => PublishError::NotOwner.into(),
            AlterError::Fewer { .. } | AlterError::PartitionCount { .. } => Refusal::unexpected(),
        }))
    }
}
