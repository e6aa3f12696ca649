// SPDX-License-Identifier: Apache-2.0
//! Sends a mirror's requests to this site's shards.
//!
//! Owns: which refusals are worth a repeat, and for how long. Must not know: the order of requests.

use crate::end::link_task::{Halt, LinkTask};
use crate::wire::Address;
use bytes::Bytes;
use contract::tasks::Asked;
use kernel::catalog::Placement;
use kernel::mirror::ancestry::Ancestry;
use kernel::mirror::{self, MirrorError, SiteStatus, logs, state};
use kernel::{Catalog, Command, Ctx, Reply};
use model::{Offset, PartitionId, ShardId};
use std::collections::BTreeMap;

/// A shard that stays busy this long ends the connection, so that the operator sees a reason.
const BUSY_MS_MAX: u64 = 60_000;
const BUSY_PAUSE_MS: u64 = 20;

/// A request on its way. Several such requests can wait at once.
pub(super) struct Pending {
    shard: ShardId,
    request: mirror::Request,
    asked: Asked,
}

/// Repeats something while a shard is busy, or while the catalog is behind.
pub(super) struct Retry {
    end_us: u64,
}

impl Retry {
    pub fn new(link: &LinkTask) -> Retry {
        Retry { end_us: link.now().mono_us_after_ms(BUSY_MS_MAX) }
    }

    pub async fn pause(&self, link: &LinkTask, obstacle: &str) -> Result<(), Halt> {
        if link.now().mono_us >= self.end_us {
            return Err(Halt::Fault(format!("{obstacle} after {} s; run `polylog doctor`", BUSY_MS_MAX / 1000)));
        }
        link.pause(BUSY_PAUSE_MS).await;
        Ok(())
    }
}

impl Pending {
    pub fn logs(link: &LinkTask, shard: ShardId, request: logs::Request) -> Pending {
        Pending::new(link, shard, mirror::Request::Logs(request))
    }

    pub fn state(link: &LinkTask, shard: ShardId, request: state::Request) -> Pending {
        Pending::new(link, shard, mirror::Request::State(request))
    }

    fn new(link: &LinkTask, shard: ShardId, request: mirror::Request) -> Pending {
        Pending { shard, asked: link.ask(shard, Command::Mirror(Box::new(request.clone()))), request }
    }

    /// Waits for the answer, and repeats the request while the shard is busy.
    async fn answer(mut self, link: &LinkTask) -> Result<mirror::Answer, Halt> {
        let retry = Retry::new(link);
        loop {
            let Reply::Mirror(reply) = self.asked.await else { return Err(Halt::unfitting()) };
            match reply.map(|answer| *answer) {
                Err(MirrorError::Overloaded { .. })
                | Ok(mirror::Answer::State(Err(state::Error::Busy)))
                | Ok(mirror::Answer::Logs(Err(logs::Error::Unconfirmed))) => {}
                Err(error @ (MirrorError::NotOwner | MirrorError::LogFailed)) => {
                    return Err(Halt::Reconnect(error.to_string()));
                }
                answer => return answer.map_err(Halt::fault),
            }
            retry.pause(link, &format!("shard {} is still busy", self.shard.0)).await?;
            self = Pending::new(link, self.shard, self.request);
        }
    }

    pub async fn logs_answer(self, link: &LinkTask) -> Result<logs::Answer, Halt> {
        match self.answer(link).await? {
            mirror::Answer::Logs(answer) => answer.map_err(halt_of),
            _ => Err(Halt::unfitting()),
        }
    }

    pub async fn state_answer(self, link: &LinkTask) -> Result<state::Answer, Halt> {
        match self.answer(link).await? {
            mirror::Answer::State(Err(error @ state::Error::OutOfStep(_))) => Err(Halt::Reconnect(error.to_string())),
            mirror::Answer::State(answer) => answer.map_err(Halt::fault),
            _ => Err(Halt::unfitting()),
        }
    }
}

pub(super) fn halt_of(error: logs::Error) -> Halt {
    match error {
        logs::Error::SiteStatus(_) | logs::Error::Unsettled => Halt::Outdated,
        logs::Error::StaleLineage => Halt::Reconnect(error.to_string()),
        other => Halt::fault(other),
    }
}

pub(super) async fn ask_logs(link: &LinkTask, shard: ShardId, request: logs::Request) -> Result<logs::Answer, Halt> {
    Pending::logs(link, shard, request).logs_answer(link).await
}

pub(crate) async fn ask_state(link: &LinkTask, shard: ShardId, request: state::Request) -> Result<state::Answer, Halt> {
    Pending::state(link, shard, request).state_answer(link).await
}

