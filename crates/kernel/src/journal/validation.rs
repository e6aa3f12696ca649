// SPDX-License-Identifier: Apache-2.0
//! Asks the validator about records, and keeps each validation result until the waiting records come back for it.
//!
//! Owns: the choice between a quick answer and a deferral. Must not know: where the records wait.
//!
//! Invariant: a connection's validation result serves one command, so the next command meets a schema that was
//! registered meanwhile. Bound: each entry belongs to waiting records.
//! A validation result that nobody fetches ends after `KEPT_US`.

use crate::api::check::{Deferral, ValidationRequest, ValidationResult, ValidationResults};
use crate::api::command::Ctx;
use crate::api::effect::Effect;
use crate::journal::Journal;
use crate::journal::open_checks::{Asked, Key};
use model::{ConnectionId, Now};

/// How long an unused result without a connection is kept. It must outlast a coordinator's retry of an inline command,
/// which comes after about a second.
const KEPT_US: u64 = 5_000_000;

impl Journal {
    /// Returns one validation result for each request.
    /// `None` means that the caller must ask again after the next validation results.
    pub(crate) fn validate(
        &mut self,
        now: Now,
        requests: &[ValidationRequest],
        asked: Asked,
    ) -> Option<Vec<ValidationResult>> {
        let all_valid = || Some(vec![ValidationResult::Valid; requests.len()]);
        let Some(validator) = self.config.validator.as_deref().filter(|_| !requests.is_empty()) else {
            return all_valid();
        };
        let open_checks = &mut self.open_checks;
        let mut steps = 0;
        let connection = open_checks.requester.0;
        let mut all_pass = || requests.iter().all(|request| validator.passes_at_once(now, request, &mut steps));
        let is_plain = asked == Asked::Once && open_checks.of(connection).next().is_none();
        if is_plain && all_pass() {
            return all_valid();
        }
        let keys: Vec<Key> = requests.iter().map(|request| (connection, validator.fingerprint(request))).collect();
        let is_new = !is_plain && !keys.iter().any(|key| open_checks.verdicts.contains_key(key));
        if is_new && all_pass() {
            open_checks.verdicts.extend(keys.iter().map(|key| (*key, Some(ValidationResult::Valid))));
        }
        let mut open = Vec::new();
        for (key, request) in keys.iter().zip(requests) {
            open_checks.verdicts.entry(*key).or_insert_with(|| {
                open.push((key.1, request.clone()));
                None
            });
        }
        if !open.is_empty() {
            self.effects.push_back(Effect::Validate(Deferral {
                connection,
                user: open_checks.requester.1.clone(),
                requests: open,
            }));
        }
        let results: Vec<ValidationResult> =
            keys.iter().map(|key| open_checks.verdicts.get(key)?.clone()).collect::<Option<_>>()?;
        if connection.is_none() {
            open_checks.used.extend(keys.iter().map(|key| key.1));
        }
        Some(results)
    }

    /// Attributes the following validation requests to this sender's command, or with `None` to no connection.
    pub(crate) fn ask_for(&mut self, sender: Option<&Ctx>) {
        self.open_checks.requester = (sender.map(|ctx| ctx.connection), sender.and_then(Ctx::user).cloned());
    }

    /// Drops a connection's validation results once its command has ended.
    pub(crate) fn forget_validation(&mut self, connection: ConnectionId) {
        loop {
            let Some(key) = self.open_checks.of(Some(connection)).next().copied() else { return };
            self.open_checks.verdicts.remove(&key);
        }
    }

    pub(crate) fn take_validation(
        &mut self,
        now: Now,
        ValidationResults { connection, verdicts: results }: ValidationResults,
    ) {
        for (fingerprint, result) in results {
            let Some(slot @ None) = self.open_checks.verdicts.get_mut(&(connection, fingerprint)) else { continue };
            // Records without a connection, such as dead letters, have no publisher who could retry after
            // `Unavailable`. Forget that result, so that their next attempt starts a new validation.
            if connection.is_none() && result == ValidationResult::Unavailable {
                self.open_checks.verdicts.remove(&(connection, fingerprint));
                continue;
            }
            *slot = Some(result);
            if connection.is_none() {
                self.open_checks.ends.push_back((now.mono_us + KEPT_US, fingerprint));
            }
        }
    }
}
