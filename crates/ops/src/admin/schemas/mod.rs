// SPDX-License-Identifier: Apache-2.0
//! The schema registry, as `/v1` and Confluent's API use it.
//!
//! | file | owns |
//! |---|---|
//! | this file | the handle on one namespace's registry, and its errors |
//! | `registering.rs` | compiling, the check of compatibility, and the lookup of a text |
//! | `shapes.rs`, `operations.rs` | the shapes and the operations of `/v1` |
//! | `decoding.rs` | a message's body as JSON, by the schema that the message names |
//!
//! A caller needs no tag. The coordinator checks each request against the caller's rights on topics.
//! Must not know: HTTP, or how the registry is stored.

mod decoding;
pub(super) mod operations;
mod registering;
pub mod shapes;

pub use decoding::{Decoded, Decoder, decode_with, json_of, json_text, key_of, named_schema};
pub use registering::{Candidate, Registered, compile};

use super::{Admin, AdminError, ErrorKind, Result, Scope};
use contract::users::NAMESPACE_SETTING;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use service_schemas::requests::{GetSchema, ListSubjects, Pick, SchemaKey};
use service_schemas::shapes::{Guid, NUMBER_MAX, Schema, SubjectRow};
use service_schemas::{RegistryError, Request};
use std::sync::Arc;

/// One caller's handle on the registry of one namespace.
#[derive(Clone)]
pub struct SchemaRegistry {
    scope: Scope,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaError {
    Refused(RegistryError),
    /// The reasons why a schema breaks its subject's level of compatibility.
    Incompatible(Vec<String>),
    /// The request has not reached the registry.
    Admin(AdminError),
}

pub type SchemaResult<T> = std::result::Result<T, SchemaError>;

impl Admin {
    /// # Errors
    /// The namespace does not exist, or the caller has no permission in the namespace.
    pub fn schema_registry(&self, namespace: &str) -> Result<SchemaRegistry> {
        let scope = self.enter_as_client(namespace)?;
        if !self.skips_permissions {
            return Ok(SchemaRegistry { scope });
        }
        // The broker's own changes get no audit line, so the operator needs a name.
        Ok(SchemaRegistry { scope: scope.acting_as(self.trusted(namespace).owning_nothing()) })
    }

    /// The namespace of a client that names none.
    pub fn home_namespace(&self) -> Arc<str> {
        let catalog = self.host.catalog();
        let own = catalog.access.user(&self.user).and_then(|account| account.settings.get(NAMESPACE_SETTING));
        let reached = || catalog.access.only_namespace(&self.user, self.entitlements.as_ref()).map(Arc::from);
        own.cloned().or_else(reached).unwrap_or_else(|| DEFAULT_NAMESPACE.into())
    }
}

impl SchemaRegistry {
    /// # Errors
    /// The registry refuses the request, or its shard does not reply in time.
    pub async fn ask<R: Request + Send>(&self, request: R) -> SchemaResult<R::Answer> {
        let command = request.command();
        Ok(R::answer(self.scope.ask(command).await?)?)
    }

    /// Visits the visible subjects in the order of their names, with the deleted subjects, until `visit` says false.
    ///
    /// # Errors
    /// As for [`SchemaRegistry::ask`].
    pub async fn walk(&self, prefix: &str, mut visit: impl FnMut(SubjectRow) -> bool) -> SchemaResult<()> {
        let mut next = Some(String::new());
        while let Some(from) = next {
            let page = self.ask(ListSubjects { prefix: prefix.to_owned(), from }).await?;
            next = if page.rows.into_iter().all(&mut visit) { page.next } else { None };
        }
        Ok(())
    }

    /// Finds a schema and compiles it.
    ///
    /// # Errors
    /// As for [`SchemaRegistry::ask`].
    pub async fn compiled(&self, key: SchemaKey) -> SchemaResult<(Schema, Arc<schemas::Schema>)> {
        let found = self.ask(GetSchema(key)).await?;
        let compiled = self.scope.host.compile_schema(self.scope.ctx.namespace, &found)?;
        Ok((found.schema, compiled))
    }
}

/// Reads a version: a number from 1 up, `latest` or `-1`.
pub fn read_pick(text: &str) -> Option<Pick> {
    match text {
        "latest" | "-1" => Some(Pick::Latest),
        _ => text.parse().ok().filter(|number| (1..=NUMBER_MAX).contains(number)).map(Pick::Number),
    }
}

/// Reads `NAME=SUBJECT` or `NAME=SUBJECT:VERSION`.
pub fn read_reference(text: &str) -> Option<shapes::SchemaReference> {
    let (name, target) = text.split_once('=')?;
    let numbered = target.rsplit_once(':').and_then(|(subject, version)| Some((subject, Some(version.parse().ok()?))));
    let (subject, version) = numbered.unwrap_or((target, None));
    Some(shapes::SchemaReference { name: name.to_owned(), subject: subject.to_owned(), version })
}

/// The usual form of a UUID.
pub fn write_guid(guid: Guid) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(guid));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

pub fn read_guid(text: &str) -> Option<Guid> {
    let hex = Some(text.replace('-', "")).filter(|hex| hex.len() == 32)?;
    u128::from_str_radix(&hex, 16).ok().map(u128::to_be_bytes)
}

impl From<RegistryError> for SchemaError {
    fn from(error: RegistryError) -> SchemaError {
        SchemaError::Refused(error)
    }
}

impl From<AdminError> for SchemaError {
    fn from(error: AdminError) -> SchemaError {
        SchemaError::Admin(error)
    }
}

impl From<SchemaError> for AdminError {
    fn from(error: SchemaError) -> AdminError {
        use RegistryError::*;
        let refusal = match error {
            SchemaError::Admin(error) => return error,
            SchemaError::Incompatible(reasons) => {
                return AdminError::conflict(format!("The schema is incompatible: {}", reasons.join("; ")));
            }
            SchemaError::Refused(refusal) => refusal,
        };
        let kind = match &refusal {
            Shard(error) => return error.clone().into(),
            Denied(_) => ErrorKind::Forbidden,
            SubjectNotFound(_) | VersionNotFound(_) | SchemaNotFound => ErrorKind::NotFound,
            SubjectSoftDeleted(_) | VersionSoftDeleted(..) => ErrorKind::NotFound,
            InvalidSubject | InvalidSchema(_) => ErrorKind::Invalid,
            SubjectNotSoftDeleted(_) | VersionNotSoftDeleted(..) => ErrorKind::Conflict,
            NotPermitted(_) | Referenced { .. } => ErrorKind::Conflict,
            Stale | Malformed => ErrorKind::Unavailable,
        };
        AdminError::new(kind, refusal.to_string())
    }
}
