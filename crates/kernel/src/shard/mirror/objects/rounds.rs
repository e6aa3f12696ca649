// SPDX-License-Identifier: Apache-2.0
//! One link's rounds at the primary, in one shard.
//!
//! Owns: the order of a round's changes, and when a round may remove something. Must not know: the link.
//!
//! ```text
//! definitions, until none is marked -> the cut, in one call -> the queues' records up to the cut -> the closing chunks
//! ```
//! The **cut** encodes settlements, key-value pairs and deletions, and lists each changed queue's unsettled records.
//!
//! Invariant: the closing chunks leave only if every record that was unsettled at the cut has left. A record may move
//! on before the round reads it, from a delay to its queue or from a queue to its dead letters. Its new copy is then
//! newer than the cut and is not sent, so the mirror would lack the record. The round therefore drops its closing
//! chunks, and the next round makes them again.
//!
//! Bound: a cut lists `RANGES_MAX` queues and ranges. A larger backlog takes rounds without closing chunks.

use super::compare::Comparison;
use super::records::{Span, Stop};
use super::walk::{Objects, Walk};
use crate::format::v1::change::Change;
use crate::journal::{Journal, MirrorRead};
use crate::mirror::SiteId;
use crate::mirror::state::{CHUNK_BYTES_MAX, ChangeChunk, Error, PAGE_BYTES, Page, RoundEnd};
use crate::state::replicated::Marks;
use bytes::Bytes;
use model::{NamespaceId, PartitionId};
use std::collections::VecDeque;
use std::sync::Arc;

const RANGES_MAX: usize = 262_144;
/// One request walks over this many objects, which takes a few milliseconds.
pub(super) const STEPS_MAX: usize = 4_096;
/// A page ends after this many reads from segments, so that the link shows progress.
const READS_MAX: u32 = 64;

#[derive(Debug)]
pub(super) struct Follower {
    namespace: NamespaceId,
    phase: Phase,
    page: Draft,
    /// The comparison has left deletions out.
    is_partial: bool,
    /// Rotates the kinds of closing chunks, so that no kind starves another.
    round_count: usize,
}

#[derive(Debug)]
enum Phase {
    Comparing(Comparison),
    Walking(Comparison, Walk),
    Defining,
    Copying(Box<ReplicationRound>),
}

/// The page in the making.
#[derive(Debug, Default)]
struct Draft {
    page: Page,
    bytes: usize,
    read_count: u32,
}

#[derive(Debug, Default)]
struct ReplicationRound {
    spans: VecDeque<Span>,
    closing: Vec<(Closing, ChangeChunk)>,
    /// A record that was unsettled at the cut does not leave in this round.
    is_torn: bool,
    /// Some closing changes did not fit into this round.
    has_more: bool,
    obstacle: Option<String>,
    /// The number of the shard's last transfer at the cut.
    transfer: u64,
}

/// The changed object that a closing chunk describes. It is marked again if the round drops the chunk.
#[derive(Debug)]
enum Closing {
    KvPair((u8, Bytes)),
    State(PartitionId),
    Ledger((PartitionId, Arc<str>)),
    Deletion(Box<Change>),
}

/// The result of [`Follower::advance`].
pub(super) enum Progress {
    /// The page may leave once the siblings have confirmed the transfers up to this number.
    Page(Page, u64),
    /// [`Follower::take_blocks`] must follow, with this queue's blocks from this key on.
    Cold(PartitionId, u64),
}

impl Follower {
    pub fn new(namespace: NamespaceId) -> Follower {
        let phase = Phase::Comparing(Comparison::default());
        Follower { namespace, phase, page: Draft::default(), is_partial: false, round_count: 0 }
    }

    pub fn compare(&mut self, journal: &Journal, marks: &mut Marks, row: Change, bytes: usize) -> Result<(), Error> {
        let Phase::Comparing(comparison) = &mut self.phase else {
            return Err(Error::OutOfStep("an inventory has arrived after the first round".into()));
        };
        let objects = Objects { state: journal.state(), namespace: self.namespace };
        comparison.take_row(objects, marks, row, bytes)
    }

    /// The next page of the definitions and users that the mirror must keep as orphans.
    pub fn unseen_definitions(&mut self, journal: &Journal, mirror: SiteId) -> Result<Page, Error> {
        let Phase::Comparing(comparison) = &mut self.phase else { return Err(super::forgotten()) };
        let objects = Objects { state: journal.state(), namespace: self.namespace };
        let mut draft = Draft::default();
        while draft.bytes < PAGE_BYTES
            && let Some(deletion) = comparison.next_unseen(objects)
        {
            draft.push(objects, &Change::UnseenDefinition { deletion, fork: objects.fork(), mirror });
        }
        Ok(draft.page)
    }

