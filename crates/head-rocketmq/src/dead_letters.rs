// SPDX-License-Identifier: Apache-2.0
//! Sends a group's dead letters back to that group, and to no other reader of their topics.
//!
//! ```text
//! %DLQ%g -> %RETRY%g      if a pulling consumer gave the message up; such consumers subscribe to this topic
//!        -> %RETRY%g+T    if a lease on T ended the message; the group's polls of T also lease from this topic
//! ```
//! The group's offset in `%DLQ%g` marks the dead letters that are dealt with.
//! Invariant: that offset moves only after the copies are durable. A crash can repeat a copy but cannot lose a copy.

use crate::copies;
use crate::errors::Error;
use crate::filter::Filter;
use crate::message::{Message, View};
use crate::properties::{DLQ_ORIGIN_TOPIC, LITE_TOPIC, RETRY_TOPIC};
use crate::read::{Pull, Pulled};
use crate::tasks::Broker;
use crate::topics::{DEAD_LETTER_PREFIX, RETRY_PREFIX, Topic};
use kernel::api::command::LocateBy;
use kernel::api::lease::{LedgerAction, Start};
use kernel::auth::Action;
use kernel::catalog::Placement;
use std::collections::BTreeMap;
use std::ops::Range;

/// The queue id of a resent message in a lease. No topic has this many queues.
pub const RESENT_QUEUE: u32 = 1_000_000;
/// One call reads at most this much, so the copies fit one batch. The first dead letter may be larger.
const BYTES_MAX: u32 = 256 * 1024;

/// The property that counts a message's redrives. A message keeps its properties when it dies again.
const REDRIVES: &str = "POLYLOG_REDRIVES";

/// A message in a group's dead-letter topic.
#[derive(Clone, Debug)]
pub struct Letter {
    pub offset: u64,
    pub store_ms: i64,
    pub message: Message,
}

impl Letter {
    pub fn redrives(&self) -> u32 {
        self.message.properties.get(REDRIVES).and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

/// The result of [`Broker::resend`], in messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resent {
    pub resent: u64,
    /// Dead letters of a lite topic, of a deleted topic, or without a stated origin.
    pub skipped: u64,
    pub remaining: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    topic: String,
    is_leased: bool,
}

impl Broker {
    /// The offsets of the dead letters that nobody has sent back. The right to describe the group suffices.
    pub async fn waiting_dead_letters(&self, group: &str) -> Result<Range<u64>, Error> {
        self.describe_group(group).await?;
        // Unchecked: only counts leave this function, and they describe the group.
        let topic = match self.as_system().topic(&format!("{DEAD_LETTER_PREFIX}{group}"), Action::Describe) {
            Err(Error::NoTopic(_)) => return Ok(0..0),
            found => found?,
        };
        let done = self.resume_offset(group, &topic, 0).await?.unwrap_or(0);
        let start = self.locate(&topic, 0, LocateBy::Start).await?;
        let end = self.locate(&topic, 0, LocateBy::End).await?;
        Ok(done.max(start).min(end)..end)
    }

    /// The number of dead letters in a result of [`Broker::waiting_dead_letters`].
    pub fn count_dead_letters(&self, group: &str, waiting: Range<u64>) -> u64 {
        // Unchecked: only a count leaves this function, and the caller has got the offsets.
        let topic = self.as_system().topic(&format!("{DEAD_LETTER_PREFIX}{group}"), Action::Describe);
        topic.map(|topic| topic.stored.gaps_at(&self.catalog(), 0)).unwrap_or_default().count_in(waiting)
    }

    /// Sends the oldest waiting dead letters back, each with a fresh count of attempts.
    ///
    /// Needs the right to read the group, the group's dead-letter topic, and each of those dead letters.
    pub async fn resend(&self, group: &str, count_max: u32) -> Result<Resent, Error> {
        let offset = self.waiting_dead_letters(group).await?.start;
        let (letters, pulled) = match self.read_letters(group, offset, count_max).await {
            Err(Error::NoTopic(_)) => return Ok(Resent::default()),
            read => read?,
        };
        self.leased_topic(group, &format!("{DEAD_LETTER_PREFIX}{group}"))?;
        let resent = self.copy_back(group, letters.into_iter().map(|letter| letter.message).collect()).await?;
        self.pass_dead_letters(group, pulled.next).await?;
        Ok(Resent {
            resent,
            skipped: u64::from(pulled.count) - resent,
            remaining: pulled.max.saturating_sub(pulled.next),
        })
    }

