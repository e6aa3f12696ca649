// SPDX-License-Identifier: Apache-2.0
//! The origin of a batch: a number that says which head wrote the records.
//!
//! Owns: the number, and the mark that keeps the number inside a stored batch.
//! Must not know: which protocol has which number. Each head states its own.
//!
//! A head keeps protocol details, such as a checked user name, in a reserved record header. Clients of other protocols
//! can write a header of the same name. A head therefore believes its reserved header only under its own origin.
//! A head writes its reserved header first, so that no client's header can pass for the kernel's (`record_meta.rs`).
//!
//! A batch without a producer id has no use for its producer epoch, so the mark stands there: `0x5000 + number`.
//! Spills, merges and compaction copy that field with the batch and need no knowledge of origins.
//!
//! Invariant: a stored batch carries only the mark that its head stated, never a mark that a client wrote.

use borsh::{BorshDeserialize, BorshSerialize};
use model::ProducerEpoch;
use model::batch::{self, Header, Numbering};

/// The high byte of a producer epoch that holds a mark. Clients without a producer id write -1 or 0 as their epoch.
const MARK: u8 = 0x50;

/// Identifies the head that wrote a batch. The number is stored, so a head never changes its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub struct Origin(pub u8);

impl Origin {
    /// The kernel copied the records out of a verbatim batch. No head believes their reserved headers.
    pub const COPIED: Origin = Origin(0);
    /// The client encoded the batch, because its protocol sends the stored format.
    /// The kernel neither repacks such a batch nor reads record metadata from the batch.
    pub const VERBATIM: Origin = Origin(1);

    /// Returns the origin of a head that encodes its clients' messages as records.
    ///
    /// # Panics
    /// If `number` is below 2. In a constant, the panic is a compile error.
    pub const fn of_head(number: u8) -> Origin {
        assert!(number > Origin::VERBATIM.0, "the origins 0 and 1 are reserved");
        Origin(number)
    }

    /// Reads the origin of a batch that the kernel has stored. A batch with a producer id is always verbatim.
    pub fn of_stored(header: &Header) -> Origin {
        match header.producer_epoch.0.to_be_bytes() {
            [MARK, number] if !header.idempotent() => Origin(number),
            _ => Origin::VERBATIM,
        }
    }

    /// Returns the numbering that carries this origin's mark. A batch built with the mark saves the kernel a checksum.
    pub fn numbering(self) -> Numbering {
        if self == Origin::VERBATIM {
            return Numbering::NONE;
        }
        Numbering { producer_epoch: ProducerEpoch(i16::from_be_bytes([MARK, self.0])), ..Numbering::NONE }
    }

    /// Gives a batch this origin's mark, or removes a forged mark. Returns the header as stored.
    pub(crate) fn mark(self, batch: &mut [u8], header: Header) -> Header {
        if header.idempotent() || Origin::of_stored(&header) == self {
            return header;
        }
        let producer_epoch = self.numbering().producer_epoch;
        Header { producer_epoch, crc: batch::patch_producer_epoch(batch, producer_epoch), ..header }
    }
}
