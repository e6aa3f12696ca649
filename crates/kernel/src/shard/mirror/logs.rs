// SPDX-License-Identifier: Apache-2.0
//! Checks and answers the requests of `mirror/logs.rs`.
//!
//! Owns: the permission, the site role and the log capacity that each request needs, and the frame that its answer
//! waits for.
//! Must not know: the entries of a change.

use super::partitions::partitions_in;
use super::{Failure, MirrorOps, check_log_capacity};
use crate::api::command::{Ctx, DeclareTopic};
use crate::api::error::{DeclareError, violation};
use crate::auth::{Action, Resource};
use crate::catalog::Topic;
use crate::catalog::pools;
use crate::format::v1::history::GAPS_MAX;
use crate::log::append::allowed;
use crate::log::partition::Partition;
use crate::mirror::ancestry::{Ancestry, Position};
use crate::mirror::kept::Label;
use crate::mirror::logs::{
    Answer, Append, Cursor, End, Error, Extent, Gap, KeptFor, KeptRange, Lineage, MIRROR_SETTING, ROWS_MAX, Request,
};
use crate::mirror::table::{Scope, visible};
use crate::mirror::{MirrorError, SiteRole, SiteStatus};
use crate::tables::histories::OPENINGS;
use crate::tables::kept::KeptTrim;
use crate::tables::lineages;
use model::{Lsn, NamespaceId, Now, Offset, PartitionId, RequestId, TopicId};
use std::sync::Arc;

/// When and how an accepted request is answered.
enum Outcome {
    /// The request has changed nothing. The answer needs fetch memory, and follows this frame.
    Report(Answer, Lsn),
    /// The request has logged changes. The answer waits until every frame so far is durable.
    Logged(Answer),
    /// The request has changed topics. `Done` is sent once the catalog shows the change.
    Placed,
    /// The request waits for a role change, and `roles.rs` answers it later.
    ChangesRole(RoleRequest),
}

/// A request for `roles.rs`, whose caller has the necessary rights.
#[derive(Clone, Copy)]
pub(super) enum RoleRequest {
    SetSiteStatus { seen: SiteStatus, to: SiteStatus, gap_offsets: Option<u32> },
    PromoteTopic { topic: TopicId, gap_offsets: Option<u32> },
}

