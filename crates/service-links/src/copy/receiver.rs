// SPDX-License-Identifier: Apache-2.0
//! Appends the records that the other site's copy sends.
//!
//! Owns: the targets, which this end creates or widens if its user may. Must not know: how the sender retries.
//!
//! Invariant: the other site reaches only the topics that this site's definition names, and only if that definition
//! receives. The local user may have many more rights.

use super::CARRIED_SETTINGS;
use crate::definitions::Copying;
use crate::end::bundle;
use crate::end::exchange::Load;
use crate::end::link_task::{Halt, LinkTask, Sites};
use crate::wire::{Address, BatchRange, Call, Offer, Prepared, Response, SourceLog, Stall};
use bytes::Bytes;
use contract::tasks::Asked;
use kernel::api::command::{AlterTopic, DeclareTopic, TopicSettings};
use kernel::api::error::{AlterError, DeclareError, PublishError};
use kernel::api::origin::Origin;
use kernel::api::provenance::SiteTag;
use kernel::catalog::{Placement, Topic};
use kernel::mirror::ancestry::{ANCESTRIES_MAX, Ancestry, HistoryId};
use kernel::mirror::copies::{self, Append, Source};
use kernel::mirror::{self, MirrorError};
use kernel::{Command, Reply};
use model::batch::{self, Batch, BatchError, Builder, Header, Numbering, Records};
use model::compression::Compression;
use model::limits::INFLATED_BYTES_MAX;
use model::{Offset, ShardId, TopicId};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

/// The source topics of one connection. Beyond this number the connection ends, and the next one begins with none.
const SOURCES_MAX: usize = 65_536;
/// An entry in a map, with the longest name.
const SOURCE_BYTES: usize = 384;
/// An entry in the map of histories.
const HISTORY_BYTES: usize = 64;
/// The partitions that one `Prepare` may name: a full list, and then the largest topic.
const OFFERED_MAX: u64 = 2 * model::limits::PARTITIONS_PER_TOPIC_MAX as u64;
/// The appends that wait for their sync at once. Rebuilding a batch can make it larger, so the bytes are bounded too.
const OPEN_APPENDS_MAX: usize = 4096;
const OPEN_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The looks at the catalog for a topic that has just been created.
const LOOKS_MAX: usize = 100;
const LOOK_PAUSE_MS: u64 = 20;
/// Twice the bounds of a spill's packed batch. The target judges a larger batch whole.
const PACKED_RECORDS_MAX: i32 = 512;
const PACKED_BYTES_MAX: usize = 128 * 1024;

/// A stored batch in the form that its target takes.
enum Converted {
    /// `None` if no record is left.
    Whole(Option<Batch>),
    /// One batch for each record, with the source's offset behind that record.
    Unpacked(Vec<(Batch, Offset)>),
}

struct Receiver {
    link: LinkTask,
    copying: Copying,
    sender: SiteTag,
    /// The target's name for each source topic.
    targets: BTreeMap<TopicId, Arc<str>>,
    /// The history whose records each partition sends since its last `Resume`.
    histories: BTreeMap<Address, HistoryId>,
}

/// The appends of consecutive calls, on their way to the shards.
#[derive(Default)]
struct Wave {
    open: VecDeque<(Address, Load, Asked)>,
    open_bytes: u64,
    /// The first refusal of each partition.
    stalls: BTreeMap<Address, Option<String>>,
}

/// Answers calls for as long as the connection lasts.
pub(crate) async fn receive(link: LinkTask, sites: Sites, copying: Copying) -> Result<Infallible, Halt> {
    let mut charge = link.memory.charge();
    let mut histories_charge = link.memory.charge();
    let mut receiver = Receiver {
        link: link.clone(),
        copying,
        sender: SiteTag::of(&sites.other.id.0),
        targets: BTreeMap::new(),
        histories: BTreeMap::new(),
    };
    loop {
        match link.until(|common| common.exchange.take_call()).await {
            _ if !receiver.copying.direction.receives() => {
                return Err(Halt::fault("the other site sends records against the link's direction"));
            }
            Call::Prepare(offers) => {
                let bytes = (receiver.targets.len() + offers.len()) * SOURCE_BYTES;
                charge.try_resize(bytes).map_err(|_| Halt::no_memory())?;
                let rows = receiver.prepare(offers).await?;
                link.common.lock().exchange.answer(Response::Prepared(rows));
            }
            Call::Resume(logs) if logs.len() <= ANCESTRIES_MAX => {
                let bytes = (receiver.histories.len() + logs.len()) * HISTORY_BYTES;
                histories_charge.try_resize(bytes).map_err(|_| Halt::no_memory())?;
                let response = receiver.resume(logs).await?;
                link.common.lock().exchange.answer(response);
            }
            Call::Record(incidents) => {
                link.record_their_incidents(incidents).await?;
                link.common.lock().exchange.answer(Response::Done);
            }
            first => {
                let later: Vec<Call> = std::iter::from_fn(|| link.common.lock().exchange.take_records()).collect();
                receiver.copy([first].into_iter().chain(later).collect()).await?;
            }
        }
    }
}

