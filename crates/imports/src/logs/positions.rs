// SPDX-License-Identifier: Apache-2.0
//! Makes the groups' local positions follow their positions at the source.
//!
//! Only a change at the source moves a local position. The position then moves forward in any case, and backward only
//! if nobody here has moved it. A consumer may therefore come over at any time, and an operator may reset a group.
//!
//! Owns: the note of each group. Must not know: how a protocol stores a position.

use super::source::{Lane, SourceGroup};
use super::{Dialect, Import, note_of, notes_under};
use kernel::catalog::Topic;
use model::TopicId;
use std::collections::BTreeMap;
use std::sync::Arc;

const GROUP_PREFIX: &str = "group/";

/// A group's local offsets, by topic and partition.
pub type Stored = BTreeMap<(TopicId, u32), u64>;
/// The offsets that the link has seen last for one group, by topic name and partition.
type Seen = BTreeMap<String, BTreeMap<u32, u64>>;

/// One position to store.
pub struct Commit<'a> {
    pub topic: Arc<Topic>,
    pub partition: u32,
    pub offset: u64,
    pub metadata: &'a str,
}

/// The groups of the last survey, and the notes of all groups.
pub struct Groups {
    surveyed: BTreeMap<String, SourceGroup>,
    seen: BTreeMap<String, Seen>,
    of_source: Option<String>,
    of_commit: Option<String>,
}

impl Groups {
    pub fn read_notes(progress: &BTreeMap<String, String>) -> Result<Groups, String> {
        let seen = notes_under(progress, GROUP_PREFIX)?;
        Ok(Groups { surveyed: BTreeMap::new(), seen, of_source: None, of_commit: None })
    }

    pub fn replace(&mut self, groups: Vec<Result<SourceGroup, String>>) {
        self.of_source = groups.iter().find_map(|group| group.as_ref().err().cloned());
        self.surveyed = groups.into_iter().flatten().map(|group| (group.name.clone(), group)).collect();
    }

    /// The first reason why a position has not followed.
    pub fn problem(&self) -> Option<&String> {
        self.of_source.as_ref().or(self.of_commit.as_ref())
    }

    /// A position at the source.
    pub fn offset(&self, group: &str, topic: &str, lane: &Lane) -> Option<u64> {
        Some(self.surveyed.get(group)?.positions.get(&(topic.to_owned(), lane.clone()))?.offset)
    }
}

impl<D: Dialect> Import<D> {
    /// Copies the positions of the last survey, as far as the records have come.
    pub(super) async fn copy_positions(&mut self) -> Result<(), String> {
        let mut places = BTreeMap::new();
        for (name, followed) in &self.topics {
            // A topic with a problem may be another topic at the source.
            let Some(topic) = self.local_topic(&followed.note).filter(|_| followed.source.is_some()) else { continue };
            for (index, lane) in followed.note.lanes.iter().enumerate().take(topic.partitions.len()) {
                places
                    .extend(followed.mirrored_end(index).map(|end| ((name, lane), (topic.clone(), index as u32, end))));
            }
        }
        let groups = &mut self.groups;
        let mut notes = Vec::new();
        groups.of_commit = None;
        for (name, group) in &groups.surveyed {
            let wanted = group.positions.iter().filter_map(|((topic, lane), position)| {
                let (topic, partition, end) = places.get(&(topic, lane))?.clone();
                Some(Commit { topic, partition, offset: position.offset.min(end), metadata: &position.metadata })
            });
            let mut commits = Vec::from_iter(wanted);
            let before = groups.seen.get(name);
            if commits.is_empty() {
                continue;
            }
            let mut seen = before.cloned().unwrap_or_default();
            for Commit { topic, partition, offset, .. } in &commits {
                seen.entry(topic.name.to_string()).or_default().insert(*partition, *offset);
            }
            let copy = async {
                let stored = self.dialect.positions(&mut self.local, name).await?;
                commits.retain(|Commit { topic, partition, offset, .. }| {
                    let last = before.and_then(|before| before.get(&*topic.name)?.get(partition)).copied();
                    follows(*offset, last, stored.get(&(topic.id, *partition)).copied(), self.is_cut_over)
                });
                if commits.is_empty() { Ok(()) } else { self.dialect.commit(&mut self.local, group, &commits).await }
            };
            match copy.await {
                Ok(()) if before == Some(&seen) => {}
                Ok(()) => {
                    notes.push(note_of(GROUP_PREFIX, name, &seen));
                    groups.seen.insert(name.clone(), seen);
                }
                Err(why) => groups.of_commit = Some(format!("group {name}: {why}")),
            }
        }
        // Short-lived groups must not fill the link's progress.
        if groups.of_source.is_none() {
            let gone = groups.seen.extract_if(.., |name, _| !groups.surveyed.contains_key(name));
            notes.extend(gone.map(|(name, _)| (format!("{GROUP_PREFIX}{name}"), None)));
        }
        if notes.is_empty() { Ok(()) } else { self.runner.note(notes).await }
    }
}

/// True if the local position must become `wanted`. `last` was wanted the last time.
fn follows(wanted: u64, last: Option<u64>, stored: Option<u64>, is_cut_over: bool) -> bool {
    let has_changed = last != Some(wanted);
    match stored {
        // A position of an idle group expires here, although the group may live at the source.
        None => has_changed || !is_cut_over,
        Some(stored) => has_changed && stored != wanted && (wanted > stored || last == Some(stored)),
    }
}

#[cfg(test)]
mod tests {
    use super::follows;

    #[test]
    fn a_position_follows_the_source_until_somebody_moves_it_here() {
        assert!(follows(5, None, None, false) && follows(9, Some(5), Some(5), false));
        assert!(follows(2, Some(5), Some(5), false), "a reset at the source");
        assert!(!follows(6, Some(5), Some(8), false), "the consumer has come over");
        assert!(!follows(5, Some(5), Some(0), true), "a reset here");
        assert!(follows(5, Some(5), None, false) && !follows(5, Some(5), None, true), "a deletion here");
    }
}
