// SPDX-License-Identifier: Apache-2.0
//! Brings orphaned definitions and users to the home site, and ties orphaned records to their schemas.
//!
//! Invariants:
//! 1. No user, right or policy changes unless the request says `apply_changes`.
//! 2. A record whose schema is an orphan too is published only where the schema's id has the same meaning.

use super::orphan_records::{OrphanRecord, bytes};
use super::orphans::definitions;
use super::site::ask_mirror;
use crate::admin::{Admin, AdminError, Result, Scope, registry};
use bytes::Bytes;
use kernel::auth::Access;
use kernel::auth::entries::{AuthEntry, Settings};
use kernel::auth::mirrored::{self, Restored};
use kernel::auth::registry::Change;
use kernel::mirror::{self, state};
use model::format::Format;
use schemas::{KEY_HEADER, SchemaId, VALUE_HEADER};
use service_schemas::requests::GetFingerprint;
use service_schemas::{Request, SCHEMAS, orphaned_schema};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The outcome for one orphaned definition. The texts are reasons.
pub(super) enum Outcome {
    Stored,
    Conflict(String),
    Failed(String),
}

impl Admin {
    pub(super) async fn restore_definition(
        &self,
        scope: &Scope,
        chunk: Bytes,
        applies_changes: bool,
    ) -> Result<Outcome> {
        self.require_format(Format::V5, "an orphaned definition")?;
        let access = scope.catalog().access.clone();
        Ok(match mirrored::restore(&scope.ctx, &access, &self.site_id()?.0, &chunk) {
            Err(error) => Outcome::Failed(error.to_string()),
            Ok(Some(Restored { conflict: Some(why), summary, .. })) => {
                Outcome::Conflict(format!("{why}. Not applied: [{summary}]"))
            }
            Ok(Some(Restored { changes, .. })) if changes.is_empty() => Outcome::Stored,
            Ok(Some(Restored { summary, .. })) if !applies_changes => {
                Outcome::Conflict(format!("needs --apply-changes: {summary}"))
            }
            Ok(Some(Restored { changes, summary, .. })) => match self.restore_access(scope, &access, changes).await {
                Ok(()) => Outcome::Stored,
                Err(error) => Outcome::Failed(format!("{}: {summary}", error.text)),
            },
            Ok(None) => {
                let restore = mirror::Request::State(state::Request::RestoreDefinition { chunk, applies_changes });
                match ask_mirror(scope, scope.shard(), restore).await? {
                    mirror::Answer::State(Err(state::Error::Conflict(why))) => Outcome::Conflict(why),
                    mirror::Answer::State(Err(error)) => Outcome::Failed(error.to_string()),
                    _ => Outcome::Stored,
                }
            }
        })
    }

    /// Makes all changes at once, unless one of their entries differs from `access` by now.
    async fn restore_access(&self, scope: &Scope, access: &Access, mut changes: Vec<Change>) -> Result<()> {
        let mut has_policies = false;
        for (_, entry) in &mut changes {
            let Some(AuthEntry::Namespace(row)) = entry else { continue };
            let dialect = self.host.queue_dialect(&Arc::new(row.clone()));
            if self.dialect_shortening(&scope.name, dialect).await?.is_some_and(|loss| loss.deleted > 0) {
                return Err(AdminError::conflict("the policies would delete messages here, so set them by hand"));
            }
            row.settings.insert(crate::admin::policies::PENDING.into(), "".into());
            has_policies = true;
        }
        let seen = changes.iter().map(|(key, _)| (key.clone(), access.entry(key))).collect();
        registry::change_as(self, seen, changes).await?;
        if has_policies {
            // The empty edit brings the existing queues in line.
            self.change_policies(&scope.name, |_: &mut Settings| Ok(())).await?;
        }
        Ok(())
    }
}

/// The numeric schema ids of a record's key and value.
fn schema_ids(record: &OrphanRecord) -> [Option<u32>; 2] {
    [(&record.key, KEY_HEADER), (&record.value, VALUE_HEADER)].map(|(part, name)| {
        let header = record.headers.iter().rfind(|header| header.name.data == name);
        let header = header.and_then(|header| bytes(header.value.as_ref()?).ok());
        match schemas::identify(&bytes(part.as_ref()?).ok()?, header.as_deref()).0? {
            SchemaId::Number(id) => Some(id),
            SchemaId::Guid(_) => None,
        }
    })
}

/// At the former home: fills [`OrphanRecord::schemas`]. The registry already shows the new home's schemas.
pub(super) async fn attach_schemas(scope: &Scope, records: &mut [OrphanRecord]) -> Result<()> {
    let ids: Vec<_> = records.iter().map(schema_ids).collect();
    if ids.as_flattened().iter().all(Option::is_none) || !scope.catalog().format().allows(Format::V5) {
        return Ok(());
    }
    let mut from = state::RECORD_DEFINITIONS_FROM;
    while let page @ [.., last] = &definitions(scope, from).await?.0[..] {
        from = last.number + 1;
        for (id, fingerprint) in page.iter().filter_map(|orphan| orphaned_schema(&orphan.pair_of(SCHEMAS)?)) {
            for (record, _) in records.iter_mut().zip(&ids).filter(|(_, ids)| ids.contains(&Some(id))) {
                record.schemas.push(label(id, fingerprint));
            }
        }
    }
    Ok(())
}

fn label(id: u32, fingerprint: u64) -> String {
    format!("{id}:{fingerprint:016x}")
}

/// At the home: the entries of [`OrphanRecord::schemas`] that do not hold here, each with its error.
pub(super) async fn wrong_schemas<'a>(
    scope: &Scope,
    records: &'a [OrphanRecord],
) -> Result<BTreeMap<&'a String, String>> {
    let mut wrong = BTreeMap::new();
    for wanted in BTreeSet::from_iter(records.iter().flat_map(|record| &record.schemas)) {
        let id = wanted.split_once(':').and_then(|(id, _)| id.parse().ok());
        let id = id.ok_or_else(|| AdminError::invalid("an entry of `schemas` has the form ID:FINGERPRINT"))?;
        let own = GetFingerprint::answer(scope.ask(GetFingerprint(id).command()).await?);
        if own.map_err(|error| AdminError::unavailable(error.to_string()))?.is_none_or(|own| label(id, own) != *wanted)
        {
            wrong.insert(wanted, format!("the record's schema id {id} names another schema here, or none"));
        }
    }
    Ok(wrong)
}
