// SPDX-License-Identifier: Apache-2.0
//! Backups of a real kernel's state, with a crash at each request. `polylog/tests/it` backs up running nodes.

use super::save::add_instant;
use super::source::Common;
use super::transfer::{Cut, Source};
use super::*;
use crate::CannotRun;
use crate::tests::stored::{Scratch, State, record_counts, two_states};
use model::ShardId;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use storage::bucket::memory::MemoryStore;
use storage::bucket::store::{Outcome, Request, StoreError};
use storage::encrypted::Cipher;

/// A store that is full after some requests.
#[derive(Clone)]
struct Memory {
    store: Arc<Mutex<MemoryStore>>,
    requests_left: Arc<AtomicI64>,
}

impl Memory {
    fn with(objects: impl IntoIterator<Item = (String, bytes::Bytes)>) -> Memory {
        let mut store = MemoryStore::new();
        store.objects.extend(objects);
        Memory { store: Arc::new(Mutex::new(store)), requests_left: Arc::new(AtomicI64::new(i64::MAX)) }
    }

    fn objects(&self) -> std::collections::BTreeMap<String, bytes::Bytes> {
        self.store.lock().unwrap().objects.clone()
    }

    fn target(&self) -> Target {
        Target::claim(&BackupStore::new(self.clone()), "ours".to_owned()).unwrap()
    }
}

impl Objects for Memory {
    fn answer(&self, request: Request) -> Outcome {
        if self.requests_left.fetch_sub(1, Relaxed) <= 0 {
            return Err(StoreError::Refused("no space".to_owned()));
        }
        Ok(self.store.lock().unwrap().apply(request))
    }
}

impl std::fmt::Display for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("memory")
    }
}

/// Has the blobs of the last state. Each cut shows the next state, and then the last state again.
struct Cluster<'a>(BackupStore, &'a [State], AtomicUsize, Cipher);

impl Source for Cluster<'_> {
    fn cipher(&self) -> &Cipher {
        &self.3
    }

    fn place(&self) -> &BackupStore {
        &self.0
    }

    fn cut(&self) -> Result<Cut<'_>, CannotRun> {
        let all = &self.1[self.2.fetch_add(1, Relaxed).min(self.1.len() - 1)].images;
        let images = move |shard: ShardId| Ok(Some(all[shard.0 as usize].1.clone()));
        Ok(Cut { taken_ms: 1, epochs: all.iter().map(|(epoch, _)| *epoch).collect(), images: Box::new(images) })
    }
}

fn back_up(states: &[State], target: &Target, keep: usize) -> Result<Saved, CannotRun> {
    let place = BackupStore::new(Memory::with(states.last().unwrap().blobs.clone()));
    let source = Cluster(place, states, AtomicUsize::new(0), Cipher::default());
    let common = Common { format: 4, ..Common::default() };
    add_instant(&source, &|| Ok(common.clone()), target, NonZeroUsize::new(keep), &Progress::default())
}

fn coordinators() -> Vec<Box<dyn kernel::api::coordinator::Coordinator>> {
    head_kafka::coordinator::machines(&Default::default())
}

fn damage_count(target: &Target, instant: u64) -> u64 {
    verify(target, Some(instant), &Default::default(), coordinators).unwrap().damage_count()
}

fn a_segment(state: &State) -> String {
    state.blobs.keys().find(|key| key.contains("/seg/")).unwrap().clone()
}

#[test]
fn a_folder_gives_back_each_instant_and_a_later_backup_copies_only_the_difference() {
    let dir = Scratch::new();
    let states = two_states();
    let target = Target::claim(&BackupStore::new(Folder(dir.join("backups"))), "ours".to_owned()).unwrap();
    let [first, second] = [0, 1].map(|at| back_up(&states[at..=at], &target, 0).unwrap());
    assert_eq!(first.copied_bytes, first.finished.bytes);
    assert!(second.copied_bytes < second.finished.bytes);
    for (instant, count) in [(Some(1), 10), (None, 20)] {
        let origin = Origin::Backup(&target, instant);
        let path = dir.join(&count.to_string());
        let restored =
            restore(origin, Destination::Directory(&path), &Default::default(), &Progress::default(), coordinators)
                .unwrap();
        assert_eq!((restored.exit_code(), record_counts(&path)), (0, [count; 2]));
    }
    assert!(back_up(&states[..1], &target, 0).unwrap_err().0.contains("older than instant 2"));
    assert_eq!((target.prune(NonZeroUsize::MIN), target.numbers(), damage_count(&target, 2)), (Ok(1), Ok(vec![2]), 0));
}

#[test]
fn a_failure_at_any_request_leaves_whole_instants_and_the_next_backup_tidies_up() {
    let states = two_states();
    let first = Memory::with([]);
    back_up(&states[..1], &first.target(), 1).unwrap();
    for requests in 0.. {
        let memory = Memory::with(first.objects());
        let target = memory.target();
        memory.requests_left.store(requests, Relaxed);
        let has_finished = back_up(&states[1..], &target, 1).is_ok();
        memory.requests_left.store(i64::MAX, Relaxed);
        let numbers = target.numbers().unwrap();
        assert!(!numbers.is_empty() && numbers.iter().all(|number| damage_count(&target, *number) == 0), "{requests}");
        back_up(&states[1..], &target, 1).unwrap();
        // The marker and the manifest are the only other objects.
        assert_eq!(
            memory.objects().len(),
            target.instant(None, &Default::default()).unwrap().manifest.objects.len() + 2,
            "{requests}"
        );
        if has_finished {
            return;
        }
    }
}

#[test]
fn a_vanished_blob_means_another_round_and_a_lost_or_damaged_segment_is_reported() {
    let [mut first, second] = two_states();
    first.images[0].1.blobs[0].number += 1000;
    let saved = back_up(&[first, second.clone()], &Memory::with([]).target(), 0).unwrap();
    let key = a_segment(&second);
    assert_eq!(saved.exit_code(), 0);

    let mut lacking = second.clone();
    let mut damaged = second.clone();
    let mut bytes = second.blobs[&key].to_vec();
    bytes[100] ^= 1;
    lacking.blobs.remove(&key);
    damaged.blobs.insert(key.clone(), bytes.into());
    for state in [lacking, damaged] {
        let target = Memory::with([]).target();
        let findings = back_up(&[state], &target, 0).unwrap().findings;
        assert_eq!(Vec::from_iter(findings.iter().map(|finding| &finding.file)), [&key]);
        assert!(damage_count(&target, 1) > 0);
    }
}

#[test]
fn a_foreign_target_is_refused_and_stays_untouched() {
    let unauthenticated = Memory::with([("notes.txt".to_owned(), "mine".into())]);
    let other = Memory::with([]);
    Target::claim(&BackupStore::new(other.clone()), "theirs".to_owned()).unwrap();
    for (memory, why) in [(unauthenticated, "holds other data"), (other, "the cluster theirs")] {
        let refusal = Target::claim(&BackupStore::new(memory.clone()), "ours".to_owned()).err().unwrap();
        assert!(refusal.0.contains(why) && memory.objects().len() == 1, "{refusal}");
    }
}
