// SPDX-License-Identifier: Apache-2.0
//! Mirrors everything of a namespace but its topics' records. `mirror/state.rs` has the requests and their order.
//!
//! Owns: the links that follow or feed this shard, their open requests, and when an answer may leave.
//! Must not know: the wire between sites.
//!
//! | file | site | owns |
//! |---|---|---|
//! | `walk.rs` | both | objects as changes, and the walk over a namespace |
//! | `compare.rs` | primary | the differences to a mirror's inventory |
//! | `rounds.rs`, `records.rs` | primary | the order of changes; the records of queues |
//! | `apply.rs` | mirror | changes become entries |
//! | `orphans.rs` | both | the records that a former primary has kept |
//! | `definitions.rs` | both | the definitions that a former primary has kept |
//! | `digests.rs` | both | the objects as a verification compares them |
//! | `suspension.rs` | both | the effect of a new role on queues and lineages |
//! | `stamps.rs` | both | whether a site has gone back to a backup |
//!
//! All state here is volatile. After a restart or a move, a link compares again, which sends no object twice.
//! Pages are made at the end of a drain, when every ledger's outcomes are logged.

mod apply;
mod compare;
mod definitions;
mod digests;
mod orphans;
mod records;
mod rounds;
mod stamps;
mod suspension;
mod walk;

use crate::api::command::Ctx;
use crate::api::reply::Reply;
use crate::auth::{Action, Resource};
use crate::format::FormatError;
use crate::format::v1::change::Change;
use crate::journal::{Journal, MirrorRead, QueueRead};
use crate::mirror::state::{Answer, Error, PAGE_BYTES, Request, has_records};
use crate::mirror::{self, MirrorError, SiteRole};
use crate::shard::placements::Placements;
use crate::shard::queues::Queues;
use crate::state::replicated::Marks;
use crate::tables::lineages::Branch;
use bytes::Bytes;
use model::format::Format;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::partitioner::stable_hash;
use model::{ConnectionId, Lsn, NamespaceId, Now, RequestId, TopicId};
use orphans::OrphanRead;
use rounds::{Follower, Progress, STEPS_MAX};
use std::collections::BTreeMap;
use walk::Walk;

/// The links that may follow one namespace. Each has marks of its own.
const FOLLOWERS_MAX: usize = 16;
/// The answers that may wait for other shards. A link has one open request, so only a faulty link meets this bound.
const HELD_MAX: usize = 4_096;

/// A shard's links.
#[derive(Debug, Default)]
pub(in crate::shard) struct Replication {
    followers: BTreeMap<(NamespaceId, ConnectionId), Following>,
    /// The one connection that may feed each namespace, with the walk of its inventory.
    feeders: BTreeMap<NamespaceId, (ConnectionId, Walk)>,
    /// The unfinished walks of verifications, at most two for each connection.
    digest_walks: BTreeMap<(ConnectionId, bool), Walk>,
    orphan_reads: Vec<OrphanRead>,
    held: Vec<Held>,
    /// Numbers the reads from segments.
    read_count: u64,
}

#[derive(Debug)]
struct Following {
    follower: Follower,
    /// The site's term at `Begin`.
    term: u64,
    /// The open `Follow`.
    request_id: Option<RequestId>,
    /// The number of the read that the follower waits for.
    read: Option<u64>,
}

/// An answer that waits for other shards.
#[derive(Debug)]
struct Held {
    to: (ConnectionId, RequestId),
    answer: Answer,
    after: Lsn,
    /// The siblings must confirm the transfers up to this number, and must place these topics.
    transfer: u64,
    topics: Vec<TopicId>,
}

/// The links with the parts that they borrow.
pub(in crate::shard) struct ReplicationOps<'a> {
    pub now: Now,
    pub replication: &'a mut Replication,
    pub journal: &'a mut Journal,
    pub placements: &'a mut Placements,
    pub queues: &'a mut Queues,
}

impl Replication {
    /// False if the end of a drain has nothing to do here.
    #[inline]
    pub(in crate::shard) fn is_in_use(&self) -> bool {
        !(self.followers.is_empty() && self.held.is_empty() && self.orphan_reads.is_empty())
    }
}