impl Receiver {
    async fn prepare(&mut self, offers: Vec<Offer>) -> Result<Vec<Prepared>, Halt> {
        let partition_count: u64 = offers.iter().map(|offer| u64::from(offer.partition_count.max(1))).sum();
        if partition_count > OFFERED_MAX || self.targets.len() + offers.len() > SOURCES_MAX {
            return Err(Halt::Fault(format!("a copy carries at most {SOURCES_MAX} topics; narrow its patterns")));
        }
        let mut rows = Vec::new();
        for offer in offers {
            rows.push(match self.positions(&offer).await {
                Ok(positions) => {
                    self.targets.insert(offer.source, offer.target);
                    Prepared::Positions(positions)
                }
                Err(why) => Prepared::Refused(why),
            });
        }
        Ok(rows)
    }

    async fn positions(&self, offer: &Offer) -> Result<Vec<Offset>, String> {
        if offer.target.len() > model::limits::TOPIC_NAME_BYTES_MAX || self.copying.remote_name(&offer.target).is_none()
        {
            return Err("the link does not name the target topic, or the target's name is too long".to_owned());
        }
        // The positions prove the right to write, so only a writer can make this end decompress a batch.
        if offer.partition_count == 0 {
            return Err("the source has no partition".to_owned());
        }
        let topic = self.target(offer).await?;
        let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
        for (index, placement) in (0..offer.partition_count).zip(topic.partitions.iter()) {
            by_shard.entry(placement.shard).or_default().push((index, placement.partition));
        }
        let mut positions = vec![Offset(0); offer.partition_count as usize];
        for (shard, sources) in by_shard {
            let legacy =
                |&(index, partition): &_| (partition, Source::in_history(offer.source, index, HistoryId::UNKNOWN));
            let request = copies::Request::Positions(sources.iter().map(legacy).collect());
            let reply = self.link.ask(shard, request.command()).await;
            let copies::Answer::Positions(found) = answer(reply).map_err(|why| why.unwrap_or_else(unavailable))? else {
                return Err(unavailable());
            };
            sources.iter().zip(found).for_each(|((index, _), position)| positions[*index as usize] = position);
        }
        Ok(positions)
    }

    async fn resume(&mut self, logs: Vec<SourceLog>) -> Result<Response, Halt> {
        let catalog = self.link.catalog();
        let mut asked = Vec::new();
        let mut stalls = Vec::new();
        for SourceLog { address, ancestry, end } in logs {
            let Address { topic, index } = address;
            let (name, ancestry) =
                self.targets.get(&topic).zip(Ancestry::decode(&ancestry)).ok_or_else(Halt::unfitting)?;
            match catalog.by_name(&self.link.ctx(), name).and_then(|target| target.partitions.get(index as usize)) {
                Some(&Placement { partition, shard, .. }) => {
                    let request = copies::Request::Resume(copies::Resume { partition, topic, index, ancestry, end });
                    asked.push((address, self.link.ask(shard, request.command())));
                }
                None => stalls.push(Stall { address, why: None }),
            }
        }
        let mut resumed = Vec::new();
        for (address, asked) in asked {
            match answer(asked.await) {
                Ok(copies::Answer::Resumed(found)) => {
                    self.histories.insert(address, found.position.history);
                    resumed.push((address, found));
                }
                Ok(_) => return Err(Halt::unfitting()),
                Err(why) => stalls.push(Stall { address, why }),
            }
        }
        Ok(Response::Resumed { resumed, stalls })
    }