impl MirrorOps<'_> {
    /// Answers a request, or returns it if it changes a role, which involves the whole shard.
    pub(super) fn handle_logs(
        &mut self,
        now: Now,
        ctx: &Ctx,
        request_id: RequestId,
        request: Request,
    ) -> Option<RoleRequest> {
        let outcome = self.decide_logs(now, ctx, &request);
        let applied = self.journal.state().applied;
        match outcome {
            Ok(Outcome::Report(answer, after)) => {
                self.journal.report_after(after, ctx, request_id, answer.reply(), || request.command());
            }
            Ok(Outcome::Logged(answer)) => {
                self.journal.reply_after(applied, ctx.connection, request_id, answer.reply())
            }
            Ok(Outcome::Placed) => {
                self.placements().reply_when_shown(ctx.namespace, (ctx.connection, request_id, Answer::Done.reply()));
            }
            Ok(Outcome::ChangesRole(request)) => return Some(request),
            Err(failure) => self.journal.reply_after(applied, ctx.connection, request_id, failure.reply()),
        }
        None
    }

    fn decide_logs(&mut self, now: Now, ctx: &Ctx, request: &Request) -> Result<Outcome, Failure> {
        check_rights(ctx, request)?;
        let namespace = ctx.namespace;
        let catalog_lsn = self.journal.state().topics.last_lsn;
        Ok(match request {
            Request::SiteStatus => Outcome::Report(self.site_status(namespace), catalog_lsn),
            Request::SetSiteStatus { seen, to, gap_offsets } => {
                Outcome::ChangesRole(RoleRequest::SetSiteStatus { seen: *seen, to: *to, gap_offsets: *gap_offsets })
            }
            Request::Ends { since, after } => self.ends(namespace, *since, *after),
            Request::Align { term, partitions } => {
                let unknown = |(id, source): &(PartitionId, Lineage)| (*id, source.clone(), Ancestry::default());
                self.align_all(now, namespace, *term, None, &Vec::from_iter(partitions.iter().map(unknown)))?
            }
            Request::AlignHistories { term, described_after, partitions } => {
                self.align_all(now, namespace, *term, Some(*described_after), partitions)?
            }
            Request::Ancestries(ids) => {
                self.require_opening()?;
                let ancestries = ids.iter().map(|id| self.export_ancestry(ctx, *id)).collect();
                Outcome::Report(Answer::Ancestries(ancestries), self.journal.state().applied)
            }
            Request::Extents(ids) => {
                Outcome::Report(Answer::Extents(ids.iter().map(|id| self.extent(ctx, *id)).collect()), Lsn(0))
            }
            Request::Position => {
                self.require_opening()?;
                Outcome::Report(
                    Answer::Position(self.position()),
                    self.journal.coordinator_depends_on(OPENINGS, Lsn(0)),
                )
            }
            Request::PlacementVersion => {
                let lsn = self.journal.coordinator_depends_on(crate::tables::partition_moves::MOVE_RECORDS, Lsn(0));
                Outcome::Report(Answer::PlacementVersion(self.journal.state().placement_version(namespace)), lsn)
            }
            Request::HasReached(position) => {
                self.require_opening()?;
                Outcome::Logged(Answer::HasReached(self.has_reached(*position)))
            }
            Request::Applied { term } => {
                Outcome::Logged(Answer::Applied(self.journal.state().lineages().applied(namespace, *term)))
            }
            Request::SetApplied { term, positions } => {
                self.check_mirror(namespace, Some(*term))?;
                check_log_capacity(self.journal, self.journal.has_capacity_for_consumers())?;
                for (shard, position) in positions {
                    self.journal.log(lineages::applied_entry(namespace, *term, *shard, *position));
                }
                Outcome::Logged(Answer::Done)
            }
            Request::Recopy { topic, partition, has_orphans } => {
                self.check_mirror(namespace, None)?;
                let topic = self.topic_in(namespace, *topic)?;
                // If the partition is no longer in the topic, an earlier attempt has replaced it, and this retry
                // succeeds.
                if let Some(index) = topic.partitions.iter().position(|at| at.partition == *partition) {
                    check_log_capacity(self.journal, self.journal.has_capacity_for_pairs())?;
                    ctx.audit(format_args!("topic {}, partition {index}", topic.name), "set aside for a fresh copy");
                    let why = if *has_orphans { KeptFor::Orphans } else { KeptFor::Recopy };
                    self.placements().replace_partition(now, &topic, index, why);
                }
                Outcome::Placed
            }
            Request::Append { term, appends } => {
                if !appends.iter().all(|append| self.may_append(ctx, append)) {
                    return Err(MirrorError::Denied.into());
                }
                let appended = appends.iter().map(|append| {
                    self.check_target(namespace, *term, append)?;
                    self.append_mirrored(now, append)
                });
                Outcome::Logged(Answer::Appended(appended.collect()))
            }
            Request::PutTopic { topic, name, partition_count, settings } => {
                let topic = *topic;
                let name = name.clone();
                let settings = settings.clone();
                let wanted =
                    DeclareTopic { topic, name, partition_count: *partition_count, settings, validate_only: false };
                self.put_single_topic(now, ctx, wanted)?;
                Outcome::Placed
            }
            Request::PromoteTopic { topic, gap_offsets } => {
                self.check_primary(namespace)?;
                let name = self.topic_in(namespace, *topic)?.name.clone();
                if !ctx.allows(Resource::Namespace, Action::Alter) && !ctx.may_topic(&name, Action::AlterSettings) {
                    return Err(MirrorError::Denied.into());
                }
                Outcome::ChangesRole(RoleRequest::PromoteTopic { topic: *topic, gap_offsets: *gap_offsets })
            }
            Request::Orphans { after } => {
                let lsn = catalog_lsn.max(self.journal.state().placement_lsn);
                Outcome::Report(Answer::Orphans(self.orphans(namespace, *after)), lsn)
            }
            Request::ForgetOrphans { partition } => {
                let found = self.journal.state().partitions.get(*partition);
                let found = found.filter(|it| it.queue.is_none() && visible(it.hosted.namespace) == namespace);
                let object = found.map(|it| format!("topic {}, partition {}", it.hosted.name, it.index));
                check_log_capacity(self.journal, self.journal.has_capacity_for_consumers())?;
                ctx.audit(object.ok_or(Error::NotFound)?, "released the orphans");
                self.forget_orphans(*partition);
                Outcome::Logged(Answer::Done)
            }
            Request::Kept => Outcome::Report(Answer::Kept(self.placements().kept_topics(namespace)), catalog_lsn),
            Request::Restore { topic, name } => {
                self.restore_topic(now, ctx, *topic, name.clone())?;
                Outcome::Placed
            }
            Request::KeptRanges { after } => {
                let ranges = self.kept_ranges(namespace, *after);
                let recoverable_ms = self.journal.config().recoverable_ms;
                Outcome::Report(Answer::KeptRanges { ranges, recoverable_ms }, self.journal.state().applied)
            }
            Request::DiscardTrim { id } => self.change_trims(namespace, |trims| trims.retain(|trim| trim.id != *id)),
            Request::PinTrim { id } => self.change_trims(namespace, |trims| {
                for trim in trims.iter_mut().filter(|trim| trim.id == *id) {
                    *trim = KeptTrim { since_ms: now.wall_ms, is_pinned: true, ..*trim };
                }
            }),
            Request::Discard { topic } => {
                let kept = self.topic_in(NamespaceId(!namespace.0), *topic)?;
                ctx.audit(format_args!("the kept topic {}", kept.name), "deleted");
                self.placements().remove_topic(*topic, None);
                Outcome::Placed
            }
        })
    }

    fn extent(&self, ctx: &Ctx, id: PartitionId) -> Option<Extent> {
        let state = self.journal.state();
        let partition = state.partitions.served(id).filter(|it| allowed(ctx, &it.hosted, Action::Read))?;
        let offsets = |gap: &Gap| gap.aborted.iter().map(|(_, first)| *first).fold(gap.from, Offset::min)..gap.to;
        let mut gaps = Vec::from_iter(state.sites().gaps(id).iter().map(offsets));
        // A full list may have pushed earlier gaps out.
        if gaps.len() == GAPS_MAX {
            gaps[0].start = Offset(0);
        }
        Some(Extent {
            start: partition.visible_start,
            stable: partition.stable(),
            high: partition.high,
            compacted: self.journal.compacted_below(id),
            gaps,
        })
    }

    fn change_trims(&mut self, namespace: NamespaceId, change: impl Fn(&mut Vec<KeptTrim>)) -> Outcome {
        let trimmed: Vec<PartitionId> = self.journal.kept_trims().map(|(partition, _)| *partition).collect();
        for partition in trimmed {
            if self.check_partition(namespace, partition).is_ok() {
                self.journal.change_trims(partition, &change);
            }
        }
        Outcome::Logged(Answer::Done)
    }

    fn align_all(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        term: u64,
        described_after: Option<Position>,
        partitions: &[(PartitionId, Lineage, Ancestry)],
    ) -> Result<Outcome, Failure> {
        self.check_mirror(namespace, Some(term))?;
        check_log_capacity(self.journal, self.journal.has_capacity_for_pairs())?;
        let aligned = partitions.iter().map(|(id, source, ancestry)| {
            self.check_partition(namespace, *id)?;
            self.align(now, *id, source, ancestry, described_after)
        });
        Ok(Outcome::Logged(Answer::Aligned(aligned.collect())))
    }

    pub(super) fn site_status(&self, namespace: NamespaceId) -> Answer {
        let order = self.journal.state().sites().order(Scope::of(namespace));
        Answer::SiteStatus {
            site_status: order.map(|order| order.site_status).unwrap_or_default(),
            is_settled: order.is_none_or(|order| order.is_settled),
            producer_prefix: self.journal.config().producer_prefix,
        }
    }

    fn ends(&self, namespace: NamespaceId, since: Option<Cursor>, after: Option<PartitionId>) -> Outcome {
        let state = self.journal.state();
        // Point the cursor at the last durable frame, because a later frame may still get more entries. The next
        // request then lists that frame's partitions again and misses no change.
        let cursor = Cursor { epoch: self.journal.epoch(), lsn: self.journal.durable_lsn() };
        let seen_lsn = since.filter(|since| since.epoch == cursor.epoch).map(|since| since.lsn);
        let mut changed = Vec::new();
        if Some(state.applied) > seen_lsn {
            let ids = partitions_in(self.journal.state(), Scope::of(namespace)).filter(|id| Some(*id) > after);
            changed.extend(ids.filter_map(|id| state.partitions.get(id)).filter(|it| Some(it.last_lsn) > seen_lsn));
        }
        changed.sort_unstable_by_key(|partition| partition.id);
        changed.truncate(ROWS_MAX);
        let lsn = changed.iter().map(|partition| partition.last_lsn).max().unwrap_or_default();
        let ends = changed.into_iter().map(|it| End {
            topic: it.hosted.topic,
            index: it.index,
            partition: it.id,
            lineage: self.lineage(it),
        });
        Outcome::Report(Answer::Ends { ends: ends.collect(), cursor }, lsn)
    }

    fn kept_ranges(&self, namespace: NamespaceId, after: Option<PartitionId>) -> Vec<KeptRange> {
        let state = self.journal.state();
        let whole = |id| {
            let partition = state.partitions.get(id).filter(|_| Some(id) > after)?;
            let topic = partition.hosted.topic;
            let Partition { index, start: from, next: to, .. } = *partition;
            Some(KeptRange { id: topic, topic, index, partition: id, from, to, trimmed_ms: None })
        };
        let mut ranges: Vec<_> = partitions_in(state, Scope::of(NamespaceId(!namespace.0))).filter_map(whole).collect();
        for (id, trims) in self.journal.kept_trims().filter(|(id, _)| self.check_partition(namespace, **id).is_ok()) {
            for &KeptTrim { id: trim, from, to, since_ms, .. } in trims {
                ranges.extend(whole(*id).map(|all| KeptRange {
                    id: trim,
                    from,
                    to,
                    trimmed_ms: Some(since_ms),
                    ..all
                }));
            }
        }
        ranges.sort_by_key(|range| range.partition);
        if let Some(first_beyond) = ranges.get(ROWS_MAX).map(|range| range.partition) {
            ranges.retain(|range| range.partition < first_beyond);
        }
        ranges
    }

    fn put_single_topic(&mut self, now: Now, ctx: &Ctx, mut wanted: DeclareTopic) -> Result<(), Failure> {
        self.check_primary(ctx.namespace)?;
        let before = self.journal.state().topics.catalog.named(ctx.namespace, &wanted.name).cloned();
        if !ctx.may_topic(&wanted.name, if before.is_some() { Action::AlterSettings } else { Action::Create }) {
            return Err(MirrorError::Denied.into());
        }
        if before.as_ref().is_some_and(|before| !before.is_mirror() || self.is_promoting(ctx.namespace, before.id)) {
            return Err(Error::NotMirror.into());
        }
        // An import creates its deleted topic again under the same id, and copies the records afresh.
        let deleted = self.topic_in(NamespaceId(!ctx.namespace.0), wanted.topic);
        if deleted.is_ok_and(|it| it.is_mirror() && Label::of(&it.name).is_some_and(|it| it.why == KeptFor::Recovery)) {
            self.placements().remove_topic(wanted.topic, None);
        }
        if before.is_none() && self.journal.state().topics.get(wanted.topic).is_some() {
            return Err(Error::Declare(DeclareError::Exists).into());
        }
        if pools::named_in(&wanted.settings.stored).is_some() && !ctx.may(Resource::Node, Action::Alter) {
            return Err(Error::Declare(DeclareError::Setting(violation::POOL_DENIED)).into());
        }
        if !wanted.settings.is_mirror() {
            let mut stored = wanted.settings.stored.to_vec();
            stored.push((MIRROR_SETTING.into(), "true".into()));
            stored.sort();
            wanted.settings.stored = stored.into();
        }
        check_log_capacity(self.journal, self.journal.has_capacity())?;
        let owner = before.map_or_else(|| ctx.user().cloned(), |before| before.owner.clone());
        Ok(self.placements().put_mirrored_topic(now, ctx, &wanted, owner, None)?)
    }

    fn restore_topic(&mut self, now: Now, ctx: &Ctx, id: TopicId, name: Option<Arc<str>>) -> Result<(), Failure> {
        self.check_primary(ctx.namespace)?;
        let kept = self.topic_in(NamespaceId(!ctx.namespace.0), id)?;
        let former = Label::of(&kept.name).map(|label| label.name);
        let name = name.or_else(|| former.map(Arc::from)).ok_or(Error::NotFound)?;
        let partition_count = kept.partitions.len() as u32;
        // Rules go by names. Under a new name, a user with a wildcard grant would read what a rule has denied so far.
        let settings = kept.settings.with_sources(former).without_source(&name);
        // A queue of the same name would hide a stream from every client.
        if settings.is_queue && self.queues.id_of(self.journal.state(), ctx.namespace, &name).is_some() {
            return Err(Error::Declare(DeclareError::Exists).into());
        }
        let wanted = DeclareTopic { topic: id, name: name.clone(), partition_count, settings, validate_only: false };
        check_log_capacity(self.journal, self.journal.has_capacity())?;
        let has_former_name = former == Some(&*name);
        let mut offsets = self.journal.kept_offsets(id);
        offsets.retain(|offset| has_former_name || !offset.needs_name);
        self.journal.begin_group(0);
        let restored = self.placements().put_mirrored_topic(now, ctx, &wanted, kept.owner.clone(), None);
        if restored.is_ok() {
            let bindings = self.journal.restore_offsets(ctx.namespace, offsets);
            self.queues.with(self.journal).restore_bindings(ctx, &name, bindings);
        }
        self.journal.end_group();
        restored?;
        self.queues.with(self.journal).subscribe_mirrored(ctx.namespace, &name);
        let term = self.journal.state().sites().site_status(ctx.namespace).term;
        self.placements().raise_epochs(ctx.namespace, term);
        self.coordinators().handle_new_topic(now, ctx.namespace, &name);
        Ok(())
    }

    fn topic_in(&self, namespace: NamespaceId, id: TopicId) -> Result<Arc<Topic>, Error> {
        self.journal.state().topics.get(id).filter(|topic| topic.namespace == namespace).cloned().ok_or(Error::NotFound)
    }

    fn check_partition(&self, namespace: NamespaceId, id: PartitionId) -> Result<(), Error> {
        let partition = self.journal.state().partitions.get(id).filter(|partition| partition.queue.is_none());
        partition.filter(|partition| partition.hosted.namespace == namespace).map(drop).ok_or(Error::NotFound)
    }

    fn check_primary(&self, namespace: NamespaceId) -> Result<(), Error> {
        let site_status = self.journal.state().sites().site_status(namespace);
        if site_status.role == SiteRole::Primary { Ok(()) } else { Err(Error::SiteStatus(site_status)) }
    }

    fn check_mirror(&self, namespace: NamespaceId, term: Option<u64>) -> Result<(), Error> {
        let site_status = self.journal.state().sites().site_status(namespace);
        let is_mirror = site_status.role == SiteRole::Mirror && term.is_none_or(|term| term == site_status.term);
        if is_mirror { Ok(()) } else { Err(Error::SiteStatus(site_status)) }
    }

    /// True from the start of a single topic's promotion until the topic is an ordinary topic.
    fn is_promoting(&self, namespace: NamespaceId, topic: TopicId) -> bool {
        self.journal.state().sites().order(Scope { namespace, topic }).is_some_and(|order| !order.is_settled)
    }

    fn may_append(&self, ctx: &Ctx, append: &Append) -> bool {
        match append.foreign {
            None => ctx.principal.has_every_right(),
            Some(_) => {
                let partition = self.journal.state().partitions.get(append.partition);
                let own = partition.filter(|it| it.queue.is_none() && it.hosted.namespace == ctx.namespace);
                own.is_none_or(|partition| allowed(ctx, &partition.hosted, Action::Write))
            }
        }
    }

    /// Another site's batches need a mirrored namespace, and another broker's batches need a single mirror topic.
    fn check_target(&self, namespace: NamespaceId, term: u64, append: &Append) -> Result<(), Error> {
        if append.foreign.is_none() {
            self.check_mirror(namespace, Some(term))?;
            return self.check_partition(namespace, append.partition);
        }
        self.check_primary(namespace)?;
        self.check_partition(namespace, append.partition)?;
        let hosted = self.journal.state().partitions.get(append.partition).map(|partition| &partition.hosted);
        let is_mirror = hosted.is_some_and(|hosted| hosted.is_mirror && !self.is_promoting(namespace, hosted.topic));
        if is_mirror { Ok(()) } else { Err(Error::NotMirror) }
    }
}

