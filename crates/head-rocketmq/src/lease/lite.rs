// SPDX-License-Identifier: Apache-2.0
//! Lite topics: ordered channels inside a parent topic, which appear on first use and expire when idle.
//!
//! A lite topic is a topic of one partition, named `%LMQ%$parent$name` as in Apache. A message stands in both topics.
//! The rights on the parent cover its lite topics, unless a rule denies their full names.
//!
//! The parent's attribute `lite.topic.expiration` becomes the retention of each new lite topic. Each creation also
//! examines a few other lite topics and deletes the expired ones, so idle lite topics cannot pile up.
//! Invariant: a lite topic is deleted only while sealed against writes and empty, so expiry never loses a message.

use crate::errors::Error;
use crate::message::Message;
use crate::properties::LITE_TOPIC;
use crate::tasks::Broker;
use crate::topics::Topic;
use contract::tasks::TopicView;
use kernel::api::command::{AlterTopic, LocateBy, TopicSettings};
use kernel::api::lease::{LedgerAction, Start};
use kernel::auth::Action;
use kernel::catalog::{self, Placement};
use kernel::{Command, Reply};
use model::{Offset, TopicId};
use std::sync::Arc;

pub const NAME_BYTES_MAX: usize = 64;
/// The number of lite topics that one creation examines.
const SWEEP_COUNT: usize = 4;
const PREFIX: &str = "%LMQ%$";
const CREATED_MS: &str = "rocketmq.lite.created.ms";
/// No batch fits into this limit.
const SEALED: u32 = 0;

/// The place in a lite topic at which a new subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Offset(u64),
    /// A count of messages before the end.
    Tail(u64),
    TimeMs(i64),
}

