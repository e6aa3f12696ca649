// SPDX-License-Identifier: Apache-2.0
//! Consumer groups: their settings and their committed offsets. The coordinator keeps both and checks the rights.

use crate::coordinator::Verb;
use crate::errors::Error;
use crate::tasks::Broker;
use crate::topics::{self, Topic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A longer name would not fit into the name of the group's retry topic.
const NAME_BYTES_MAX: usize = model::limits::TOPIC_NAME_BYTES_MAX - topics::RETRY_PREFIX.len();

/// A group's settings, in the JSON form of Apache's `SubscriptionGroupConfig`. The same form is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GroupSettings {
    pub consume_enable: bool,
    pub consume_from_min_enable: bool,
    pub consume_broadcast_enable: bool,
    pub consume_message_orderly: bool,
    pub notify_consumer_ids_changed_enable: bool,
    /// 0 turns retries off. A retry topic always has one queue.
    pub retry_queue_nums: u32,
    pub retry_max_times: u32,
    pub group_retry_policy: RetryPolicy,
    pub consume_timeout_minute: u32,
    pub attributes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RetryPolicy {
    #[serde(rename = "type")]
    pub kind: RetryKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exponential_retry_policy: Option<Exponential>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customized_retry_policy: Option<Customized>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RetryKind {
    #[default]
    Customized,
    Exponential,
}

/// Delays in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exponential {
    pub initial: u64,
    pub max: u64,
    pub multiplier: u64,
}

/// Delays in milliseconds. An empty list stands for the broker's delay levels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Customized {
    pub next: Vec<u64>,
}

/// A group's settings for one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicTerms {
    /// Remoting push consumers that ask for an assignment use POP.
    pub pops: bool,
    pub is_forbidden: bool,
}

/// One committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub group: String,
    /// The bytes of a [`model::TopicId`].
    pub topic_id: [u8; 16],
    pub queue: u32,
    pub offset: u64,
}

impl Default for GroupSettings {
    fn default() -> GroupSettings {
        GroupSettings {
            consume_enable: true,
            consume_from_min_enable: true,
            consume_broadcast_enable: true,
            consume_message_orderly: false,
            notify_consumer_ids_changed_enable: true,
            retry_queue_nums: 1,
            retry_max_times: 16,
            group_retry_policy: RetryPolicy::default(),
            consume_timeout_minute: 15,
            attributes: BTreeMap::new(),
        }
    }
}

impl Default for Exponential {
    fn default() -> Exponential {
        Exponential { initial: 5_000, max: 7_200_000, multiplier: 2 }
    }
}

pub fn check_name(name: &str) -> Result<(), Error> {
    if topics::is_spelled_right(name) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Error::IllegalGroup(format!("a group name has 1 to {NAME_BYTES_MAX} characters of ^[%|a-zA-Z0-9_-]+$")))
}

impl Broker {
    /// The settings of a group that the caller may consume in. Creates a missing group if the broker's settings say so.
    pub async fn group(&self, name: &str) -> Result<GroupSettings, Error> {
        if !self.ctx.may_group(name, kernel::auth::Action::Read) {
            return Err(Error::lacks(kernel::auth::Action::Read, "group", name));
        }
        match self.describe_group(name).await {
            Err(Error::NoGroup(_)) => self.coordinate(Verb::AutoCreateGroup { group: name.to_owned() }).await,
            found => found,
        }
    }

    /// Like [`Broker::group`], but fails if an operator has stopped the group from reading `topic`.
    pub async fn consuming_group(&self, name: &str, topic: &Topic) -> Result<GroupSettings, Error> {
        let terms = self.topic_terms(name, topic);
        let settings = self.group(name).await?;
        if !settings.consume_enable || terms.await?.is_forbidden {
            return Err(Error::Denied(format!("subscription group no permission, {name}")));
        }
        Ok(settings)
    }

    pub async fn describe_group(&self, name: &str) -> Result<GroupSettings, Error> {
        self.coordinate(Verb::Group { group: name.to_owned() }).await
    }

    /// The groups that the caller may describe.
    pub async fn groups(&self) -> Result<BTreeMap<String, GroupSettings>, Error> {
        self.coordinate(Verb::Groups).await
    }

    pub async fn put_group(&self, name: &str, settings: GroupSettings) -> Result<(), Error> {
        self.coordinate(Verb::PutGroup { group: name.to_owned(), settings }).await
    }

    pub fn topic_terms(&self, group: &str, topic: &Topic) -> impl Future<Output = Result<TopicTerms, Error>> + use<> {
        self.coordinate(Verb::Terms { group: group.to_owned(), topic_id: topic.stored.id().0 })
    }

    pub async fn put_topic_terms(&self, group: &str, topic: &Topic, terms: TopicTerms) -> Result<(), Error> {
        self.coordinate(Verb::PutTerms { group: group.to_owned(), topic_id: topic.stored.id().0, terms }).await
    }

    pub async fn committed(&self, group: &str, topic: &Topic, queue: u32) -> Result<Option<u64>, Error> {
        self.coordinate(Verb::Offset { group: group.to_owned(), topic_id: topic.stored.id().0, queue }).await
    }

    /// Lists committed offsets. `None` selects every group that the caller may describe, or every topic.
    pub async fn offsets(&self, group: Option<&str>, topic: Option<&Topic>) -> Result<Vec<Committed>, Error> {
        let group = group.map(str::to_owned);
        let topic_id = topic.map(|topic| topic.stored.id().0);
        self.coordinate(Verb::Offsets { group, topic_id }).await
    }

    /// Stores an offset of an existing group.
    pub async fn commit(&self, group: &str, topic: &Topic, queue: u32, offset: u64) -> Result<(), Error> {
        topic.queue(queue)?;
        let committed = Committed { group: group.to_owned(), topic_id: topic.stored.id().0, queue, offset };
        self.coordinate(Verb::Commit(committed)).await
    }
}
