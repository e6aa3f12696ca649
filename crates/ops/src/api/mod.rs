// SPDX-License-Identifier: Apache-2.0
//! The means to describe an HTTP API in code.
//!
//! `shape.rs` derives a type and its JSON schema from one declaration, `operation.rs` describes an endpoint, and
//! `document.rs` turns both into OpenAPI. `shapes.rs` holds the shapes that do not belong to `admin`.
//!
//! Must not know: sockets, HTTP libraries, which endpoints exist.

pub mod document;
pub mod operation;
pub mod shape;
pub mod shapes;

pub use document::document;
pub use operation::Operation;
pub use shapes::Problem;
