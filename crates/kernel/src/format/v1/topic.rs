// SPDX-License-Identifier: Apache-2.0
//! The encoding of topics, which log entries and checkpoint objects share. `object.rs` draws the layout.

use crate::api::check::{Check, Rule};
use crate::api::command::{Ack, Compaction, TopicSettings};
use crate::catalog::{Placement, Topic};
use crate::format::v1::fields::{Fields, put_optional_u64, put_text};
use crate::log::hosted::Hosted;
use model::{NamespaceId, PartitionId, ShardId, TopicId, varint};
use std::sync::Arc;

pub(crate) fn put_hosted(out: &mut Vec<u8>, hosted: &Hosted) {
    out.extend_from_slice(&hosted.topic.0);
    out.extend_from_slice(&hosted.namespace.0.to_le_bytes());
    put_text(out, &hosted.name);
    let Hosted { retention_ms, retention_bytes, batch_bytes_max, is_indexed, is_mirror, ack, ref compaction, .. } =
        *hosted;
    let compaction = compaction.as_deref().copied();
    let is_queue = false;
    let has_check = hosted.check.is_some();
    put_limits(
        out,
        &Limits {
            retention_ms,
            retention_bytes,
            batch_bytes_max,
            is_indexed,
            compaction,
            is_queue,
            has_check,
            is_mirror,
            ack,
        },
    );
    hosted.check.iter().for_each(|check| put_check(out, check));
}

/// For values, then for keys: `depth u8 (0 none, 1 id, 2 full) | [subject text]`.
pub(super) fn put_check(out: &mut Vec<u8>, check: &Check) {
    for rule in [&check.values, &check.keys] {
        out.push(rule.as_ref().map_or(0, |rule| 1 + u8::from(rule.is_full)));
        rule.iter().for_each(|rule| put_text(out, &rule.subject));
    }
}

pub(super) fn read_check(fields: &mut Fields<'_>) -> Arc<Check> {
    let [values, keys] = [(); 2].map(|()| {
        let depth = fields.u8();
        fields.require(depth <= 2);
        (depth > 0).then(|| Rule { subject: fields.text(), is_full: depth == 2 })
    });
    Arc::new(Check { values, keys })
}

pub(crate) fn put_topic(out: &mut Vec<u8>, topic: &Topic) {
    let settings = &topic.settings;
    out.extend_from_slice(&topic.id.0);
    out.extend_from_slice(&topic.namespace.0.to_le_bytes());
    put_text(out, &topic.name);
    let TopicSettings { retention_ms, retention_bytes, batch_bytes_max, is_indexed, compaction, is_queue, .. } =
        *settings;
    // These three follow from a topic's stored pairs.
    let has_check = false;
    let is_mirror = false;
    let ack = Ack::Synced;
    put_limits(
        out,
        &Limits {
            retention_ms,
            retention_bytes,
            batch_bytes_max,
            is_indexed,
            compaction,
            is_queue,
            has_check,
            is_mirror,
            ack,
        },
    );
    varint::write_u64(out, settings.stored.len() as u64);
    for (name, value) in settings.stored.iter() {
        put_text(out, name);
        put_text(out, value);
    }
    varint::write_u64(out, topic.partitions.len() as u64);
    for placement in topic.partitions.iter() {
        out.extend_from_slice(&placement.partition.0.to_le_bytes());
        out.extend_from_slice(&placement.shard.0.to_le_bytes());
        out.extend_from_slice(&placement.epoch_base.to_le_bytes());
    }
    topic.owner.iter().for_each(|owner| put_text(out, owner));
}

pub(crate) fn read_hosted(fields: &mut Fields<'_>) -> Hosted {
    let topic = TopicId(fields.id());
    let namespace = NamespaceId(fields.u64());
    let name = fields.text();
    let Limits {
        retention_ms,
        retention_bytes,
        batch_bytes_max,
        is_indexed,
        compaction,
        has_check,
        is_mirror,
        ack,
        ..
    } = read_limits(fields);
    let compaction = compaction.map(Box::new);
    let check = has_check.then(|| read_check(fields));
    Hosted {
        topic,
        namespace,
        name,
        retention_ms,
        retention_bytes,
        batch_bytes_max,
        is_indexed,
        is_mirror,
        ack,
        compaction,
        check,
    }
}

