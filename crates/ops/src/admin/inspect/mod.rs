// SPDX-License-Identifier: Apache-2.0
//! Looks at stored messages of every protocol: a search, a live tail, and one message with each group's status.
//!
//! | file | owns |
//! |---|---|
//! | `stored.rs` | the shape of a message, and the way from a record to that shape |
//! | `terms.rs` | the terms of a search, and the test of a record |
//! | `cursor.rs` | the position of a search or a tail, as text |
//! | `scan.rs` | the walk through partitions and queues, within the bounds of one call |
//! | `merge.rs` | the order of a search: all partitions by time, newest first |
//! | `search.rs`, `tail.rs`, `single.rs` | the operations |
//! | `newest.rs` | the newest records of a topic, for the test of a trigger |
//! | `append.rs` | the two writes that accompany a look: a new record, and a copy |
//!
//! Invariants: a look leases and settles no message of a client's queue. A look sees only committed records.
//! Must not know: any head's encoding, which a [`super::dialect::MessageDialect`] reads.

mod append;
mod cursor;
mod merge;
mod newest;
mod scan;
mod search;
mod single;
mod stored;
mod tail;
mod terms;

pub use append::{Appended, NewHeader, NewRecord};
pub(super) use newest::visit_newest;
pub use search::{Matches, Search};
pub use single::{GroupStatus, LetterPlace, MessageAddress, MessageAnswer, Status};
pub use stored::StoredMessage;
pub use tail::{Tail, Tailed};
pub use terms::split_terms;
