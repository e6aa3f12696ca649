// SPDX-License-Identifier: Apache-2.0
//! The names of the topics that a deletion or a mirror has set aside.
//!
//! Such a topic lives in the hidden twin of its namespace, where no head looks. Its name tells every hosting shard
//! what the topic was: `reason/since ms/first index/topic id/former name`.

use crate::log::hosted::RECOVERABLE;
use crate::mirror::logs::KeptFor;
use model::TopicId;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label<'a> {
    pub why: KeptFor,
    pub since_ms: u64,
    pub first_index: u32,
    pub name: &'a str,
}

const WORDS: [(KeptFor, &str); 4] = [
    (KeptFor::Deletion, "deleted"),
    (KeptFor::Recopy, "replaced"),
    (KeptFor::Orphans, "orphans"),
    (KeptFor::Recovery, RECOVERABLE),
];

impl Label<'_> {
    /// The topic's name in the hidden namespace. It includes the id, because two kept topics can share a former name.
    pub(crate) fn hidden_name(&self, id: TopicId) -> Arc<str> {
        let Label { why, since_ms, first_index, name } = self;
        let word = WORDS.iter().find(|(known, _)| known == why).map_or("", |(_, word)| word);
        format!("{word}/{since_ms}/{first_index}/{id}/{name}").into()
    }

    pub(crate) fn of(hidden_name: &str) -> Option<Label<'_>> {
        let mut parts = hidden_name.splitn(5, '/');
        let word = parts.next()?;
        let (why, _) = *WORDS.iter().find(|(_, known)| *known == word)?;
        let since_ms = parts.next()?.parse().ok()?;
        let first_index = parts.next()?.parse().ok()?;
        Some(Label { why, since_ms, first_index, name: parts.nth(1)? })
    }
}