/// The ancestry and the end of each of these partitions that still exists, and that the link's user may read.
pub(crate) async fn ancestries(
    link: &LinkTask,
    partitions: Vec<(ShardId, PartitionId)>,
) -> Result<BTreeMap<PartitionId, (Ancestry, Offset)>, Halt> {
    let mut all = BTreeMap::new();
    for (shard, ids) in ids_by_shard(partitions) {
        let logs::Answer::Ancestries(found) = ask_logs(link, shard, logs::Request::Ancestries(ids.clone())).await?
        else {
            return Err(Halt::unfitting());
        };
        all.extend(ids.into_iter().zip(found).filter_map(|(id, found)| Some((id, found?))));
    }
    Ok(all)
}

/// The extent of each of these partitions that still exists, and that the link's user may read. Needs format 5.
pub(crate) async fn extents(
    link: &LinkTask,
    partitions: Vec<(ShardId, PartitionId)>,
) -> Result<BTreeMap<PartitionId, logs::Extent>, Halt> {
    let mut all = BTreeMap::new();
    for (shard, ids) in ids_by_shard(partitions) {
        for ids in ids.chunks(logs::ROWS_MAX) {
            let logs::Answer::Extents(found) = ask_logs(link, shard, logs::Request::Extents(ids.to_vec())).await?
            else {
                return Err(Halt::unfitting());
            };
            all.extend(ids.iter().zip(found).filter_map(|(id, found)| Some((*id, found?))));
        }
    }
    Ok(all)
}

fn ids_by_shard(partitions: Vec<(ShardId, PartitionId)>) -> BTreeMap<ShardId, Vec<PartitionId>> {
    let mut by_shard = BTreeMap::<ShardId, Vec<PartitionId>>::new();
    partitions.into_iter().for_each(|(shard, id)| by_shard.entry(shard).or_default().push(id));
    by_shard
}

/// The namespace's durable site status, and this site's producer prefix. Waits for a change that is under way.
pub(crate) async fn site_status(link: &LinkTask) -> Result<(SiteStatus, u16), Halt> {
    let retry = Retry::new(link);
    loop {
        match ask_logs(link, link.home_shard(), logs::Request::SiteStatus).await? {
            logs::Answer::SiteStatus { site_status, is_settled: true, producer_prefix } => {
                return Ok((site_status, producer_prefix));
            }
            logs::Answer::SiteStatus { .. } => retry.pause(link, "a change of the role has not ended").await?,
            _ => return Err(Halt::unfitting()),
        }
    }
}

/// A number that changes when a partition moves to another shard. Waits for a partition that is between two shards.
pub(super) async fn placement_version(link: &LinkTask) -> Result<u64, Halt> {
    let retry = Retry::new(link);
    while link.catalog().format().allows(model::format::Format::V5) {
        match ask_logs(link, link.home_shard(), logs::Request::PlacementVersion).await? {
            logs::Answer::PlacementVersion(Some(version)) => return Ok(version),
            logs::Answer::PlacementVersion(None) => retry.pause(link, "the move of a partition has not ended").await?,
            _ => return Err(Halt::unfitting()),
        }
    }
    Ok(0)
}

/// Changes the site status without a gap, and returns once every shard obeys.
pub(super) async fn change_site_status(link: &LinkTask, seen: SiteStatus, to: SiteStatus) -> Result<(), Halt> {
    ask_logs(link, link.home_shard(), logs::Request::SetSiteStatus { seen, to, gap_offsets: None }).await?;
    link.change(|common| common.stance.iter_mut().for_each(|stance| stance.site_status = to));
    Ok(())
}

pub(crate) fn placement(catalog: &Catalog, ctx: &Ctx, Address { topic, index }: Address) -> Option<Placement> {
    catalog.by_id(ctx, topic)?.partitions.get(index as usize).copied()
}

/// The shard that takes a chunk. `None` if this site lacks the chunk's partition.
fn shard_of(catalog: &Catalog, ctx: &Ctx, place: state::TargetShard) -> Option<ShardId> {
    match place {
        state::TargetShard::HomeShard => Some(catalog.home_shard(ctx.namespace)),
        state::TargetShard::Partition(topic, index) => Some(placement(catalog, ctx, Address { topic, index })?.shard),
    }
}

/// Sorts chunks by their shards, the home shard first, and keeps their order within a shard.
///
/// Drops a chunk whose partition this site lacks: the topic is deleted, or will arrive with all its chunks.
pub(super) fn by_shard(link: &LinkTask, chunks: Vec<state::ChangeChunk>) -> Vec<(ShardId, Vec<Bytes>)> {
    let catalog = link.catalog();
    let ctx = link.ctx();
    let home_shard = link.home_shard();
    let mut sorted = BTreeMap::<_, Vec<_>>::new();
    for state::ChangeChunk { place, bytes } in chunks {
        if let Some(shard) = shard_of(&catalog, &ctx, place) {
            sorted.entry((shard != home_shard, shard)).or_default().push(bytes);
        }
    }
    sorted.into_iter().map(|((_, shard), chunks)| (shard, chunks)).collect()
}
