// SPDX-License-Identifier: Apache-2.0
//! The means to describe an HTTP API in code.
//!
//! `operation.rs` describes an endpoint, `schemas.rs` collects the JSON schemas of its bodies, and `document.rs` turns
//! both into OpenAPI. `shapes.rs` holds the shapes that do not belong to `admin`.
//!
//! A *shape* is a type that derives `JsonSchema`. Its comments become descriptions, and a test demands them all.
//! - An answer writes every field, with null for an absent value.
//! - A request may omit its optional fields, and has `#[serde(deny_unknown_fields)]`. A request derives no `Debug`, so
//!   that no password reaches a log.
//!
//! Must not know: sockets, HTTP libraries, which endpoints exist.

pub mod document;
pub mod operation;
mod schemas;
pub mod shapes;

pub use document::document;
pub use operation::Operation;
pub use shapes::Problem;