    /// Reads dead letters from `offset` on. Needs the rights of [`Broker::resend`], or the right to browse them.
    pub async fn read_letters(&self, group: &str, offset: u64, count_max: u32) -> Result<(Vec<Letter>, Pulled), Error> {
        let name = &format!("{DEAD_LETTER_PREFIX}{group}");
        let only_browses = self.ctx.allows_topic(name, Action::Browse) && !self.ctx.allows_topic(name, Action::Read);
        let mut topic = if only_browses { self.topic(name, Action::Browse)? } else { self.leased_topic(group, name)? };
        // The offset moves past every letter, so a hidden letter must refuse the call.
        let requester = topic.requester.take();
        let topic = &topic;
        let filter = &Filter::default();
        let mut letters = Vec::new();
        let pull = Pull { topic, queue: 0, offset, count_max, bytes_max: BYTES_MAX, filter, until_us: 0 };
        let keep = |offset, view: &View<'_>| {
            letters.push(Letter { offset, store_ms: view.store_ms, message: view.to_message() });
        };
        let pulled = self.pull(pull, keep).await?;
        if !letters.iter().all(|letter| copies::is_visible(requester.as_ref(), topic.name(), &letter.message.view(0))) {
            return Err(Error::denied());
        }
        Ok((letters, pulled))
    }

    /// False for a dead letter of a lite topic, of a deleted topic, or without a stated origin.
    pub fn can_go_back(&self, group: &str, letter: &Message) -> bool {
        self.destination(group, letter).is_some()
    }

    /// Sends letters of [`Broker::read_letters`] back, and counts that in each copy. The group's offset stays.
    ///
    /// Each destination takes all of its letters or none. `sent` gets their offsets, also if a later destination fails.
    pub async fn redrive(&self, group: &str, letters: Vec<Letter>, sent: &mut Vec<u64>) -> Result<(), Error> {
        self.leased_topic(group, &format!("{DEAD_LETTER_PREFIX}{group}"))?;
        let mut batches = BTreeMap::<Destination, (Vec<u64>, Vec<Message>)>::new();
        for mut letter in letters {
            let Some(destination) = self.destination(group, &letter.message) else { continue };
            let count = letter.redrives().saturating_add(1);
            letter.message.properties.set(REDRIVES, &count.to_string());
            let (offsets, messages) = batches.entry(destination).or_default();
            offsets.push(letter.offset);
            messages.push(letter.message);
        }
        for (offsets, messages) in batches.into_values() {
            self.copy_back(group, messages).await?;
            sent.extend(offsets);
        }
        Ok(())
    }

    /// Marks the dead letters before `offset` as dealt with.
    pub async fn pass_dead_letters(&self, group: &str, offset: u64) -> Result<(), Error> {
        self.commit(group, &self.leased_topic(group, &format!("{DEAD_LETTER_PREFIX}{group}"))?, 0, offset).await
    }

    /// The partition with the messages of `topic` that went back to a leasing group, if any ever did.
    pub fn resent_queue(&self, group: &str, topic: &Topic) -> Option<Placement> {
        let catalog = self.catalog();
        // Unchecked: the lookup only finds a partition, and the callers ask about group and topic.
        catalog.by_name(&self.ctx.as_system(), &resent_topic(group, topic.name()))?.partitions.first().copied()
    }

    /// Like [`Topic::queue`], for the queue id of a leased message.
    pub fn leased_queue(&self, group: &str, topic: &Topic, queue: u32) -> Result<Placement, Error> {
        let resent = if queue == RESENT_QUEUE { self.resent_queue(group, topic) } else { None };
        resent.map_or_else(|| topic.queue(queue), Ok)
    }

    /// Returns the number of copies.
    async fn copy_back(&self, group: &str, letters: Vec<Message>) -> Result<u64, Error> {
        let mut copies = BTreeMap::<Destination, Vec<Message>>::new();
        for mut letter in letters {
            if let Some(destination) = self.destination(group, &letter) {
                letter.properties.remove(DLQ_ORIGIN_TOPIC);
                copies.entry(destination).or_default().push(Message { reconsume_times: 0, ..letter });
            }
        }
        for (destination, messages) in &copies {
            self.check_attached(&destination.topic, Action::Write)?;
            let topic = self.own_topic(&destination.topic).await?;
            if destination.is_leased {
                self.manage(group, &topic, &[topic.queue(0)?], LedgerAction::Open(Start::First)).await?;
            }
            self.append_batch(&topic, 0, messages).await?;
        }
        Ok(copies.values().map(|messages| messages.len() as u64).sum())
    }

    fn destination(&self, group: &str, Message { properties, .. }: &Message) -> Option<Destination> {
        let leased_from = properties.get(DLQ_ORIGIN_TOPIC);
        // Unchecked: this only tests that the topic still exists.
        self.as_system().topic(leased_from.or(properties.get(RETRY_TOPIC))?, Action::Describe).ok()?;
        match leased_from {
            None => Some(Destination { topic: format!("{RETRY_PREFIX}{group}"), is_leased: false }),
            // Only the lite topic's subscriber may get the message, and all members would share the copy.
            Some(_) if properties.get(LITE_TOPIC).is_some() => None,
            Some(origin) => Some(Destination { topic: resent_topic(group, origin), is_leased: true }),
        }
    }
}

/// No group's name contains `+`, so the result cannot be another group's retry topic.
pub fn resent_topic(group: &str, topic: &str) -> String {
    format!("{RETRY_PREFIX}{group}+{topic}")
}
