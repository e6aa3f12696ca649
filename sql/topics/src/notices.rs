// SPDX-License-Identifier: Apache-2.0
//! Collects what one statement has guessed, skipped or cut, until the session sends that to the client.
//!
//! Invariant: a statement gives each text once. A text may quote a record, so no text reaches a log.
//! Bounds: a longer text is cut at [`TEXT_CHARS_MAX`]. One last notice stands for all beyond [`NOTICES_MAX`].

use std::sync::{Arc, Mutex, PoisonError};

const NOTICES_MAX: usize = 32;
const TEXT_CHARS_MAX: usize = 1000;

/// Clones share their notices.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Mutex<Texts>>);

#[derive(Debug, Default)]
struct Texts {
    all: Vec<String>,
    taken_count: usize,
}

impl Notices {
    pub fn add(&self, mut text: String) {
        if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
            text.replace_range(end.., "...");
        }
        let all = &mut self.0.lock().unwrap_or_else(PoisonError::into_inner).all;
        match all.len() {
            _ if all.contains(&text) => {}
            ..NOTICES_MAX => all.push(text),
            NOTICES_MAX => all.push(format!("the statement has more than {NOTICES_MAX} notices; the rest is left out")),
            _ => {}
        }
    }

    /// The notices since the last call.
    pub fn take(&self) -> Vec<String> {
        let Texts { all, taken_count } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all[std::mem::replace(taken_count, all.len())..].to_vec()
    }
}