fn check_rights(ctx: &Ctx, request: &Request) -> Result<(), MirrorError> {
    let is_allowed = match request {
        _ if ctx.namespace == crate::api::system::NAMESPACE => false,
        // These requests may concern a single mirror topic, so their handlers check the permission on that topic.
        Request::Append { .. }
        | Request::PutTopic { .. }
        | Request::Ancestries(_)
        | Request::Extents(_)
        | Request::PromoteTopic { .. } => true,
        Request::Align { .. }
        | Request::Recopy { .. }
        | Request::AlignHistories { .. }
        | Request::Position
        | Request::HasReached(_)
        | Request::Applied { .. }
        | Request::SetApplied { .. } => ctx.principal.has_every_right(),
        Request::SiteStatus
        | Request::SetSiteStatus { .. }
        | Request::Ends { .. }
        | Request::Orphans { .. }
        | Request::ForgetOrphans { .. }
        | Request::PlacementVersion
        | Request::Kept => ctx.principal.has_every_right() || ctx.may(Resource::Node, Action::Alter),
        Request::Restore { .. }
        | Request::Discard { .. }
        | Request::KeptRanges { .. }
        | Request::DiscardTrim { .. }
        | Request::PinTrim { .. } => ctx.may(Resource::Node, Action::Alter),
    };
    if is_allowed { Ok(()) } else { Err(MirrorError::Denied) }
}
