// SPDX-License-Identifier: Apache-2.0
//! The mirror's end: carries out the primary site's calls.
//!
//! Owns: the way from a call to this site's shards. Must not know: the order of a round, which the primary site keeps.
//!
//! Invariants:
//! 1. A call begins only when every earlier call is durable. Only the records of consecutive calls share a sync.
//! 2. After a refused call, no later call of the same lead takes effect.

use super::asking::{self, Pending, Retry, ask_logs, ask_state, by_shard, halt_of, placement};
use crate::end::exchange::Load;
use crate::end::link_task::{Halt, LinkTask, Sites};
use crate::wire::{Address, BatchRange, Call, MirroredLog, Response};
use kernel::api::error::CoordinatorError;
use kernel::auth::access::is_administrator;
use kernel::auth::{ACCESS, mirrored, registry};
use kernel::catalog::Placement;
use kernel::mirror::SiteRole;
use kernel::mirror::ancestry::{Ancestry, Position};
use kernel::mirror::logs::{self, Aligned, Append, Batches, Divergence, Lineage};
use kernel::mirror::state::{self, ChangeChunk, PAGE_BYTES};
use kernel::{Command, Reply};
use model::format::Format;
use model::{Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

/// The attempts to store one chunk of users. An attempt fails while the catalog is behind the registry.
const USER_ATTEMPTS_MAX: usize = 100;
const USER_PAUSE_MS: u64 = 50;
/// A warning names this many local users.
const KEPT_NAMES_MAX: usize = 5;

/// Far more shards than a site can have.
const SHARDS_MAX: u32 = 65_536;
const FRESH_COPY: &str = "a fresh copy";
pub(super) const IMPORTED_USERS: &str = "imported users";
const LOCAL_USERS: &str = "local users";
const OUTDATED_USERS: &str = "outdated users";
/// The subjects of a mirror's warnings, which end when this site leads.
pub(super) const WARNINGS: [&str; 3] = [FRESH_COPY, LOCAL_USERS, OUTDATED_USERS];

/// The state of one lead.
struct Follower<'a> {
    link: &'a LinkTask,
    sites: &'a Sites,
    term: u64,
    /// The position of each of this site's shards when the lead began. The primary site waits for the answer to `Lead`,
    /// so it describes its partitions after these positions. `None` before format 5.
    lead_positions: Option<BTreeMap<ShardId, Position>>,
    /// The shards whose inventory has begun. Such a shard takes chunks from no other connection.
    fenced: BTreeSet<ShardId>,
    listed: BTreeSet<ShardId>,
    kept_names: BTreeSet<Arc<str>>,
    outdated_names: BTreeSet<Arc<str>>,
    /// The primary's latest positions. They are stored only with a change: a primary site that has lost nothing but
    /// records of topics may go on, because those records become orphans here.
    unstored_positions: BTreeMap<ShardId, Position>,
    /// This site has stored no position in this term. It stores the first one at once, which exposes a site that is
    /// restored to its days as a mirror, and takes the same term again.
    is_new_term: bool,
}

/// Answers calls for as long as the connection lasts.
pub(crate) async fn receive(link: LinkTask, sites: Sites) -> Result<Infallible, Halt> {
    let mut follower = None;
    loop {
        let mut calls = vec![link.until(|common| common.exchange.take_call()).await];
        match calls[0] {
            Call::Lead { term } => {
                follower = Some(Follower {
                    link: &link,
                    sites: &sites,
                    term,
                    lead_positions: None,
                    fenced: Default::default(),
                    listed: Default::default(),
                    kept_names: Default::default(),
                    outdated_names: Default::default(),
                    unstored_positions: Default::default(),
                    is_new_term: false,
                });
            }
            Call::Append(_) => calls.extend(std::iter::from_fn(|| link.common.lock().exchange.take_records())),
            _ => {}
        }
        let call_count = calls.len();
        let response = match &mut follower {
            Some(follower) => follower.answer(calls).await?,
            None => Response::Outdated,
        };
        if response == Response::Outdated {
            follower = None;
        }
        let mut common = link.common.lock();
        std::iter::repeat_n(response, call_count).for_each(|response| common.exchange.answer(response));
    }
}