fn reply(answer: Result<Answer, Error>) -> Reply {
    Reply::Mirror(Ok(Box::new(mirror::Answer::State(answer))))
}

fn forgotten() -> Error {
    Error::OutOfStep("a shard has restarted, has moved, or serves another connection".into())
}

fn decode(chunk: &Bytes) -> Result<Change, Error> {
    Change::decode(chunk).map_err(|error| match error {
        FormatError::Newer { feature } => Error::Newer(feature),
        FormatError::Damaged { .. } => Error::Malformed,
    })
}

impl ReplicationOps<'_> {
    pub(in crate::shard) fn handle(&mut self, ctx: &Ctx, request_id: RequestId, request: Request) {
        let needs_administrator = matches!(request, Request::RestoreDefinition { .. });
        if !ctx.principal.has_every_right() || (needs_administrator && !ctx.may(Resource::Node, Action::Alter)) {
            return self.journal.reply_now(ctx.connection, request_id, Reply::Mirror(Err(MirrorError::Denied)));
        }
        let answer = match request {
            // No shares: only mirrors ask, and the sites of a mirror trust each other.
            _ if self.replication.held.len() >= HELD_MAX => Err(Error::Busy),
            Request::Begin => self.begin(ctx).map(|()| Some(Answer::Done)),
            Request::Inventory { is_first } => self.inventory(ctx, is_first).map(Some),
            Request::Compare(rows) => self.compare(ctx, &rows).map(|()| Some(Answer::Done)),
            Request::Digests { is_first, is_for_other_site } => {
                self.digests(ctx, is_first, is_for_other_site).map(Some)
            }
            Request::Follow => self.follow(ctx, request_id).map(|()| None),
            Request::Apply(chunks) => self.apply(ctx, request_id, &chunks).map(|()| None),
            Request::OrphanDefinitions { from } => Ok(Some(self.orphan_definitions(ctx, from))),
            Request::RestoreDefinition { chunk, applies_changes } => {
                self.restore_definition(ctx, request_id, &chunk, applies_changes).map(|()| None)
            }
            Request::UnseenDefinitions { mirror } => self
                .with_follower((ctx.namespace, ctx.connection), |it, journal, _| it.unseen_definitions(journal, mirror))
                .map(|page| Some(Answer::Page(page))),
            Request::ResolveSplit => self.check_primary(ctx).map(|()| {
                self.resolve_split(ctx.namespace);
                Some(Answer::Done)
            }),
            Request::DropDefinitions => self.check_log_capacity().map(|()| {
                self.forget_definitions(ctx.namespace);
                Some(Answer::Done)
            }),
            Request::ListOrphans { from } => Ok(Some(self.list_orphans(ctx, from))),
            Request::ReadOrphans { id, from } => self.read_orphans(ctx, request_id, id, from).map(|()| None),
            Request::DropOrphans { id, before } => self.drop_orphans(ctx, id, before).map(|()| Some(Answer::Done)),
        };
        if let Some(answer) = answer.transpose() {
            self.answer((ctx.connection, request_id), answer);
        }
    }

    /// Answers once everything logged so far is durable, so that the other site never sees state that a crash undoes.
    fn answer(&mut self, (connection, request_id): (ConnectionId, RequestId), answer: Result<Answer, Error>) {
        self.journal.reply_after(self.journal.state().applied, connection, request_id, reply(answer));
    }

    fn is_home_shard(&self, namespace: NamespaceId) -> bool {
        self.placements.home_shard_of(namespace) == Some(self.journal.config().shard)
    }

    /// A number that is never 0, and that no other site or promotion draws.
    fn random(&self, namespace: NamespaceId, seed: u64) -> u64 {
        let epoch = self.journal.epoch().0.into();
        let frame = self.journal.state().applied.0;
        // Include the site's producer prefix: two mirrors of one primary can agree in all the other inputs.
        let site = self.journal.config().producer_prefix.into();
        let numbers = [self.now.wall_ms, self.now.mono_us, site, namespace.0, epoch, frame, seed];
        stable_hash(numbers.map(u64::to_le_bytes).as_flattened()).max(1)
    }

    /// Checks the log capacity for entries without records. They may use the reserve for consumers, because mirrored
    /// settlements are what frees space on a mirror.
    fn check_log_capacity(&self) -> Result<(), Error> {
        match self.journal.has_capacity_for_consumers() {
            true => Ok(()),
            false if self.journal.is_storage_full() => Err(Error::StorageFull),
            false => Err(Error::Busy),
        }
    }

    // At the primary.

    /// Checks that this site may log a change of its own.
    fn check_primary(&self, ctx: &Ctx) -> Result<(), Error> {
        if self.journal.state().site_role(ctx.namespace) != SiteRole::Primary {
            return Err(Error::OutOfStep("this site is no longer home".into()));
        }
        self.check_log_capacity()
    }

    fn begin(&mut self, ctx: &Ctx) -> Result<(), Error> {
        let namespace = ctx.namespace;
        let key = (ctx.namespace, ctx.connection);
        self.forget_follower(key);
        // No shares: only mirrors follow, and the sites of a mirror trust each other.
        if self.replication.followers.keys().filter(|(of, _)| *of == namespace).count() >= FOLLOWERS_MAX {
            return Err(Error::TooManyLinks);
        }
        if self.is_home_shard(namespace) && self.journal.state().lineages().branch(namespace) == Branch::default() {
            self.check_log_capacity()?;
            let branch = Branch { salt: self.random(namespace, 0), fork: self.random(namespace, 1) };
            self.journal.log(branch.entry(namespace));
        }
        self.journal.followed().0.insert(key, Marks::default());
        let term = self.journal.state().sites().site_status(namespace).term;
        let following = Following { follower: Follower::new(namespace), term, request_id: None, read: None };
        self.replication.followers.insert(key, following);
        Ok(())
    }

    fn forget_follower(&mut self, key: (NamespaceId, ConnectionId)) {
        self.journal.followed().0.remove(&key);
        if let Some(request_id) = self.replication.followers.remove(&key).and_then(|following| following.request_id) {
            self.answer((key.1, request_id), Err(forgotten()));
        }
    }

    /// Runs `work` with a follower and its marks of changed objects. An error removes the follower and fails its
    /// request.
    fn with_follower<T>(
        &mut self,
        key: (NamespaceId, ConnectionId),
        work: impl FnOnce(&mut Follower, &Journal, &mut Marks) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let following = self.replication.followers.get_mut(&key).ok_or_else(forgotten)?;
        let too_many = || Error::OutOfStep("the home has deleted too many objects since the last round".into());
        let outcome = self.journal.followed().0.remove(&key).ok_or_else(too_many).and_then(|mut marks| {
            let outcome = work(&mut following.follower, self.journal, &mut marks)?;
            self.journal.followed().0.insert(key, marks);
            Ok(outcome)
        });
        if let Err(error) = &outcome
            && let Some(request_id) = self.replication.followers.remove(&key).and_then(|following| following.request_id)
        {
            self.answer((key.1, request_id), Err(error.clone()));
        }
        outcome
    }

    fn compare(&mut self, ctx: &Ctx, rows: &[Bytes]) -> Result<(), Error> {
        // The inventory of a dead connection can arrive after a switch. Its stamps would then look as if the other site
        // had lost the pages that it has sent since, and this site would begin a fork.
        let following = self.replication.followers.get(&(ctx.namespace, ctx.connection)).ok_or_else(forgotten)?;
        let status = self.journal.state().sites().site_status(ctx.namespace);
        if self.is_home_shard(ctx.namespace) && (status.role == SiteRole::Mirror || status.term != following.term) {
            return Err(Error::OutOfStep("this site's role has changed".into()));
        }
        self.compare_stamps(ctx, rows)?;
        self.with_follower((ctx.namespace, ctx.connection), |follower, journal, marks| {
            rows.iter().try_for_each(|row| match decode(row) {
                // The mirror runs a newer version and lists an object that this one does not know. Ignore the row, so
                // that the mirror keeps the object.
                Err(Error::Newer(_)) => Ok(()),
                change => follower.compare(journal, marks, change?, row.len()),
            })
        })
    }

    fn follow(&mut self, ctx: &Ctx, request_id: RequestId) -> Result<(), Error> {
        let following = self.replication.followers.get_mut(&(ctx.namespace, ctx.connection)).ok_or_else(forgotten)?;
        if following.request_id.is_some() {
            return Err(Error::Busy);
        }
        following.request_id = Some(request_id);
        Ok(())
    }

    /// Continues an open `Follow` until the page is ready or a read has started.
    fn advance(&mut self, key: (NamespaceId, ConnectionId), mut read: Option<MirrorRead>) {
        let is_home_shard = self.is_home_shard(key.0);
        if self.journal.state().followed.0.get(&key).is_some_and(|marks| !marks.records.is_empty()) {
            self.journal.close_frame();
        }
        let mut has_read = read.is_some();
        let (mut page, transfer) = loop {
            let progress = self.with_follower(key, |follower, journal, marks| {
                if has_read {
                    follower.take_blocks(journal, marks, read.take());
                }
                follower.advance(journal, marks, is_home_shard)
            });
            match progress {
                Err(_) => return,
                Ok(Progress::Page(page, transfer)) => break (page, transfer),
                Ok(Progress::Cold(queue, from)) => match self.start_read(queue, from) {
                    Some(number) => {
                        return self
                            .replication
                            .followers
                            .get_mut(&key)
                            .into_iter()
                            .for_each(|it| it.read = Some(number));
                    }
                    None => has_read = true,
                },
            }
        };
        if let Some(request_id) =
            self.replication.followers.get_mut(&key).and_then(|following| following.request_id.take())
        {
            if is_home_shard {
                self.stamp(key.0, &mut page);
            }
            let answer = Answer::Page(page);
            let after = self.journal.state().applied;
            self.replication.held.push(Held { to: (key.1, request_id), answer, after, transfer, topics: Vec::new() });
        }
    }

    /// Returns the number of the read, or `None` if the read cannot start.
    fn start_read(&mut self, queue: model::PartitionId, key: u64) -> Option<u64> {
        self.replication.read_count += 1;
        let number = self.replication.read_count;
        (self.journal.read_for_mirror(queue, key, number) == QueueRead::Started).then_some(number)
    }

    // At the mirror.

    fn inventory(&mut self, ctx: &Ctx, is_first: bool) -> Result<Answer, Error> {
        if self.journal.state().site_role(ctx.namespace) != SiteRole::Mirror && self.is_home_shard(ctx.namespace) {
            return Err(Error::NotMirror);
        }
        let mut chunks = Vec::new();
        let mut bytes = 0;
        if is_first {
            chunks = self.stamp_rows(ctx);
            self.replication.feeders.insert(ctx.namespace, (ctx.connection, Walk::START));
        }
        let feeder =
            self.replication.feeders.get_mut(&ctx.namespace).filter(|(connection, _)| *connection == ctx.connection);
        let (_, walk) = feeder.ok_or_else(forgotten)?;
        let objects = walk::Objects { state: self.journal.state(), namespace: ctx.namespace };
        // Before format 5, the link's end may run on an older node, which would pass the row on to an older site.
        let lists_holes = self.journal.config().format.allows(Format::V5);
        for _ in 0..STEPS_MAX {
            walk.step(objects, &mut |object| {
                let row = objects.row(&object);
                let holes = row.as_ref().filter(|_| lists_holes).and_then(|row| objects.holes_row(row));
                let rows = row.iter().chain(&holes).map(|row| objects.chunk(row));
                chunks.extend(rows.inspect(|chunk| bytes += chunk.bytes.len()));
            });
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(Answer::Inventory { chunks, is_last: matches!(walk, Walk::Over) })
    }

    fn apply(&mut self, ctx: &Ctx, request_id: RequestId, chunks: &[Bytes]) -> Result<(), Error> {
        if self.journal.state().site_role(ctx.namespace) != SiteRole::Mirror {
            return Err(Error::NotMirror);
        }
        // Only the connection that took the inventory may apply changes. The exception is a shard that got its first
        // partition after the inventory, and so has no such connection.
        match self.replication.feeders.get(&ctx.namespace) {
            Some((connection, _)) if *connection == ctx.connection => {}
            None if !self.is_home_shard(ctx.namespace) => {}
            _ => return Err(forgotten()),
        }
        // A request without chunks only tests that fence, which is volatile. It needs no room and no sync.
        if chunks.is_empty() {
            self.journal.reply_now(ctx.connection, request_id, reply(Ok(Answer::Done)));
            return Ok(());
        }
        // A request with records has passed admission control, which checks the log capacity. Check it here for the
        // rest.
        if !chunks.iter().any(|chunk| has_records(chunk)) {
            self.check_log_capacity()?;
        }
        let mut topics = Vec::new();
        let transfer_before = self.journal.last_transfer();
        // One frame keeps a round's settlements and key-value pairs together, as far as they fit.
        self.journal.begin_group(chunks.iter().map(Bytes::len).sum::<usize>().min(FRAME_BODY_BYTES_MAX));
        let applied = chunks.iter().try_for_each(|chunk| {
            let change = decode(chunk)?;
            if let Change::Topic { topic, .. } = &change {
                topics.push(topic.id);
            }
            self.apply_change(ctx, change)
        });
        self.journal.end_group();
        if applied.is_err() {
            self.replication.feeders.remove(&ctx.namespace);
        }
        applied?;
        let transfer = Some(self.journal.last_transfer()).filter(|last| *last > transfer_before).unwrap_or(0);
        let after = self.journal.state().applied;
        self.replication.held.push(Held {
            to: (ctx.connection, request_id),
            answer: Answer::Done,
            after,
            transfer,
            topics,
        });
        Ok(())
    }

    // The end of a drain.

    /// Makes the pages that are due, and releases answers. Call this after `publish_catalog`.
    #[inline(never)]
    pub(in crate::shard) fn serve(&mut self) {
        while let Some(read) = self.journal.poll_mirror_read() {
            let mut followers = self.replication.followers.iter_mut();
            match followers.find_map(|(key, it)| it.read.take_if(|number| *number == read.number).map(|_| *key)) {
                Some(key) => self.advance(key, Some(read)),
                None => self.take_orphan_blocks(read),
            }
        }
        let due = self.replication.followers.iter().filter(|(_, it)| it.request_id.is_some() && it.read.is_none());
        for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.advance(key, None);
        }
        let journal = &*self.journal;
        let placements = &*self.placements;
        let is_ready = |held: &mut Held| {
            held.topics.retain(|topic| placements.is_pending(*topic));
            held.topics.is_empty() && journal.has_confirmed(held.transfer)
        };
        for Held { to: (connection, request_id), answer, after, .. } in
            self.replication.held.extract_if(.., is_ready).collect::<Vec<_>>()
        {
            // The answer must not overtake the catalog, which waits for the last frame that changed a topic.
            let after = after.max(self.journal.state().topics.last_lsn);
            self.journal.reply_after(after, connection, request_id, reply(Ok(answer)));
        }
    }

    pub(in crate::shard) fn connection_gone(&mut self, connection: ConnectionId) {
        let Replication { followers, feeders, digest_walks, orphan_reads, held, read_count: _ } =
            &mut *self.replication;
        followers.retain(|(_, of), _| *of != connection);
        feeders.retain(|_, (of, _)| *of != connection);
        digest_walks.retain(|(of, _), _| *of != connection);
        orphan_reads.retain(|read| read.to.0 != connection);
        held.retain(|held| held.to.0 != connection);
        self.journal.followed().0.retain(|(_, of), _| *of != connection);
        if !self.replication.is_in_use() {
            while self.journal.poll_mirror_read().is_some() {}
        }
    }

    /// Ends every link's work, before a hand-over or after a failure of the log.
    pub(in crate::shard) fn turn_away(&mut self) {
        let Replication { followers, orphan_reads, held, read_count, .. } = std::mem::take(self.replication);
        self.replication.read_count = read_count;
        self.journal.followed().0.clear();
        let open =
            followers.into_iter().filter_map(|((_, connection), following)| Some((connection, following.request_id?)));
        for (connection, request_id) in
            open.chain(orphan_reads.iter().map(|read| read.to)).chain(held.iter().map(|it| it.to))
        {
            self.journal.reply_now(connection, request_id, Reply::Mirror(Err(MirrorError::LogFailed)));
        }
    }
}
