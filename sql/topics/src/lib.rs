// SPDX-License-Identifier: Apache-2.0
//! Topics as tables: finds a topic's columns, decodes its records into Arrow, and scans it for DataFusion.
//!
//! | to | use |
//! |---|---|
//! | reach the broker as one user | [`Broker`] |
//! | find the columns of a name | [`relation`], or [`describe`] for a topic itself |
//! | turn records into batches | [`Decoder`] |
//! | let DataFusion query topics | [`Catalog`] |
//!
//! Must not know: sessions, jobs, or Iceberg. Only [`Catalog`] is asynchronous; every other call blocks.

mod broker;
mod catalog;
mod columns;
mod decode;
mod inference;
mod keys;
mod latest;
mod names;
mod notices;
mod ranges;
mod registry;
mod relation;
mod sample;
mod scan;
mod table;
mod write;

pub use broker::{ApiError, Broker, Credentials, LOST, escape, failure_of};
pub use catalog::Catalog;
pub use columns::{Columns, Envelope, Origin, SystemColumn, arrow_type, bytes_of, sql_type, text_of};
pub use decode::{Change, Decoder, micros_of_millis, timestamp_of};
pub use keys::EncodeKey;
pub use names::{rename_tables, respell};
pub use notices::Notices;
pub use relation::{
    Declared, EventTime, FIRST_LOAD_MS, PlainView, Relation, configs, describe, relation, stored,
    tombstone_retention_ms, topic_relation,
};
pub use sample::Sample;
pub use scan::{first_key, visit_keyed};
pub use table::{Archive, Bounds, History, Replayed, VisitRecord};
pub use write::{Writer, writer_schema};