    /// Finds the offer's target, after creating it or adding partitions if need be.
    async fn target(&self, offer: &Offer) -> Result<Arc<Topic>, String> {
        let link = &self.link;
        let Offer { target: name, partition_count, .. } = offer;
        let find = || link.catalog().by_name(&link.ctx(), name).cloned();
        let is_wide = |topic: &Arc<Topic>| topic.partitions.len() >= *partition_count as usize;
        let command = match find() {
            Some(topic) if is_wide(&topic) => return Ok(topic),
            Some(topic) => Command::AlterTopic(AlterTopic {
                topic: topic.id,
                seen: topic.settings.clone(),
                seen_partition_count: topic.partitions.len() as u32,
                settings: topic.settings.clone(),
                partition_count: *partition_count,
                validate_only: false,
            }),
            None => Command::DeclareTopic(DeclareTopic {
                topic: TopicId::from_random(link.task.random()),
                name: name.clone(),
                partition_count: *partition_count,
                settings: settings(offer),
                validate_only: false,
            }),
        };
        let refusal = match link.ask(link.home_shard(), command).await {
            Reply::Declared(Ok(_) | Err(DeclareError::Exists)) | Reply::Altered(Ok(_) | Err(AlterError::Changed)) => {
                None
            }
            Reply::Declared(Err(DeclareError::Denied)) | Reply::Altered(Err(AlterError::Denied)) => {
                Some("the link's user may not configure it; do so yourself, or grant that right".to_owned())
            }
            Reply::Declared(Err(DeclareError::Name(why) | DeclareError::Setting(why)))
            | Reply::Altered(Err(AlterError::Setting(why))) => Some(why.to_owned()),
            Reply::Declared(Err(DeclareError::Full(full))) | Reply::Altered(Err(AlterError::Full(full))) => {
                Some(full.to_string())
            }
            _ => Some(unavailable()),
        };
        for _ in 0..if refusal.is_none() { LOOKS_MAX } else { 0 } {
            match find().filter(is_wide) {
                Some(topic) => return Ok(topic),
                None => link.pause(LOOK_PAUSE_MS).await,
            }
        }
        let why = refusal.unwrap_or_else(|| "another topic or a queue has taken the name".to_owned());
        Err(format!("the target needs the topic {name} with a partition count of {partition_count}, but {why}"))
    }

    /// Appends the records of consecutive calls, and answers the calls.
    async fn copy(&self, calls: Vec<Call>) -> Result<(), Halt> {
        let mut wave = Wave::default();
        let call_count = calls.len();
        for call in calls {
            let Call::Copy(ranges) = call else { return Err(Halt::unfitting()) };
            for range in ranges {
                self.append(range, &mut wave).await?;
            }
        }
        while wave.settle_oldest(&self.link).await {}
        // The first answer has all refusals, so that no answer before it confirms a refused record.
        let mut stalls: Vec<Stall> = wave.stalls.into_iter().map(|(address, why)| Stall { address, why }).collect();
        let mut common = self.link.common.lock();
        (0..call_count).for_each(|_| common.exchange.answer(Response::Copied(std::mem::take(&mut stalls))));
        Ok(())
    }

    async fn append(
        &self,
        BatchRange { address, mut from, next, start, chunks }: BatchRange,
        wave: &mut Wave,
    ) -> Result<(), Halt> {
        let name = self.targets.get(&address.topic).ok_or_else(Halt::unfitting)?;
        let topic = self.link.catalog().by_name(&self.link.ctx(), name).cloned();
        let placement = topic.as_ref().and_then(|it| it.partitions.get(address.index as usize)).copied();
        let (Some(topic), Some(Placement { partition, shard, .. })) = (topic, placement) else {
            // The sender offers the topic again, and learns the reason then.
            wave.stalls.entry(address).or_default();
            return Ok(());
        };
        let history = self.histories.get(&address).copied().unwrap_or(HistoryId::UNKNOWN);
        let source = Source::in_history(address.topic, address.index, history);
        let mut batches = bundle::batches(&chunks).peekable();
        let mut singles = Vec::new().into_iter();
        while from < next && !wave.stalls.contains_key(&address) {
            let (batch, to) = if let Some((single, to)) = singles.next() {
                (Some(single), to)
            } else if let Some(found) = batches.next() {
                let damaged = || Halt::fault("a batch has arrived damaged; use TLS for the link");
                let (header, stored) = found.ok_or_else(damaged)?;
                if header.next_offset() <= from {
                    continue;
                }
                // A trim can cut through a batch. The records before the cut are deleted, and must not cross.
                match self.convert(&topic, &header, &stored, from.max(start)).await {
                    Ok(Converted::Whole(batch)) => {
                        (batch, if batches.peek().is_none() { next } else { header.next_offset() })
                    }
                    Ok(Converted::Unpacked(unpacked)) => {
                        singles = unpacked.into_iter();
                        continue;
                    }
                    Err(error) => {
                        let why = format!(
                            "the batch at offset {} is malformed ({error}); trim the source behind it",
                            header.base_offset
                        );
                        wave.stalls.insert(address, Some(why));
                        break;
                    }
                }
            } else {
                (None, next)
            };
            let load = batch.as_ref().map_or_else(Load::default, |batch| Load {
                records: batch.header().record_count.unsigned_abs().into(),
                bytes: batch.bytes().len() as u64,
            });
            let append = Append { partition, source, from: std::mem::replace(&mut from, to), to, batch };
            wave.open.push_back((address, load, self.link.ask(shard, copies::Request::Append(append).command())));
            wave.open_bytes += load.bytes;
            while wave.open.len() >= OPEN_APPENDS_MAX || wave.open_bytes >= OPEN_BYTES_MAX {
                wave.settle_oldest(&self.link).await;
            }
        }
        Ok(())
    }

