// SPDX-License-Identifier: Apache-2.0
//! The schema registry's state: a coordinator in the home shard of each namespace.
//!
//! Owns: subjects, versions, ids, configs and modes; their key-value pairs; the rights on subjects.
//! Must not know: what a schema's text means, HTTP, clocks or threads.
//!
//! Compiling a schema can take seconds, so the coordinator never compiles. A caller reads the subject, compiles and
//! compares on a thread of its own, and then registers with the [`shapes::Subject::stamp`] that it has seen.
//!
//! ```text
//! let request = GetSchema(SchemaKey::Id(7));
//! let reply = ask(catalog.home shard(namespace), request.command());
//! let resolved: Result<Resolved, RegistryError> = GetSchema::answer(reply);
//! ```

mod changes;
mod coordinator;
mod error;
mod orphans;
mod queries;
pub mod requests;
mod rights;
pub mod shapes;
mod state;

#[cfg(test)]
mod tests;

pub use coordinator::{Registry, SCHEMAS, coordinator, purge};
pub use error::RegistryError;
pub use orphans::orphaned_schema;
pub use requests::Request;
pub use rights::topic_of;
