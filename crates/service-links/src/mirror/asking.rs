// SPDX-License-Identifier: Apache-2.0
//! Sends a mirror's requests to this site's shards.
//!
//! Owns: which refusals are worth a repeat, and for how long. Must not know: the order of requests.

use crate::end::link_task::{Halt, Line};
use crate::wire::Address;
use bytes::Bytes;
use contract::tasks::Asked;
use kernel::catalog::Placement;
use kernel::mirror::{self, MirrorError, Standing, logs, state};
use kernel::{Catalog, Command, Ctx, Reply};
use model::ShardId;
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
pub(super) struct Patience {
    end_us: u64,
}

impl Patience {
    pub fn new(line: &Line) -> Patience {
        Patience { end_us: line.now().mono_us_after_ms(BUSY_MS_MAX) }
    }

    pub async fn pause(&self, line: &Line, obstacle: &str) -> Result<(), Halt> {
        if line.now().mono_us >= self.end_us {
            return Err(Halt::Fault(format!("{obstacle} after {} s; run `polylog doctor`", BUSY_MS_MAX / 1000)));
        }
        line.pause(BUSY_PAUSE_MS).await;
        Ok(())
    }
}

impl Pending {
    pub fn logs(line: &Line, shard: ShardId, request: logs::Request) -> Pending {
        Pending::new(line, shard, mirror::Request::Logs(request))
    }

    pub fn state(line: &Line, shard: ShardId, request: state::Request) -> Pending {
        Pending::new(line, shard, mirror::Request::State(request))
    }

    fn new(line: &Line, shard: ShardId, request: mirror::Request) -> Pending {
        Pending { shard, asked: line.ask(shard, Command::Mirror(Box::new(request.clone()))), request }
    }

    /// Waits for the answer, and repeats the request while the shard is busy.
    async fn answer(mut self, line: &Line) -> Result<mirror::Answer, Halt> {
        let patience = Patience::new(line);
        loop {
            let Reply::Mirror(reply) = self.asked.await else { return Err(Halt::unfitting()) };
            match reply.map(|answer| *answer) {
                Err(MirrorError::Overloaded { .. })
                | Ok(mirror::Answer::State(Err(state::Error::Busy)))
                | Ok(mirror::Answer::Logs(Err(logs::Error::Unconfirmed))) => {}
                answer => return answer.map_err(Halt::fault),
            }
            patience.pause(line, &format!("shard {} is still busy", self.shard.0)).await?;
            self = Pending::new(line, self.shard, self.request);
        }
    }

    pub async fn logs_answer(self, line: &Line) -> Result<logs::Answer, Halt> {
        match self.answer(line).await? {
            mirror::Answer::Logs(answer) => answer.map_err(halt_of),
            _ => Err(Halt::unfitting()),
        }
    }

    pub async fn state_answer(self, line: &Line) -> Result<state::Answer, Halt> {
        match self.answer(line).await? {
            mirror::Answer::State(answer) => answer.map_err(Halt::fault),
            _ => Err(Halt::unfitting()),
        }
    }
}

pub(super) fn halt_of(error: logs::Error) -> Halt {
    match error {
        logs::Error::Standing(_) | logs::Error::Unsettled => Halt::Outdated,
        other => Halt::fault(other),
    }
}

pub(super) async fn ask_logs(line: &Line, shard: ShardId, request: logs::Request) -> Result<logs::Answer, Halt> {
    Pending::logs(line, shard, request).logs_answer(line).await
}

pub(super) async fn ask_state(line: &Line, shard: ShardId, request: state::Request) -> Result<state::Answer, Halt> {
    Pending::state(line, shard, request).state_answer(line).await
}

/// The namespace's durable standing, and this site's producer prefix. Waits for a change that is under way.
pub(super) async fn standing(line: &Line) -> Result<(Standing, u16), Halt> {
    let patience = Patience::new(line);
    loop {
        match ask_logs(line, line.cell(), logs::Request::Standing).await? {
            logs::Answer::Standing { standing, is_settled: true, producer_prefix } => {
                return Ok((standing, producer_prefix));
            }
            logs::Answer::Standing { .. } => patience.pause(line, "a change of the role has not ended").await?,
            _ => return Err(Halt::unfitting()),
        }
    }
}

/// Changes the standing without a gap, and returns once every shard obeys.
pub(super) async fn change_standing(line: &Line, seen: Standing, to: Standing) -> Result<(), Halt> {
    ask_logs(line, line.cell(), logs::Request::SetStanding { seen, to, gap_offsets: None }).await?;
    line.change(|common| common.stance.iter_mut().for_each(|stance| stance.standing = to));
    Ok(())
}

pub(super) fn placement(catalog: &Catalog, ctx: &Ctx, Address { topic, index }: Address) -> Option<Placement> {
    catalog.by_id(ctx, topic)?.partitions.get(index as usize).copied()
}

/// The shard that takes a piece. `None` if this site lacks the piece's partition.
fn shard_of(catalog: &Catalog, ctx: &Ctx, place: state::Place) -> Option<ShardId> {
    match place {
        state::Place::Cell => Some(catalog.cell(ctx.namespace)),
        state::Place::Partition(topic, index) => Some(placement(catalog, ctx, Address { topic, index })?.shard),
    }
}

/// Sorts pieces by their shards, the cell first, and keeps their order within a shard.
///
/// Drops a piece whose partition this site lacks: the topic is deleted, or will arrive with all its pieces.
pub(super) fn by_shard(line: &Line, pieces: Vec<state::Piece>) -> Vec<(ShardId, Vec<Bytes>)> {
    let catalog = line.catalog();
    let ctx = line.ctx();
    let cell = line.cell();
    let mut sorted = BTreeMap::<_, Vec<_>>::new();
    for state::Piece { place, bytes } in pieces {
        if let Some(shard) = shard_of(&catalog, &ctx, place) {
            sorted.entry((shard != cell, shard)).or_default().push(bytes);
        }
    }
    sorted.into_iter().map(|((_, shard), pieces)| (shard, pieces)).collect()
}
