// SPDX-License-Identifier: Apache-2.0
//! The rights on topics that hold copies of other topics' messages.
//!
//! ```text
//! name                          holds messages of                  opened by
//! %RETRY%g                      the topic in RETRY_TOPIC           the right to read the group g
//! %DLQ%g                        DLQ_ORIGIN_TOPIC, or RETRY_TOPIC   a grant on the name
//! TRANS_CHECK_MAX_TIME_TOPIC    the topic in REAL_TOPIC            a grant on the name
//! %RETRY%g+T                    T                                  the rights on g and on T
//! %LMQ%$T$name                  T                                  the rights on T
//! ```
//! The kernel closes the first three names to every user with a limit on any topic, in all protocols. This head may
//! open those names again, because the head asks the kernel about each message's *label*: the topic that the message
//! names as its source. A denial of the name itself always wins.
//!
//! Invariant: a label is true. The broker sets the label of each copy, and a client may set only a label that names a
//! topic which the client may write.

use crate::errors::Error;
use crate::ids;
use crate::lease::lite;
use crate::message::{Message, View};
use crate::properties::{DLQ_ORIGIN_TOPIC, ORIGIN_MESSAGE_ID, REAL_TOPIC, RETRY_TOPIC, UNIQUE_KEY};
use crate::read::{Search, Stored};
use crate::tasks::Broker;
use crate::topics::{DEAD_LETTER_PREFIX, RETRY_PREFIX, TRACE, Topic, UNDECIDED};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::find::TermKind;
use kernel::auth::{Action, Original, Resource, Sender};
use std::sync::Arc;

/// A producer that reuses a message object gives several messages one id. A search compares this many of them.
const SAME_ID_MAX: usize = 16;

/// [`Ctx::may`] for a request, or [`Ctx::allows`] where a denial refuses no request.
pub(crate) type Ask = fn(&Ctx, Resource<'_>, Action) -> bool;

/// Tells the kernel whose messages a name holds.
pub(crate) fn original_of(name: &str) -> Option<Original<'_>> {
    match resent_of(name) {
        Some((_, topic)) => Some(Original::Topic(topic)),
        None if name == TRACE => Some(Original::Traced),
        None if is_labelled(name) => Some(Original::Labelled),
        None => lite::parent_of(name).map(Original::Topic),
    }
}

/// True if the caller may use the topic of this name, or at least some of its messages.
pub(crate) fn is_open(ctx: &Ctx, name: &str, action: Action, ask: Ask) -> bool {
    let namespace = ctx.namespace;
    let Some(group) = name.strip_prefix(RETRY_PREFIX) else {
        let some_copy = Resource::SomeCopy { namespace, name };
        return ask(ctx, if is_labelled(name) { some_copy } else { Resource::Topic { namespace, name } }, action);
    };
    let (group, topic) = resent_of(name).map_or((group, None), |(group, topic)| (group, Some(topic)));
    // A consumer writes to its retry topic when sending a message back fails.
    let on_group = if action == Action::Write { Action::Read } else { action };
    ask(ctx, Resource::Group { namespace, name: group }, on_group)
        && ask(ctx, Resource::Attached { namespace, name }, action)
        && topic.is_none_or(|name| ask(ctx, Resource::Topic { namespace, name }, action))
}

/// Returns [`Topic::ctx`] and [`Topic::requester`] for a name that [`is_open`].
pub(crate) fn identities(ctx: &Arc<Ctx>, name: &str, action: Action) -> (Arc<Ctx>, Option<Arc<Ctx>>) {
    let moves_copies = matches!(action, Action::Read | Action::Write) && is_labelled(name);
    if !moves_copies && !name.starts_with(RETRY_PREFIX) {
        return (ctx.clone(), None);
    }
    // Unchecked: `is_open` has asked about the name, and the requester answers for each message.
    (Arc::new(ctx.unchecked()), moves_copies.then(|| ctx.clone()))
}

/// True if the reader may see this message of the named topic. A message without a label belongs to that topic itself.
pub(crate) fn is_visible(requester: Option<&Arc<Ctx>>, name: &str, view: &View<'_>) -> bool {
    requester.is_none_or(|requester| {
        let copy = |original| Resource::Copy { namespace: requester.namespace, name, original };
        label(name, view).is_none_or(|original| requester.may(copy(original), Action::Read))
    })
}

/// True if a client may get this message of the named topic without asking for it.
pub(crate) fn may_read(ctx: Ctx, name: &str, view: &View<'_>) -> bool {
    is_open(&ctx, name, Action::Read, Ctx::may) && is_visible(Some(&Arc::new(ctx)), name, view)
}

