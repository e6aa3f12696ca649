// SPDX-License-Identifier: Apache-2.0
//! Topics as Iceberg tables: [`keep`] writes a topic's table, and [`Archives`] lets queries read that table.
//!
//! ```text
//! job: the pace -> keeper: the steps -> records -> parts: Parquet -> draft: a snapshot -> table: versions -> folder
//!                     |-> layout, evolution: columns       |-> maintenance: merges and the sweep
//! draft -> deletes: position deletes -> latest: the latest row of each key
//! archives: the files of a reader -> scan: DataFusion's plan, or replay: records in the order of the log
//! ```
//! Invariants:
//! - A table holds each committed record below its offsets once, and purges only the superseded records of a compacted
//!   topic. Put-if-absent alone decides between two writers.
//! - Every row keeps its whole record, so a change of columns loses nothing.
//!
//! Must not know: sessions, workers, or how a body is decoded.

mod archives;
mod deletes;
mod draft;
mod error;
mod evolution;
mod folder;
mod job;
mod keeper;
mod latest;
mod layout;
mod maintenance;
mod parts;
mod records;
mod replay;
mod scan;
mod table;

pub use archives::Archives;
pub use error::TableError;
pub use folder::{make_directory, usable_bytes};
pub use job::keep;
pub use keeper::Keeper;
pub use maintenance::Reach;
pub use replay::{Page, Replay};
pub use table::{Position, Table};