/// Ends the warning of a fresh copy once the partitions that were set aside are gone.
pub(super) async fn review_fresh_copy(link: &LinkTask) {
    let is_warning = link.common.lock().warnings.contains_key(FRESH_COPY);
    if is_warning
        && let Ok(logs::Answer::Kept(kept)) = ask_logs(link, link.home_shard(), logs::Request::Kept).await
        && !kept.iter().any(|topic| matches!(topic.why, logs::KeptFor::Orphans | logs::KeptFor::Recopy))
    {
        link.warn(FRESH_COPY, None);
    }
}

impl Follower<'_> {
    async fn answer(&mut self, calls: Vec<Call>) -> Result<Response, Halt> {
        match self.carry_out(calls).await {
            // A request fails in many ways while an operator promotes this site.
            Err(_) if !self.is_mirror().await? => Ok(Response::Outdated),
            Err(Halt::Outdated) => Ok(Response::Outdated),
            outcome => outcome,
        }
    }

    async fn is_mirror(&self) -> Result<bool, Halt> {
        let (site_status, _) = asking::site_status(self.link).await?;
        Ok((site_status.role, site_status.term) == (SiteRole::Mirror, self.term))
    }

    /// Ends this connection if another one has taken the home shard's inventory after it.
    ///
    /// The calls of a dead connection can arrive after the next connection has stored newer things, and would bring a
    /// revoked password or an old position back. The home shard refuses even an empty `Apply` of such a connection.
    async fn check_fence(&self) -> Result<(), Halt> {
        let home_shard = self.link.home_shard();
        if self.fenced.contains(&home_shard) {
            ask_state(self.link, home_shard, state::Request::Apply(Vec::new())).await?;
        }
        Ok(())
    }

    async fn carry_out(&mut self, mut calls: Vec<Call>) -> Result<Response, Halt> {
        if matches!(calls[0], Call::Append(_)) {
            return self.append(calls).await.map(|()| Response::Done);
        }
        let call = calls.remove(0);
        // Only records name their term to the kernel. The other calls must not reach a site that has moved on.
        if !self.is_mirror().await? {
            return Err(Halt::Outdated);
        }
        if matches!(call, Call::Align(_) | Call::AlignHistories(_) | Call::Apply { .. } | Call::Users(_)) {
            self.check_fence().await?;
        }
        match call {
            Call::Lead { .. } => self.lead_positions = self.own_positions().await?,
            Call::Align(partitions) => {
                let partitions = partitions.into_iter().map(|(address, lineage)| MirroredLog {
                    address,
                    lineage,
                    ancestry: Ancestry::default().encode(),
                });
                return self.align(partitions.collect()).await.map(Response::Aligned);
            }
            Call::AlignHistories(partitions) => return self.align(partitions).await.map(Response::Aligned),
            Call::Applied => {
                let answer =
                    ask_logs(self.link, self.link.home_shard(), logs::Request::Applied { term: self.term }).await?;
                let logs::Answer::Applied(positions) = answer else { return Err(Halt::unfitting()) };
                self.is_new_term = positions.is_empty();
                return Ok(Response::Applied(positions));
            }
            Call::Position { shard, position } if shard.0 < SHARDS_MAX => {
                self.unstored_positions.insert(shard, position);
                if std::mem::take(&mut self.is_new_term) {
                    self.store_positions().await?;
                }
            }
            Call::RolledBack => self.link.change(|common| common.rolled_back_term = Some(self.term)),
            Call::Record(incidents) => self.link.record_their_incidents(incidents).await?,
            Call::Inventory => return self.inventory().await,
            Call::Apply { chunks, record_count } => self.apply(chunks, record_count).await?,
            Call::Users(chunk) => self.import_users(&chunk).await?,
            Call::Append(_) | Call::Prepare(_) | Call::Copy(_) | Call::Resume(_) | Call::Position { .. } => {
                return Err(Halt::unfitting());
            }
        }
        Ok(Response::Done)
    }

    /// Submits the request at once, so that it can share a sync with the caller's next request to the home shard.
    fn store_positions(&mut self) -> impl Future<Output = Result<(), Halt>> + use<> {
        let link = self.link.clone();
        let positions = Vec::from_iter(std::mem::take(&mut self.unstored_positions));
        let pending = (!positions.is_empty())
            .then(|| Pending::logs(&link, link.home_shard(), logs::Request::SetApplied { term: self.term, positions }));
        async move {
            match pending {
                Some(pending) => pending.logs_answer(&link).await.map(drop),
                None => Ok(()),
            }
        }
    }

    async fn own_positions(&self) -> Result<Option<BTreeMap<ShardId, Position>>, Halt> {
        let link = self.link;
        let catalog = link.catalog();
        if !catalog.format().allows(Format::V5) {
            return Ok(None);
        }
        let ask = |shard| (shard, Pending::logs(link, shard, logs::Request::Position));
        let mut positions = BTreeMap::new();
        for (shard, pending) in catalog.shards_of(link.ctx().namespace).map(ask).collect::<Vec<_>>() {
            let logs::Answer::Position(position) = pending.logs_answer(link).await? else {
                return Err(Halt::unfitting());
            };
            positions.insert(shard, position);
        }
        Ok(Some(positions))
    }

    fn align_request(&self, shard: ShardId, partitions: Vec<(PartitionId, Lineage, Ancestry)>) -> logs::Request {
        if let Some(positions) = &self.lead_positions {
            // A shard that has got its first partition during this lead has no position. The default belongs to no
            // opening, so a divergence there waits for the next connection.
            let described_after = positions.get(&shard).copied().unwrap_or_default();
            return logs::Request::AlignHistories { term: self.term, described_after, partitions };
        }
        let partitions = partitions.into_iter().map(|(id, lineage, _)| (id, lineage)).collect();
        logs::Request::Align { term: self.term, partitions }
    }

    fn placement(&self, address: Address) -> Option<Placement> {
        placement(&self.link.catalog(), &self.link.ctx(), address)
    }

    async fn align(&self, partitions: Vec<MirroredLog>) -> Result<Vec<Option<Offset>>, Halt> {
        let mut by_shard = BTreeMap::<ShardId, (Vec<usize>, Vec<_>)>::new();
        for (at, MirroredLog { address, lineage, ancestry }) in partitions.iter().enumerate() {
            if let Some(Placement { partition, shard, .. }) = self.placement(*address) {
                let (places, asked) = by_shard.entry(shard).or_default();
                places.push(at);
                let decoded = Lineage::decode(lineage).zip(Ancestry::decode(ancestry));
                let (lineage, ancestry) = decoded.ok_or_else(Halt::unfitting)?;
                asked.push((partition, lineage, ancestry));
            }
        }
        let ask = |(shard, (places, partitions)): (ShardId, (Vec<usize>, Vec<_>))| {
            let request = self.align_request(shard, partitions.clone());
            (places, partitions, Pending::logs(self.link, shard, request))
        };
        let mut offsets = vec![None; partitions.len()];
        for (places, asked, pending) in by_shard.into_iter().map(ask).collect::<Vec<_>>() {
            let logs::Answer::Aligned(results) = pending.logs_answer(self.link).await? else {
                return Err(Halt::unfitting());
            };
            for ((at, (partition, lineage, ancestry)), result) in places.into_iter().zip(asked).zip(results) {
                offsets[at] = match result {
                    Ok(Aligned::From { next, .. }) => Some(next),
                    Ok(Aligned::Recopy { why, has_orphans }) => {
                        let address = partitions[at].address;
                        let next = self.recopy(address, partition, lineage, ancestry, has_orphans).await?;
                        self.warn_of_recopy(address, why);
                        Some(next)
                    }
                    Err(logs::Error::NotFound) => None,
                    Err(error) => return Err(halt_of(error)),
                };
            }
        }
        Ok(offsets)
    }

    fn warn_of_recopy(&self, Address { topic, index }: Address, why: Divergence) {
        if let Some(topic) = self.link.catalog().by_id(&self.link.ctx(), topic) {
            let warning = format!(
                "the mirror has set {}/{index} aside and copies it afresh, because {why}; see `polylog link orphans`",
                topic.name
            );
            self.link.warn(FRESH_COPY, Some(warning));
        }
    }

    /// Replaces a partition that cannot follow its source. Returns the first offset that the new partition needs.
    async fn recopy(
        &self,
        address: Address,
        old: PartitionId,
        lineage: Lineage,
        ancestry: Ancestry,
        has_orphans: bool,
    ) -> Result<Offset, Halt> {
        let link = self.link;
        let retry = Retry::new(self.link);
        let start = lineage.start;
        ask_logs(link, link.home_shard(), logs::Request::Recopy { topic: address.topic, partition: old, has_orphans })
            .await?;
        let Placement { partition, shard, .. } = loop {
            match self.placement(address).filter(|new| new.partition != old) {
                Some(new) => break new,
                None => retry.pause(link, "a new partition is still unknown").await?,
            }
        };
        let request = self.align_request(shard, vec![(partition, lineage, ancestry)]);
        let logs::Answer::Aligned(mut results) = ask_logs(link, shard, request).await? else {
            return Err(Halt::unfitting());
        };
        match results.pop().transpose().map_err(halt_of)? {
            Some(Aligned::From { next, .. }) => Ok(next.max(start)),
            _ => Err(Halt::unfitting()),
        }
    }

    /// Lists shard after shard, until a page is full.
    async fn inventory(&mut self) -> Result<Response, Halt> {
        let mut chunks = Vec::<ChangeChunk>::new();
        let shards: Vec<ShardId> = self.link.catalog().shards_of(self.link.ctx().namespace).collect();
        for shard in shards {
            while !self.listed.contains(&shard) {
                if chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>() >= PAGE_BYTES / 4 {
                    return Ok(Response::Inventory { chunks, is_last: false });
                }
                chunks.append(&mut self.list(shard).await?);
            }
        }
        Ok(Response::Inventory { chunks, is_last: true })
    }

    async fn list(&mut self, shard: ShardId) -> Result<Vec<ChangeChunk>, Halt> {
        let request = state::Request::Inventory { is_first: self.fenced.insert(shard) };
        let state::Answer::Inventory { mut chunks, is_last } = ask_state(self.link, shard, request).await? else {
            return Err(Halt::unfitting());
        };
        if is_last {
            self.listed.insert(shard);
        }
        let has_histories = self.link.has_histories();
        chunks.retain(|chunk| has_histories || !chunk.needs_format_5(&[]));
        Ok(chunks)
    }

    async fn apply(&mut self, chunks: Vec<ChangeChunk>, records: u64) -> Result<(), Halt> {
        let link = self.link;
        let bytes = chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum();
        link.common.lock().verifier.track_changes(&chunks);
        let storing = chunks.iter().any(ChangeChunk::changes_objects).then(|| self.store_positions());
        let mut pending = Vec::new();
        for (shard, chunks) in by_shard(link, chunks) {
            // A shard that has got its first partition since the comparison has nothing to compare.
            while !self.listed.contains(&shard) {
                self.list(shard).await?;
            }
            if shard == link.home_shard() {
                ask_state(link, shard, state::Request::Apply(chunks)).await?;
            } else {
                pending.push(Pending::state(link, shard, state::Request::Apply(chunks)));
            }
        }
        if let Some(storing) = storing {
            storing.await?;
        }
        for pending in pending {
            pending.state_answer(link).await?;
        }
        link.common.lock().exchange.count_in(Load { records, bytes });
        Ok(())
    }

    /// Stores the records of several calls at once.
    async fn append(&self, calls: Vec<Call>) -> Result<(), Halt> {
        let link = self.link;
        let mut requests = Vec::new();
        let mut load = Load::default();
        for call in calls {
            let Call::Append(ranges) = call else { return Err(Halt::unfitting()) };
            let mut by_shard = BTreeMap::<ShardId, Vec<Append>>::new();
            for BatchRange { address, from, next, start, chunks } in ranges {
                let Placement { partition, shard, .. } =
                    self.placement(address).ok_or(halt_of(logs::Error::NotFound))?;
                let damaged =
                    |error| Halt::Fault(format!("a batch has arrived damaged ({error}); use TLS for the link"));
                let batches = Batches::check(chunks).map_err(damaged)?;
                load.records += batches.record_count();
                load.bytes += batches.bytes() as u64;
                by_shard.entry(shard).or_default().push(Append {
                    partition,
                    from,
                    next,
                    start,
                    batches,
                    foreign: None,
                });
            }
            let request = |(shard, appends)| (shard, logs::Request::Append { term: self.term, appends });
            requests.extend(by_shard.into_iter().map(request));
        }
        let ask = |(shard, request): &(ShardId, logs::Request)| Pending::logs(link, *shard, request.clone());
        for (request, pending) in requests.iter().zip(requests.iter().map(ask).collect::<Vec<_>>()) {
            let mut failure = first_failure(pending.logs_answer(link).await?);
            // A busy shard has put an earlier request off, and that request has succeeded since.
            if let Some(logs::Error::Behind { .. }) = failure {
                failure = first_failure(ask(request).logs_answer(link).await?);
            }
            failure.map_or(Ok(()), |error| Err(halt_of(error)))?;
        }
        link.common.lock().exchange.count_in(load);
        Ok(())
    }

    /// Records must flow even if the users cannot, so a refusal of the users is only a blocker.
    async fn import_users(&mut self, chunk: &[u8]) -> Result<(), Halt> {
        if let Err(why) = self.store_users(chunk).await? {
            let blocker = format!("the mirror lacks some users or rules: {why}. Then pause and resume the link");
            self.link.block(IMPORTED_USERS, Some(blocker));
        }
        if !self.outdated_names.is_empty() {
            let warning = format!(
                "the mirror accepts credentials that the home rejects, for users such as {:?}. They have rights \
                 outside this namespace, so change them at the mirror too",
                Vec::from_iter(&self.outdated_names)
            );
            self.link.warn(OUTDATED_USERS, Some(warning));
        }
        if !self.kept_names.is_empty() {
            let names = self.kept_names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
            let warning = format!("the mirror keeps its own users of the same name, such as {names}");
            self.link.warn(LOCAL_USERS, Some(warning));
        }
        Ok(())
    }

    /// Ends only when the catalog shows the chunk, because the next chunk is compared with the catalog.
    /// The inner error is the reason why this site refuses the chunk.
    async fn store_users(&mut self, chunk: &[u8]) -> Result<Result<(), String>, Halt> {
        let link = self.link;
        let mut refusal = "the users' shard is not available".to_owned();
        for _ in 0..USER_ATTEMPTS_MAX {
            let access = link.catalog().access.clone();
            let mirrored::Imported { input, kept, outdated, .. } =
                match mirrored::import(&link.ctx(), &access, &self.sites.own.id.0, chunk) {
                    Ok(imported) => imported,
                    Err(error) => return Ok(Err(error.to_string())),
                };
            // Each site has its own administrators, such as `guest` and the link's user, so those are no surprise.
            let kept = kept.into_iter().filter(|name| access.user(name).is_none_or(|user| !is_administrator(user)));
            self.kept_names.extend(kept.take(KEPT_NAMES_MAX.saturating_sub(self.kept_names.len())));
            self.outdated_names.extend(outdated.into_iter().take(KEPT_NAMES_MAX - self.outdated_names.len()));
            let Some(input) = input else { return Ok(Ok(())) };
            self.store_positions().await?;
            // The registry refuses the change if the next connection has changed these users since the comparison.
            // Another attempt would then undo that newer change.
            self.check_fence().await?;
            match link.ask(ShardId::META, Command::Coordinator { which: ACCESS, input }).await {
                Reply::Coordinated(Ok(answer)) => match registry::read_answer(&answer) {
                    Ok(_) => continue,
                    Err(why) => refusal = why,
                },
                Reply::Coordinated(Err(CoordinatorError::Full(full))) => return Ok(Err(full.to_string())),
                _ => {}
            }
            link.pause(USER_PAUSE_MS).await;
        }
        Ok(Err(refusal))
    }
}

fn first_failure(answer: logs::Answer) -> Option<logs::Error> {
    match answer {
        logs::Answer::Appended(results) => results.into_iter().find_map(Result::err),
        _ => Some(logs::Error::Malformed),
    }
}