impl Topic {
    /// True if the caller may write this message with its labels.
    pub(crate) fn takes(&self, message: &Message, ask: Ask) -> bool {
        let Some(requester) = &self.requester else { return true };
        let namespace = requester.namespace;
        let name = self.name();
        // Clients disagree about which of two equal properties counts.
        let mut labels = message.properties.iter().filter(|(property, _)| label_properties(name).contains(property));
        match label(name, &message.view(0)) {
            Some(_) => {
                labels.all(|(_, original)| ask(requester, Resource::Copy { namespace, name, original }, Action::Write))
            }
            None => ask(requester, Resource::Topic { namespace, name }, Action::Write),
        }
    }

    /// The client whose later denials stop this message while the message waits.
    pub(crate) fn sender(&self, message: &Message) -> Option<Sender> {
        let mut sender = Sender::of(&self.requester.as_ref().unwrap_or(&self.ctx).principal)?;
        sender.original = label(self.name(), &message.view(0)).map(Arc::from);
        Some(sender)
    }
}

impl Broker {
    /// Refuses a denied name, for a topic that belongs to a group or parent whose right the caller has checked.
    pub(crate) fn check_attached(&self, name: &str, action: Action) -> Result<(), Error> {
        let attached = Resource::Attached { namespace: self.ctx.namespace, name };
        if self.ctx.may(attached, action) { Ok(()) } else { Err(Error::denied()) }
    }

    /// Labels a stored message for the retry topic of `group`. The producer's own `RETRY_TOPIC` counts for nothing.
    pub(crate) fn labelled(&self, group: &str, Stored { topic, mut message, .. }: Stored) -> Message {
        let namespace = self.ctx.namespace;
        let name = &format!("{RETRY_PREFIX}{group}");
        let earlier = label(topic.name(), &message.view(0)).or(resent_of(topic.name()).map(|(_, topic)| topic));
        // A reader of dead letters may lack the right on their topic, and must still get its own retries.
        let comes_back = |original: &&str| self.ctx.allows(Resource::Copy { namespace, name, original }, Action::Read);
        let original = earlier.filter(comes_back).unwrap_or(topic.name()).to_owned();
        message.properties.set(RETRY_TOPIC, &original);
        message
    }

    /// Finds the stored message that a consumer sends to its retry topic. A group's right gives only such messages
    /// back.
    pub(crate) async fn stored_original(&self, copy: &Message) -> Result<Option<Stored>, Error> {
        let Some(name) = copy.properties.get(RETRY_TOPIC) else { return Ok(None) };
        let topic = self.topic(name, Action::Read)?;
        let is_same = |stored: &Stored| stored.topic.name() == name && stored.message.body == copy.body;
        // A record from another protocol has no id but its physical offset.
        if let Some(physical_offset) = copy.properties.get(ORIGIN_MESSAGE_ID).and_then(ids::physical_offset_in) {
            match self.message_at(physical_offset, &[name]).await {
                Ok(stored) if is_same(&stored) => return Ok(Some(stored)),
                Ok(_) | Err(Error::NoMessage | Error::Denied(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let Some(id) = copy.properties.get(UNIQUE_KEY) else { return Ok(None) };
        let term = Bytes::copy_from_slice(id.as_bytes());
        let search = Search { kind: TermKind::Id, term, times_ms: 0..=i64::MAX, count_max: SAME_ID_MAX };
        Ok(self.search(&topic, search).await?.into_iter().find(is_same))
    }
}

pub(crate) fn is_labelled(name: &str) -> bool {
    !label_properties(name).is_empty()
}

/// The properties that can hold a message's label in the named topic. The first that exists counts.
fn label_properties(name: &str) -> &'static [&'static str] {
    match name {
        UNDECIDED => &[REAL_TOPIC],
        _ if name.starts_with(DEAD_LETTER_PREFIX) => &[DLQ_ORIGIN_TOPIC, RETRY_TOPIC],
        _ if name.starts_with(RETRY_PREFIX) && resent_of(name).is_none() => &[RETRY_TOPIC],
        _ => &[],
    }
}

fn label<'a>(name: &str, view: &View<'a>) -> Option<&'a str> {
    label_properties(name).iter().find_map(|property| view.property(property))
}

/// Splits `%RETRY%g+T` into the group and the topic.
fn resent_of(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(RETRY_PREFIX)?.split_once('+')
}