pub(crate) fn read_topic(fields: &mut Fields<'_>) -> Topic {
    let id = TopicId(fields.id());
    let namespace = NamespaceId(fields.u64());
    let name = fields.text();
    let Limits {
        retention_ms,
        retention_bytes,
        batch_bytes_max,
        is_indexed,
        compaction,
        is_queue,
        has_check,
        is_mirror,
        ack,
    } = read_limits(fields);
    fields.require(!has_check && !is_mirror && ack == Ack::Synced);
    let mut stored = Vec::new();
    for _ in 0..fields.count(2) {
        stored.push((fields.text(), fields.text()));
    }
    let mut partitions = Vec::new();
    for _ in 0..fields.count(16) {
        let partition = PartitionId(fields.u64());
        fields.require(partition.0 < u64::MAX);
        partitions.push(Placement { partition, shard: ShardId(fields.u32()), epoch_base: fields.i32() });
    }
    let stored = stored.into();
    let settings =
        TopicSettings { retention_ms, retention_bytes, batch_bytes_max, is_indexed, compaction, is_queue, stored };
    let owner = (!fields.is_empty()).then(|| fields.text());
    fields.require(owner.as_deref() != Some(""));
    Topic { id, namespace, name, partitions: partitions.into(), settings, owner }
}

const GIVEN_COMPACTION: u8 = 2;

const GIVEN_RETENTION_MS: u8 = 1;

const IS_QUEUE: u8 = 4;

const IS_INDEXED: u8 = 8;

const HAS_CHECK: u8 = 16;
const IS_MIRROR: u8 = 32;
const ACKS_WRITTEN: u8 = 64;

/// The fields that a topic and a hosted topic share.
struct Limits {
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
    batch_bytes_max: u32,
    compaction: Option<Compaction>,
    is_queue: bool,
    is_indexed: bool,
    has_check: bool,
    is_mirror: bool,
    ack: Ack,
}

fn put_limits(out: &mut Vec<u8>, limits: &Limits) {
    let retention = if limits.retention_ms.is_some() { GIVEN_RETENTION_MS } else { 0 };
    let compaction = if limits.compaction.is_some() { GIVEN_COMPACTION } else { 0 };
    let indexed = if limits.is_indexed { IS_INDEXED } else { 0 };
    let check = if limits.has_check { HAS_CHECK } else { 0 };
    let mirror = if limits.is_mirror { IS_MIRROR } else { 0 };
    let ack = if limits.ack == Ack::Written { ACKS_WRITTEN } else { 0 };
    out.push(retention | compaction | indexed | check | mirror | ack | if limits.is_queue { IS_QUEUE } else { 0 });
    if let Some(retention_ms) = limits.retention_ms {
        out.extend_from_slice(&retention_ms.to_le_bytes());
    }
    put_optional_u64(out, limits.retention_bytes);
    out.extend_from_slice(&limits.batch_bytes_max.to_le_bytes());
    if let Some(compaction) = limits.compaction {
        for ms in [compaction.lag_ms_min, compaction.lag_ms_max, compaction.tail_ms_max, compaction.tombstone_ms] {
            out.extend_from_slice(&ms.to_le_bytes());
        }
        out.extend_from_slice(&compaction.dirty_permille_min.to_le_bytes());
    }
}

fn read_limits(fields: &mut Fields<'_>) -> Limits {
    let given = fields.u8();
    let known = GIVEN_RETENTION_MS | GIVEN_COMPACTION | IS_QUEUE | IS_INDEXED | HAS_CHECK | IS_MIRROR | ACKS_WRITTEN;
    fields.require(given & !known == 0);
    let ack = if given & ACKS_WRITTEN != 0 { Ack::Written } else { Ack::Synced };
    let is_indexed = given & IS_INDEXED != 0;
    let retention_ms = (given & GIVEN_RETENTION_MS != 0).then(|| fields.u64());
    let retention_bytes = fields.optional_u64();
    let batch_bytes_max = fields.u32();
    let compaction = (given & GIVEN_COMPACTION != 0).then(|| Compaction {
        lag_ms_min: fields.u64(),
        lag_ms_max: fields.u64(),
        tail_ms_max: fields.u64(),
        tombstone_ms: fields.u64(),
        dirty_permille_min: fields.u32(),
    });
    let is_mirror = given & IS_MIRROR != 0;
    let is_queue = given & IS_QUEUE != 0;
    let has_check = given & HAS_CHECK != 0;
    Limits {
        retention_ms,
        retention_bytes,
        batch_bytes_max,
        is_indexed,
        compaction,
        is_queue,
        has_check,
        is_mirror,
        ack,
    }
}