    /// Continues the round. No marked queue may have changed in the open frame, or its next change would set no mark.
    pub fn advance(&mut self, journal: &Journal, marks: &mut Marks, is_home_shard: bool) -> Result<Progress, Error> {
        let objects = Objects { state: journal.state(), namespace: self.namespace };
        if let Phase::Comparing(comparison) = &mut self.phase {
            self.phase = Phase::Walking(std::mem::take(comparison), Walk::START);
        }
        if let Phase::Walking(comparison, walk) = &mut self.phase {
            for _ in 0..STEPS_MAX {
                walk.step(objects, &mut |object| comparison.visit(objects, marks, object));
            }
            if !matches!(walk, Walk::Over) {
                return Ok(Progress::Page(Page::default(), 0));
            }
            self.is_partial = comparison.is_partial;
            if is_home_shard && !self.is_partial {
                // A mirror on another fork keeps the records of each displaced object as orphans, so it must take
                // this fork last. A mirror without records takes it first. Otherwise, after an interrupted first
                // round, it would mistake the copies that it has just received for records of its own.
                let fork = Change::Fork(objects.fork());
                if comparison.may_leave_orphans(marks) {
                    marks.deletions.push_back(fork);
                } else {
                    self.page.push(objects, &fork);
                }
            }
            self.phase = Phase::Defining;
        }
        if let Phase::Defining = self.phase {
            if !self.define(objects, marks) {
                return Ok(Progress::Page(std::mem::take(&mut self.page).page, 0));
            }
            if self.is_partial && !marks.has_closing() {
                return Err(Error::OutOfStep("the mirror has more objects to delete".into()));
            }
            self.round_count += 1;
            let round = ReplicationRound::cut(objects, marks, self.round_count);
            self.phase = Phase::Copying(Box::new(ReplicationRound { transfer: journal.last_transfer(), ..round }));
        }
        Ok(self.copy(journal, marks))
    }

    /// Takes the blocks for the first span. `None` stands for a read that could not start.
    pub fn take_blocks(&mut self, journal: &Journal, marks: &mut Marks, read: Option<MirrorRead>) {
        let Phase::Copying(round) = &mut self.phase else { return };
        let Some(span) = round.spans.front_mut() else { return };
        if read.is_some_and(|read| span.take_blocks(journal, read)) {
            return;
        }
        let name = &span.queue.name;
        let queue = if name.is_delay { "delayed messages".to_owned() } else { format!("queue {}", name.text) };
        round.obstacle =
            Some(format!("the home cannot read the stored records of {queue}; run `polylog doctor` there"));
        round.is_torn = true;
        if journal.state().partitions.get(span.id).is_some() {
            marks.records.insert(span.id, span.covered);
        }
        round.spans.pop_front();
    }

    /// Adds the marked definitions to the page. Returns false if the page is full first.
    fn define(&mut self, objects: Objects<'_>, marks: &mut Marks) -> bool {
        while self.page.bytes < PAGE_BYTES {
            // Send unseen messages first. Replacing a topic removes its key-value pairs, and the mirror must save their
            // messages as orphans before that.
            let change = if let Some((which, key)) = marks.unseen.pop_first() {
                objects.key_in(NamespaceId(0), which, &key).map(|key| Change::Unseen {
                    which,
                    key,
                    fork: objects.fork(),
                })
            } else if let Some(name) = marks.routed_gone.pop_first() {
                Some(Change::RoutedGone(name))
            } else if let Some(name) = marks.routed.pop_first() {
                objects.routed(&name).map(|topic| Change::Routed((**topic).clone()))
            } else if let Some(id) = marks.topics.pop_first() {
                objects.topic(id).map(|topic| Objects::topic_change(topic, objects.fork()))
            } else if let Some((id, history)) = marks.queues.pop_first() {
                objects.definition(id, history)
            } else if let Some(named) = marks.unbound.pop_front() {
                Some(Change::Unbound(named))
            } else if let Some((number, binding)) = marks.bound.pop_first() {
                let named = objects.state.named_binding(&binding).map(|(_, named)| named);
                named.filter(|named| objects.binding(named).is_some_and(|it| it.number == number)).map(Change::Bound)
            } else if let Some((which, key)) = marks.early_pairs.pop() {
                objects.pair(which, &key)
            } else {
                return true;
            };
            change.iter().for_each(|change| self.page.push(objects, change));
        }
        false
    }

    fn copy(&mut self, journal: &Journal, marks: &mut Marks) -> Progress {
        let objects = Objects { state: journal.state(), namespace: self.namespace };
        let Phase::Copying(round) = &mut self.phase else { return Progress::Page(Page::default(), 0) };
        let mut changes = Vec::new();
        while let Some(span) = round.spans.front_mut() {
            let stop = span.copy(journal, PAGE_BYTES.saturating_sub(self.page.bytes), &mut changes);
            changes.drain(..).for_each(|change| self.page.push(objects, &change));
            match stop {
                Stop::Cold(key) if self.page.read_count < READS_MAX => {
                    self.page.read_count += 1;
                    return Progress::Cold(span.id, key);
                }
                Stop::Cold(_) | Stop::Full => return Progress::Page(std::mem::take(&mut self.page).page, 0),
                Stop::Done => round.is_torn |= round.spans.pop_front().is_some_and(|span| span.has_lost),
            }
            if self.page.bytes >= PAGE_BYTES {
                return Progress::Page(std::mem::take(&mut self.page).page, 0);
            }
        }
        let ReplicationRound { closing, is_torn, has_more, obstacle, transfer, .. } = std::mem::take(&mut **round);
        let mut end =
            RoundEnd { closing: Vec::new(), is_complete: !is_torn && !has_more && !self.is_partial, obstacle };
        if is_torn {
            closing.into_iter().rev().for_each(|(mark, _)| mark.put_back(marks));
        } else {
            end.closing = closing.into_iter().map(|(_, chunk)| chunk).collect();
        }
        if !is_torn && !has_more {
            marks.deleted_bytes = 0;
        }
        self.phase = Phase::Defining;
        Progress::Page(Page { end: Some(end), ..std::mem::take(&mut self.page).page }, transfer)
    }
}