pub fn is_valid(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

pub(crate) fn parent_of(full_name: &str) -> Option<&str> {
    split(full_name).map(|(parent, _)| parent)
}

/// The parent's name and the lite topic's own name.
pub(crate) fn split(full_name: &str) -> Option<(&str, &str)> {
    full_name.strip_prefix(PREFIX)?.rsplit_once('$')
}

impl Broker {
    /// Finds a lite topic. The caller has checked the rights on `parent`.
    pub fn lite_topic(&self, parent: &Topic, name: &str) -> Result<Topic, Error> {
        // Unchecked: the rights on the parent cover its lite topics.
        self.as_system().topic(&full_name(parent, name), Action::Describe)
    }

    /// Counts the lite topics of one parent, or of the namespace. The caller has checked the right to describe either.
    pub fn lite_topic_count(&self, parent: Option<&Topic>) -> usize {
        // Unchecked: only a count leaves this function.
        let catalog = self.catalog();
        let system = self.ctx.as_system();
        let prefix = parent.map_or(PREFIX.to_owned(), |parent| full_name(parent, ""));
        catalog.topics_after(&system, &prefix).take_while(|topic| topic.name.starts_with(&prefix)).count()
    }

    /// Appends each message that names a lite topic to that lite topic.
    pub(crate) async fn copy_to_lite(&self, parent: &Topic, messages: &[Message]) -> Result<(), Error> {
        for run in messages.chunk_by(|left, right| left.properties.get(LITE_TOPIC) == right.properties.get(LITE_TOPIC))
        {
            if let Some(name) = run[0].properties.get(LITE_TOPIC) {
                self.check_attached(&full_name(parent, name), Action::Write)?;
                match self.append_batch(&self.open_lite(parent, name).await?, 0, run).await {
                    Err(Error::TooLarge { bytes_max: 0 } | Error::NoTopic(_)) => return Err(Error::Busy),
                    appended => appended?,
                };
            }
        }
        Ok(())
    }

    /// Returns the partitions of these lite topics, and creates the missing lite topics so that a poll can wait there.
    pub async fn lite_queues(&self, parent: &Topic, names: &[Arc<str>]) -> Result<Vec<Placement>, Error> {
        let mut queues = Vec::with_capacity(names.len());
        for name in names {
            self.check_attached(&full_name(parent, name), Action::Read)?;
            queues.push(self.open_lite(parent, name).await?.queue(0)?);
        }
        Ok(queues)
    }

    /// Moves a group within a lite topic. The caller has checked the rights on the group and on `parent`.
    pub async fn seek_lite(&self, group: &str, parent: &Topic, name: &str, to: Position) -> Result<(), Error> {
        self.check_attached(&full_name(parent, name), Action::Read)?;
        let topic = self.open_lite(parent, name).await?;
        let offset = match to {
            Position::Offset(offset) => offset,
            Position::Tail(count) => self.locate(&topic, 0, LocateBy::End).await?.saturating_sub(count),
            Position::TimeMs(ms) => self.locate(&topic, 0, LocateBy::Timestamp(ms)).await?,
        };
        let reset = LedgerAction::Reset(Start::At(Offset(offset)));
        self.manage(group, &topic, &[topic.queue(0)?], reset).await.map(drop)
    }

    /// Deletes all lite topics of a parent that the caller may delete.
    pub(crate) async fn delete_lite_topics(&self, parent: &Topic) -> Result<(), Error> {
        while let Some(topic) = self.lite_topics_after(parent, "").pop() {
            self.delete_lite(topic.id).await?;
        }
        Ok(())
    }

    async fn open_lite(&self, parent: &Topic, name: &str) -> Result<Topic, Error> {
        match self.lite_topic(parent, name) {
            Ok(topic) if topic.stored.settings().batch_bytes_max != SEALED => Ok(topic),
            // Boxing keeps the rare path out of the size of every send and receive.
            found => Box::pin(self.create_lite(parent, name, found.ok())).await,
        }
    }

    async fn create_lite(&self, parent: &Topic, name: &str, sealed: Option<Topic>) -> Result<Topic, Error> {
        if !is_valid(name) {
            return Err(Error::IllegalMessage(format!("a lite topic has 1 to {NAME_BYTES_MAX} of [a-zA-Z0-9_-]")));
        }
        if let Some(sealed) = sealed {
            self.retire(parent, &sealed).await?;
        }
        for other in self.lite_topics_after(parent, name) {
            match self.expire(parent, &other.name).await {
                // Another client is expiring the same lite topic.
                Ok(()) | Err(Error::NoTopic(_) | Error::Busy) => {}
                Err(error) => return Err(error),
            }
        }
        let settings = TopicSettings {
            retention_ms: expiry_ms(parent).or(parent.stored.settings().retention_ms),
            batch_bytes_max: parent.stored.settings().batch_bytes_max,
            stored: Arc::from([(CREATED_MS.into(), self.now().wall_ms.to_string().into())]),
            ..TopicSettings::default()
        };
        // Unchecked: a user of the parent needs no right to create, but still pays for the lite topic.
        self.acting_as(self.ctx.unchecked().into()).declare(&full_name(parent, name), 1, settings).await?;
        self.lite_topic(parent, name)
    }

    /// The next few lite topics by name. The list wraps around, so that ascending names find the oldest lite topics.
    fn lite_topics_after(&self, parent: &Topic, name: &str) -> Vec<Arc<catalog::Topic>> {
        // Unchecked: the names serve only the broker's own expiry.
        let catalog = self.catalog();
        let system = self.ctx.as_system();
        let prefix = full_name(parent, "");
        let middle = full_name(parent, name);
        let is_sibling = |topic: &&Arc<catalog::Topic>| topic.name.starts_with(&prefix);
        let later = catalog.topics_after(&system, &middle).take_while(is_sibling);
        let earlier = catalog.topics_after(&system, &prefix).take_while(|topic| *topic.name < *middle);
        later.chain(earlier).take(SWEEP_COUNT).cloned().collect()
    }

    async fn expire(&self, parent: &Topic, full_name: &str) -> Result<(), Error> {
        // Unchecked: the parent's attribute decides about expiry, not the caller.
        let topic = self.as_system().topic(full_name, Action::Describe)?;
        let created = topic.stored.settings().stored.iter().find(|(name, _)| &**name == CREATED_MS);
        let age_ms = created.and_then(|(_, ms)| self.now().wall_ms.checked_sub(ms.parse().ok()?));
        if age_ms.zip(expiry_ms(parent)).is_some_and(|(age, expiry)| age > expiry) && self.is_drained(&topic).await? {
            self.retire(parent, &topic).await?;
        }
        Ok(())
    }

    /// Seals and deletes a lite topic, but lifts the seal if a message arrived first.
    async fn retire(&self, parent: &Topic, topic: &Topic) -> Result<(), Error> {
        self.limit_batches(&topic.stored, topic.stored.settings().batch_bytes_max, SEALED).await?;
        if self.is_drained(topic).await? {
            return self.delete_lite(topic.stored.id()).await;
        }
        self.limit_batches(&topic.stored, SEALED, parent.stored.settings().batch_bytes_max).await
    }

    async fn is_drained(&self, topic: &Topic) -> Result<bool, Error> {
        Ok(self.locate(topic, 0, LocateBy::Start).await? == self.locate(topic, 0, LocateBy::End).await?)
    }

    async fn limit_batches(&self, topic: &TopicView, old_bytes: u32, new_bytes: u32) -> Result<(), Error> {
        let alter = AlterTopic {
            topic: topic.id(),
            seen: TopicSettings { batch_bytes_max: old_bytes, ..topic.settings().clone() },
            seen_partition_count: 1,
            settings: TopicSettings { batch_bytes_max: new_bytes, ..topic.settings().clone() },
            partition_count: 1,
            validate_only: false,
        };
        // Unchecked: the seal is the broker's own step of an expiry.
        match self.as_system().ask(self.home_shard(), Command::AlterTopic(alter)).await {
            Reply::Altered(altered) => Ok(altered.map(drop)?),
            _ => Err(Error::unexpected()),
        }
    }

    async fn delete_lite(&self, topic: TopicId) -> Result<(), Error> {
        // Unchecked: the lite topic has expired, or the caller may delete its parent.
        match self.as_system().ask(self.home_shard(), Command::DeleteTopic { topic }).await {
            Reply::Deleted(deleted) => Ok(deleted?),
            _ => Err(Error::unexpected()),
        }
    }
}

pub(crate) fn full_name(parent: &Topic, name: &str) -> String {
    format!("{PREFIX}{}${name}", parent.name())
}

fn expiry_ms(parent: &Topic) -> Option<u64> {
    let minutes = parent.attribute("lite.topic.expiration")?.parse::<u32>().ok().filter(|minutes| *minutes > 0)?;
    Some(u64::from(minutes) * 60_000)
}
