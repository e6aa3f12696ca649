// SPDX-License-Identifier: Apache-2.0
//! The provenance of a copied batch: the site that first stored the records, and the links that they have crossed.
//!
//! Owns: the mark that keeps both inside a stored batch, and the rule that ends loops.
//! Must not know: links, or how a site gets its id.
//!
//! A copy needs no producer id, and clients ignore every negative id. The mark therefore stands in that field:
//! ```text
//! producer id i64 (big-endian):  0xC7 | hops u8 | first site, 48 bits
//! ```
//! Invariants:
//! 1. Only a link stores a mark. The shard removes the mark from a client's batch.
//! 2. Spills, merges, compaction and feeds keep a record's mark. A dead letter is a new record, and has none.

use crate::api::origin::Origin;
use model::ProducerId;
use model::batch::{self, Batch, Header, Numbering};
use model::planted::{Bug, planted};

/// The high byte of a marked producer id. Clients without an id write -1, whose high byte is `0xFF`.
const MARK: u8 = 0xC7;

/// 48 bits of a site's id. Two of 10,000 sites share a tag with a chance of 1 in 5 million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteTag([u8; 6]);

impl SiteTag {
    /// Folds a site's random id. Tags are stored, so this function never changes.
    pub fn of(site_id: &[u8]) -> SiteTag {
        let mut tag = [0; 6];
        site_id.iter().enumerate().for_each(|(at, byte)| tag[at % 6] ^= byte);
        SiteTag(tag)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Provenance {
    pub first_site: SiteTag,
    /// The number of links that the records have crossed.
    pub hops: u8,
}

impl Provenance {
    /// `None` if the records began at the site that stores the batch.
    #[inline]
    pub fn of(header: &Header) -> Option<Provenance> {
        let [MARK, hops, tag @ ..] = header.producer_id.0.to_be_bytes() else { return None };
        Some(Provenance { first_site: SiteTag(tag), hops })
    }

    /// The provenance of a batch that `sender` stores, once the batch has crossed one more link.
    pub fn after_hop(header: &Header, sender: SiteTag) -> Provenance {
        let before = Provenance::of(header).unwrap_or(Provenance { first_site: sender, hops: 0 });
        Provenance { hops: before.hops.saturating_add(1), ..before }
    }

    /// The producer fields that carry this mark beside the origin's mark.
    pub fn numbering(self, origin: Origin) -> Numbering {
        let [a, b, c, d, e, f] = self.first_site.0;
        let producer_id = ProducerId(i64::from_be_bytes([MARK, self.hops, a, b, c, d, e, f]));
        Numbering { producer_id, ..origin.numbering() }
    }
}

/// True if a link takes this stored batch to `receiver`: never to the first site, and over `hops_max` links at most.
pub fn may_forward(header: &Header, receiver: SiteTag, hops_max: u8) -> bool {
    Provenance::of(header).is_none_or(|known| known.first_site != receiver && known.hops < hops_max)
}

/// The producer fields for a batch of this `origin` that is built from the records of `source`.
#[inline]
pub(crate) fn inherited(source: &Header, origin: Origin) -> Numbering {
    match Provenance::of(source) {
        Some(provenance) if !planted(Bug::CopyMarkLostInFeed) => provenance.numbering(origin),
        _ => origin.numbering(),
    }
}

/// The producer fields for a new form of a stored batch, which keeps both marks.
#[inline]
pub(crate) fn kept(source: &Header) -> Numbering {
    inherited(source, Origin::of_stored(source))
}

/// Removes a mark that a client wrote. The mark would keep the records from the other sites.
#[inline]
pub(crate) fn clear_forged(batch: &mut Batch) {
    if Provenance::of(batch.header()).is_some() && !planted(Bug::ForgedCopyMarkKept) {
        clear(batch);
    }
}

#[cold]
fn clear(batch: &mut Batch) {
    // Without a producer id no transaction is open, so the shard refuses such a batch as before.
    if !batch.header().transactional() {
        *batch = batch::renumbered(batch, Origin::of_stored(batch.header()).numbering());
    }
}