impl Draft {
    fn push(&mut self, objects: Objects<'_>, change: &Change) {
        if let Change::Records(_, records) = change {
            self.page.record_count += records.batch.header().record_count as u64;
        }
        let chunk = objects.chunk(change);
        self.bytes += chunk.bytes.len() + size_of::<ChangeChunk>();
        self.page.chunks.push(chunk);
    }
}

impl ReplicationRound {
    fn cut(objects: Objects<'_>, marks: &mut Marks, round_count: usize) -> ReplicationRound {
        let mut round = ReplicationRound::default();
        let mut left = RANGES_MAX;
        while left > 0
            && let Some((id, from)) = marks.records.pop_first()
        {
            left -= 1;
            let Some(((partition, live, _), queue)) = objects.queue(id).zip(objects.queue_ref(id)) else { continue };
            let (wanted, rest) = live.ledger.unsettled_ranges(from, left);
            left -= wanted.len();
            let end = rest.unwrap_or(partition.next.0);
            marks.records.extend(rest.map(|rest| (id, rest)));
            if from < end {
                round.spans.push_back(Span::new(id, queue, from..end, wanted));
            }
        }
        round.is_torn = !marks.records.is_empty();
        if !round.is_torn {
            round.take_closing(objects, marks, round_count);
        }
        round
    }

    fn take_closing(&mut self, objects: Objects<'_>, marks: &mut Marks, round_count: usize) {
        let mut bytes = 0;
        let mut too_large = Vec::new();
        for kind in (round_count..round_count + Closing::KIND_COUNT).map(|turn| turn % Closing::KIND_COUNT) {
            while bytes < PAGE_BYTES
                && let Some(mark) = Closing::pop(marks, kind)
            {
                let Some(chunk) = mark.change(objects).map(|change| objects.chunk(&change)) else { continue };
                if chunk.bytes.len() > CHUNK_BYTES_MAX {
                    self.obstacle = Some(mark.too_large(objects));
                    too_large.push(mark);
                } else {
                    bytes += chunk.bytes.len() + size_of::<ChangeChunk>();
                    self.closing.push((mark, chunk));
                }
            }
        }
        too_large.into_iter().for_each(|mark| mark.put_back(marks));
        self.has_more = marks.has_closing();
    }
}

impl Closing {
    const KIND_COUNT: usize = 4;

    fn pop(marks: &mut Marks, kind: usize) -> Option<Closing> {
        match kind {
            0 => marks.pairs.pop().map(Closing::KvPair),
            1 => marks.states.pop().map(Closing::State),
            2 => marks.ledgers.pop().map(Closing::Ledger),
            _ => marks.deletions.pop_front().map(Box::new).map(Closing::Deletion),
        }
    }

    fn put_back(self, marks: &mut Marks) {
        match self {
            Closing::KvPair(key) => marks.pairs.put_back(key),
            Closing::State(id) => marks.states.put_back(id),
            Closing::Ledger(key) => marks.ledgers.put_back(key),
            Closing::Deletion(change) => marks.deletions.push_front(*change),
        }
    }

    /// The change to send, or `None` if the mark is obsolete. A deletion is obsolete once the object exists again: its
    /// new definition has already replaced the old object at the mirror.
    fn change(&self, objects: Objects<'_>) -> Option<Change> {
        match self {
            Closing::KvPair((which, key)) => objects.pair(*which, key),
            Closing::State(id) => objects.queue_state(*id),
            Closing::Ledger((id, group)) => objects.ledger(*id, group),
            Closing::Deletion(change) => match &**change {
                Change::QueueGone { name, .. } if objects.queue_named(name).is_some() => None,
                Change::TopicGone { id, .. } if objects.topic(*id).is_some() => None,
                change => Some(change.clone()),
            },
        }
    }

    fn too_large(&self, objects: Objects<'_>) -> String {
        let queue = if let Closing::State(id) = self { objects.queue(*id) } else { None };
        let object = queue.map_or("a group".to_owned(), |(.., name)| format!("queue {}", name.text));
        format!("the state of {object} exceeds 16 MiB; acknowledge or remove its oldest messages at the home")
    }
}
