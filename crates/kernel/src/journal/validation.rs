// SPDX-License-Identifier: Apache-2.0
//! Asks the validator about records, and keeps each verdict until the waiting records come back for it.
//!
//! Owns: the choice between a quick answer and a deferral. Must not know: where the records wait.
//!
//! Invariant: a holder's verdict serves one command, so the next command meets a schema that was registered meanwhile.
//! Bound: each entry belongs to waiting records. A verdict that nobody fetches ends after `KEPT_US`.

use crate::api::check::{Deferral, Question, Verdict, Verdicts};
use crate::api::command::Ctx;
use crate::api::effect::Effect;
use crate::journal::Journal;
use crate::journal::open_checks::{Asked, Key};
use model::{HolderId, Now};

/// A coordinator repeats an act after about a second.
const KEPT_US: u64 = 5_000_000;

impl Journal {
    /// Returns one verdict for each question. `None` means that the caller must ask again after the next verdicts.
    pub(crate) fn validate(&mut self, now: Now, questions: &[Question], asked: Asked) -> Option<Vec<Verdict>> {
        let all_valid = || Some(vec![Verdict::Valid; questions.len()]);
        let Some(validator) = self.config.validator.as_deref().filter(|_| !questions.is_empty()) else {
            return all_valid();
        };
        let open_checks = &mut self.open_checks;
        let mut steps = 0;
        let holder = open_checks.asker.0;
        let mut all_pass = || questions.iter().all(|question| validator.passes_at_once(now, question, &mut steps));
        let is_plain = asked == Asked::Once && open_checks.of(holder).next().is_none();
        if is_plain && all_pass() {
            return all_valid();
        }
        let keys: Vec<Key> = questions.iter().map(|question| (holder, validator.fingerprint(question))).collect();
        let is_new = !is_plain && !keys.iter().any(|key| open_checks.verdicts.contains_key(key));
        if is_new && all_pass() {
            open_checks.verdicts.extend(keys.iter().map(|key| (*key, Some(Verdict::Valid))));
        }
        let mut open = Vec::new();
        for (key, question) in keys.iter().zip(questions) {
            open_checks.verdicts.entry(*key).or_insert_with(|| {
                open.push((key.1, question.clone()));
                None
            });
        }
        if !open.is_empty() {
            self.effects.push_back(Effect::Validate(Deferral {
                holder,
                user: open_checks.asker.1.clone(),
                questions: open,
            }));
        }
        let verdicts: Vec<Verdict> =
            keys.iter().map(|key| open_checks.verdicts.get(key)?.clone()).collect::<Option<_>>()?;
        if holder.is_none() {
            open_checks.used.extend(keys.iter().map(|key| key.1));
        }
        Some(verdicts)
    }

    /// The following questions belong to a command of this sender. `None` ends that time.
    pub(crate) fn ask_for(&mut self, sender: Option<&Ctx>) {
        self.open_checks.asker = (sender.map(|ctx| ctx.holder), sender.and_then(Ctx::user).cloned());
    }

    /// The holder's command has ended.
    pub(crate) fn forget_verdicts(&mut self, holder: HolderId) {
        loop {
            let Some(key) = self.open_checks.of(Some(holder)).next().copied() else { return };
            self.open_checks.verdicts.remove(&key);
        }
    }

    pub(crate) fn take_verdicts(&mut self, now: Now, Verdicts { holder, verdicts }: Verdicts) {
        for (fingerprint, verdict) in verdicts {
            let Some(slot @ None) = self.open_checks.verdicts.get_mut(&(holder, fingerprint)) else { continue };
            // No publisher could repeat such records, so they open a new deferral.
            if holder.is_none() && verdict == Verdict::Unavailable {
                self.open_checks.verdicts.remove(&(holder, fingerprint));
                continue;
            }
            *slot = Some(verdict);
            if holder.is_none() {
                self.open_checks.ends.push_back((now.mono_us + KEPT_US, fingerprint));
            }
        }
    }
}
