// SPDX-License-Identifier: Apache-2.0
//! The encoding of a partition's gaps and orphans, for key-value pairs and for the wire between sites.
//!
//! Layout (every number is a varint; list = count, then the items):
//! ```text
//! lineage:  version = 1 | start | end | compacted | list of gaps | list of { leader epoch, first offset }
//! gap:      term | site 16 B | range
//! range:  from | to | list of { producer id, first offset }
//! ```

use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::Fields;
use crate::mirror::SiteId;
use crate::mirror::logs::{GAP_OFFSETS, Gap, Lineage, OrphanRange};
use bytes::Bytes;
use model::varint::write_u64;
use model::{LeaderEpoch, Offset, ProducerId};

const VERSION: u64 = 1;
/// A partition remembers this many gaps. A site that has missed more forced promotions copies the partition afresh.
pub(crate) const GAPS_MAX: usize = 8;
/// A lineage lists this many leader epochs. For an older mirror, the oldest of them still bounds the common prefix.
pub(crate) const EPOCHS_MAX: usize = 16;
/// A gap names this many aborted transactions, the oldest first.
pub(crate) const ABORTED_MAX: usize = 4_096;

impl Lineage {
    /// The bytes that cross between sites.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        [VERSION, self.start.0, self.end.0, self.compacted.0].into_iter().for_each(|n| write_u64(&mut out, n));
        put_gaps(&mut out, &self.gaps);
        write_u64(&mut out, self.epochs.len() as u64);
        for (epoch, first) in &self.epochs {
            write_u64(&mut out, u64::from(epoch.0 as u32));
            write_u64(&mut out, first.0);
        }
        out.into()
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Lineage> {
        let mut fields = Fields::of(bytes);
        let version = fields.varint();
        let [start, end, compacted] = [(); 3].map(|()| read_offset(&mut fields));
        let gaps = read_gaps(&mut fields);
        let count = fields.count(2);
        fields.require(version == VERSION && start <= end && count <= EPOCHS_MAX);
        fields.require(gaps.last().is_none_or(|last| last.to.0 <= OFFSET_MAX / 2));
        let epochs =
            (0..count.min(EPOCHS_MAX)).map(|_| (LeaderEpoch(fields.varint() as i32), read_offset(&mut fields)));
        let epochs = epochs.collect();
        fields.end().ok().map(|()| Lineage { start, end, compacted, gaps, epochs })
    }
}

pub(crate) fn put_gaps(out: &mut Vec<u8>, gaps: &[Gap]) {
    write_u64(out, gaps.len() as u64);
    for gap in gaps {
        write_u64(out, gap.term);
        out.extend_from_slice(&gap.site.0);
        put_range(out, gap.from, gap.to, &gap.aborted);
    }
}

pub(crate) fn read_gaps(fields: &mut Fields<'_>) -> Vec<Gap> {
    let count = fields.count(4);
    fields.require(count <= GAPS_MAX);
    let mut gaps: Vec<Gap> = Vec::new();
    for _ in 0..count.min(GAPS_MAX) {
        let term = fields.varint();
        let site = SiteId(fields.id());
        let OrphanRange { from, to, aborted } = read_range(fields);
        fields.require(to.0.saturating_sub(from.0) <= GAP_OFFSETS.end.into());
        fields.require(gaps.last().is_none_or(|last| last.to <= from));
        gaps.push(Gap { term, site, from, to, aborted });
    }
    gaps
}

pub(crate) fn put_range(out: &mut Vec<u8>, from: Offset, to: Offset, aborted: &[(ProducerId, Offset)]) {
    [from.0, to.0, aborted.len() as u64].into_iter().for_each(|number| write_u64(out, number));
    for (producer, first) in aborted {
        write_u64(out, producer.0 as u64);
        write_u64(out, first.0);
    }
}

pub(crate) fn read_range(fields: &mut Fields<'_>) -> OrphanRange {
    let from = read_offset(fields);
    let to = read_offset(fields);
    let count = fields.count(2);
    fields.require(from <= to && count <= ABORTED_MAX);
    let aborted = (0..count.min(ABORTED_MAX)).map(|_| (ProducerId(fields.varint() as i64), read_offset(fields)));
    OrphanRange { from, to, aborted: aborted.collect() }
}

fn read_offset(fields: &mut Fields<'_>) -> Offset {
    let offset = fields.varint();
    fields.require(offset <= OFFSET_MAX);
    Offset(offset)
}
