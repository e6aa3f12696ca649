// SPDX-License-Identifier: Apache-2.0
//! The state machine that `openraft` drives, and its snapshot on the disk.
//!
//! Most small objects are log objects of shards, which are deleted within seconds. Copying them into each snapshot
//! would write every record a third time. The snapshot therefore holds the bytes of only the older small objects, and
//! refers to the Raft log for the younger ones.
//!
//! Invariant: the log is purged only through the `copied_through` of a durable snapshot. The library purges by itself
//! only after it has installed a snapshot, so its own snapshots can stay in memory, where a full disk cannot fail them.

use super::log::Log;
use super::{OpenError, blocking, read_file, write_file};
use crate::raft::{Coded, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::state::{Command, Object, State};
use borsh::{BorshDeserialize, BorshSerialize};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Clones share one state.
#[derive(Clone)]
pub struct Machine(Arc<Shared>);

struct Shared {
    path: PathBuf,
    log: Log,
    state: Mutex<State>,
    /// The snapshot that a lagging follower gets.
    snapshot: Mutex<Option<Arc<State>>>,
    /// The `copied_through` of the file. The lock also keeps two writers of the file apart.
    copied_through: Mutex<u64>,
}

#[derive(Default, BorshSerialize, BorshDeserialize)]
struct SnapshotFile {
    /// Lacks the small objects of the entries after `copied_through`.
    state: State,
    copied_through: u64,
    /// The indexes of the entries that hold those objects.
    references: Vec<u64>,
}

impl Machine {
    /// Loads the snapshot. The library applies the later entries once it knows that they are committed. Blocks.
    pub fn open(directory: &Path, log: Log) -> Result<Machine, OpenError> {
        let path = directory.join("snapshot");
        let mismatch = || OpenError::Damaged(format!("{} is missing, or does not match the log", path.display()));
        let SnapshotFile { mut state, copied_through, references } = read_file(&path)?.unwrap_or_default();
        if state.applied.0 < log.purged() {
            return Err(mismatch());
        }
        for index in references {
            let payload = log.entries(index..=index).pop().map(|entry| entry.payload);
            let Some(EntryPayload::Normal(Command::Put { key, bytes, .. })) = payload else { return Err(mismatch()) };
            state.objects.insert(key, Object::Inline { index, bytes });
        }
        let snapshot = Mutex::new(state.applied.0.map(|_| Arc::new(state.clone())));
        let copied_through = Mutex::new(copied_through);
        Ok(Machine(Arc::new(Shared { path, log, state: Mutex::new(state), snapshot, copied_through })))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Stores `state` so that a start no longer needs the entries through the index `copied_through`.
    pub async fn save(&self, mut state: State, copied_through: u64) -> io::Result<()> {
        // The other members can commit an entry that this disk has not synced yet.
        self.0.log.flush().await?;
        let shared = self.0.clone();
        blocking(move || {
            let mut saved_through = shared.copied_through.lock();
            if copied_through < *saved_through {
                // The leader has installed a newer snapshot meanwhile.
                return Ok(());
            }
            let mut references = Vec::new();
            state.objects.retain(|_, object| match object {
                Object::Inline { index, .. } if *index > copied_through => {
                    references.push(*index);
                    false
                }
                _ => true,
            });
            write_file(&shared.path, &SnapshotFile { state, copied_through, references })?;
            *saved_through = copied_through;
            Ok(())
        })
        .await
    }
}

pub fn snapshot_of(state: Arc<State>) -> Snapshot {
    let meta = SnapshotMeta { last_log_id: state.applied.0, last_membership: state.membership.0.clone() };
    Snapshot { meta, snapshot: state }
}

/// The state at the time of the library's request.
pub struct Builder(Arc<State>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Arc<State>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(snapshot_of(self.0.clone()))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Arc<State>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let State { applied: Coded(applied), membership: Coded(membership), .. } = &*self.state();
        Ok((*applied, membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = self.state().apply(entry);
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let state = Arc::new(self.state().clone());
        *self.0.snapshot.lock() = Some(state.clone());
        Builder(state)
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, state: Arc<State>) -> io::Result<()> {
        self.save(State::clone(&state), state.applied_index()).await?;
        *self.state() = State::clone(&state);
        *self.0.snapshot.lock() = Some(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.snapshot.lock().clone().map(snapshot_of))
    }
}