    /// Prepares a batch for `target`. A decompression counts against the connection's turn, and may end that turn.
    async fn convert(
        &self,
        target: &Topic,
        header: &Header,
        stored: &Bytes,
        first: Offset,
    ) -> Result<Converted, BatchError> {
        let is_dense = i64::from(header.last_offset_delta) + 1 == i64::from(header.record_count);
        let is_rebuilt = !is_dense || header.base_offset < first || header.delete_horizon_ms().is_some();
        let bytes_max = target.settings.batch_bytes_max as usize;
        let may_be_packed = Origin::of_stored(header) != Origin::VERBATIM && header.record_count > 1;
        // The shard of a compacted target looks at every key.
        let is_inflated =
            is_rebuilt || (may_be_packed && stored.len() > bytes_max) || target.settings.compaction.is_some();
        if is_inflated && header.compression() != Some(Compression::None) {
            // Only a decompression tells the size: 60 bytes can stand for 1 MiB.
            self.link.memory.spend(batch::inflate(stored, header).map_or(INFLATED_BYTES_MAX, |inner| inner.len()));
            if self.link.memory.is_spent() {
                self.link.pause(1).await;
            }
        }
        let whole = copies::prepare(stored, first, self.sender)?;
        let oversized = whole.as_ref().filter(|whole| may_be_packed && whole.bytes().len() > bytes_max);
        let singles = oversized.and_then(|whole| unpacked(header, stored, first, whole.header()));
        Ok(singles.map_or(Converted::Whole(whole), Converted::Unpacked))
    }
}

/// The records from the offset `first` on, each alone under the producer fields of `whole`.
///
/// A spill packs small messages without regard to `max.message.bytes`. `None` if no spill has built the batch.
fn unpacked(header: &Header, stored: &Bytes, first: Offset, whole: &Header) -> Option<Vec<(Batch, Offset)>> {
    let is_small = |inner: &Bytes| inner.len() <= PACKED_BYTES_MAX && header.record_count <= PACKED_RECORDS_MAX;
    let inner = batch::inflate(stored, header).ok().filter(is_small)?;
    let &Header { producer_id, producer_epoch, base_sequence, .. } = whole;
    let mut singles = Vec::new();
    for record in Records::of(&inner, header) {
        let record = record.ok().filter(|record| record.offset_delta <= header.last_offset_delta)?;
        let offset = header.base_offset.plus(u64::try_from(record.offset_delta).ok()?);
        if offset >= first {
            let mut builder = Builder::default();
            builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
            singles.push((builder.finish(Numbering { producer_id, producer_epoch, base_sequence }), offset.plus(1)));
        }
    }
    Some(singles)
}

impl Wave {
    /// Waits for the oldest open append. Returns false if none is open.
    async fn settle_oldest(&mut self, link: &LinkTask) -> bool {
        let Some((address, load, asked)) = self.open.pop_front() else { return false };
        self.open_bytes -= load.bytes;
        match answer(asked.await) {
            Ok(_) => link.common.lock().exchange.count_in(load),
            Err(why) => {
                let known = self.stalls.entry(address).or_default();
                *known = known.take().or(why);
            }
        }
        true
    }
}

/// An error without a text ends by itself in a moment.
fn answer(reply: Reply) -> Result<copies::Answer, Option<String>> {
    let Reply::Mirror(reply) = reply else { return Err(Some(unavailable())) };
    match reply.map(|answer| *answer) {
        Ok(mirror::Answer::Copy(Ok(answer))) => Ok(answer),
        Ok(mirror::Answer::Copy(Err(copies::Error::Position { .. })))
        | Ok(mirror::Answer::Copy(Err(copies::Error::Shard(MirrorError::Overloaded { .. }))))
        | Ok(mirror::Answer::Copy(Err(copies::Error::Refused(PublishError::Overloaded { .. }))))
        | Err(MirrorError::Overloaded { .. }) => Err(None),
        Ok(mirror::Answer::Copy(Err(error))) => Err(Some(error.to_string())),
        Ok(_) | Err(MirrorError::NotOwner) => Err(Some(unavailable())),
        Err(error) => Err(Some(error.to_string())),
    }
}

fn unavailable() -> String {
    "the target takes no records now: its shard is moving or busy, or its vhost is not home".to_owned()
}

fn settings(offer: &Offer) -> TopicSettings {
    let &Offer { retention_ms, retention_bytes, batch_bytes_max, compaction, is_queue, .. } = offer;
    let carried = offer.stored.iter().filter(|(name, value)| CARRIED_SETTINGS.contains(&&**name) && value.len() <= 64);
    let stored = carried.cloned().collect::<BTreeMap<_, _>>().into_iter().collect();
    TopicSettings { retention_ms, retention_bytes, batch_bytes_max, compaction, is_queue, is_indexed: false, stored }
}
