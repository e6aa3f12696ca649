// SPDX-License-Identifier: Apache-2.0
//! The in-memory back end: a WAL and blobs without persistence, for tests and trials.
//!
//! Owns: one shared map of written data. Handles can be cloned and reopened, so recovery can be tested as on any
//! back end.
//! Must not know: files.

use bytes::{Bytes, BytesMut};
use model::storage::{
    BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, StorageError, Wal, WalDone, WalOp, WalOpened,
};
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The storage that all handles share.
#[derive(Clone, Default)]
pub struct MemoryStorage {
    kept: Arc<Mutex<SharedStore>>,
}

#[derive(Default)]
struct SharedStore {
    logs: BTreeMap<ShardId, Log>,
    blobs: BTreeMap<BlobName, Bytes>,
}

#[derive(Default)]
struct Log {
    epoch: ShardEpoch,
    frames: BTreeMap<Lsn, Bytes>,
    last: Lsn,
}

impl MemoryStorage {
    /// An empty back end.
    pub fn new() -> MemoryStorage {
        MemoryStorage::default()
    }

    /// Another handle on the blobs.
    pub fn blobs(&self) -> MemoryBlobs {
        MemoryBlobs { storage: self.clone(), begun: BTreeMap::new(), done: VecDeque::new() }
    }

    fn lock(&self) -> MutexGuard<'_, SharedStore> {
        // A panic cannot leave a partial entry, because every change is one insert or remove.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An in-memory WAL that reports every append as durable immediately.
pub struct MemoryWal {
    storage: MemoryStorage,
    shard: ShardId,
    epoch: ShardEpoch,
    failed: Option<StorageError>,
    done: VecDeque<WalDone>,
}

impl MemoryWal {
    /// Opens the shard's WAL and fences any earlier handle.
    pub fn open(
        storage: &MemoryStorage,
        shard: ShardId,
        from: Lsn,
        epoch_min: ShardEpoch,
    ) -> Result<(MemoryWal, WalOpened), StorageError> {
        let mut kept = storage.lock();
        let log = kept.logs.entry(shard).or_default();
        let from = from.max(Lsn(1));
        let first = log.frames.keys().next().copied().unwrap_or(log.last.next());
        if log.last == Lsn(0) {
            // A new WAL starts at the requested frame.
            log.last = Lsn(from.0 - 1);
        } else if from < first || from > log.last.next() {
            let why = format!("frame {from} was requested, but the WAL holds {first} to {}", log.last);
            return Err(StorageError::Corrupt(Corrupt { name: format!("wal/{:02}", shard.0), at: 0, why }));
        }
        log.epoch = ShardEpoch(log.epoch.max(epoch_min).0 + 1);
        let opened = WalOpened {
            epoch: log.epoch,
            frames: log.frames.range(from..).map(|(lsn, body)| (*lsn, body.clone())).collect(),
            next: log.last.next(),
            copied_forward: 0,
            torn_at: None,
        };
        let epoch = log.epoch;
        drop(kept);
        Ok((MemoryWal { storage: storage.clone(), shard, epoch, failed: None, done: VecDeque::new() }, opened))
    }

    fn append(&mut self, lsn: Lsn, body: Bytes) -> Result<(), StorageError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let mut kept = self.storage.lock();
        let log = kept.logs.entry(self.shard).or_default();
        if log.epoch != self.epoch {
            return Err(StorageError::Closed);
        }
        if lsn != log.last.next() {
            let why = format!("got frame {lsn}, expected frame {}", log.last.next());
            return Err(StorageError::Io { name: format!("wal/{:02}", self.shard.0), why });
        }
        log.last = lsn;
        log.frames.insert(lsn, body);
        Ok(())
    }
}

impl Wal for MemoryWal {
    fn submit(&mut self, op: WalOp) {
        match op {
            WalOp::Append { lsn, body } => match self.append(lsn, body) {
                Ok(()) => self.done.push_back(WalDone::Durable { through: lsn }),
                Err(error) => {
                    self.failed = Some(error.clone());
                    self.done.push_back(WalDone::Failed(error));
                }
            },
            WalOp::Trim { below } => {
                let mut kept = self.storage.lock();
                if let Some(log) = kept.logs.get_mut(&self.shard).filter(|log| log.epoch == self.epoch) {
                    log.frames = log.frames.split_off(&below);
                }
            }
            WalOp::ReportWritten { .. } | WalOp::Settle | WalOp::GiveBack { .. } | WalOp::Shrink => {}
            // This back end has no slot files to lend.
            WalOp::Lend { .. } => self.done.push_back(WalDone::Lent { slots: Vec::new() }),
        }
    }

    fn poll_done(&mut self) -> Option<WalDone> {
        self.done.pop_front()
    }
}

/// Blobs in memory.
pub struct MemoryBlobs {
    storage: MemoryStorage,
    /// Unfinished multi-part blobs.
    begun: BTreeMap<BlobName, Vec<Bytes>>,
    done: VecDeque<(BlobTag, BlobDone)>,
}

impl MemoryBlobs {
    fn put(&self, name: BlobName, parts: Vec<Bytes>) -> Result<(), StorageError> {
        let mut kept = self.storage.lock();
        if kept.blobs.contains_key(&name) {
            return Err(StorageError::Exists { name: name.to_string() });
        }
        let mut whole = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
        for part in parts {
            whole.extend_from_slice(&part);
        }
        kept.blobs.insert(name, whole.freeze());
        Ok(())
    }

    fn put_chunk(&mut self, name: BlobName, at: u64, parts: Vec<Bytes>, is_last: bool) -> Result<(), StorageError> {
        if at == 0 {
            self.begun.insert(name, Vec::new());
            if self.storage.lock().blobs.contains_key(&name) {
                return Err(StorageError::Exists { name: name.to_string() });
            }
        }
        let Some(begun) = self.begun.get_mut(&name) else {
            return Err(StorageError::Missing { name: name.to_string() });
        };
        begun.extend(parts);
        let whole = if is_last { self.begun.remove(&name) } else { None };
        whole.map_or(Ok(()), |whole| self.put(name, whole))
    }

    fn get(&self, name: BlobName, at: u64, len: u32) -> Result<Bytes, StorageError> {
        let kept = self.storage.lock();
        let blob = kept.blobs.get(&name).ok_or_else(|| StorageError::Missing { name: name.to_string() })?;
        let end = at.saturating_add(u64::from(len));
        if end > blob.len() as u64 {
            let why = format!("a read of {len} bytes at {at} exceeds the blob's {} bytes", blob.len());
            return Err(StorageError::Corrupt(Corrupt { name: name.to_string(), at: blob.len() as u64, why }));
        }
        Ok(blob.slice(at as usize..end as usize))
    }

    fn list(&self, shard: ShardId, kind: BlobKind) -> Vec<(BlobName, u64)> {
        let kept = self.storage.lock();
        let wanted = kept.blobs.iter().filter(|(name, _)| name.shard == shard && name.kind == kind);
        wanted.map(|(name, blob)| (*name, blob.len() as u64)).collect()
    }
}

impl Blobs for MemoryBlobs {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        if let Some(refusal) = op.refusal() {
            return self.done.push_back((tag, refusal));
        }
        let done = match op {
            BlobOp::Put { name, parts } => BlobDone::Put(self.put(name, parts)),
            BlobOp::PutChunk { name, at, parts, is_last } => {
                BlobDone::PutChunk(self.put_chunk(name, at, parts, is_last))
            }
            BlobOp::Get { name, at, len } => BlobDone::Got(self.get(name, at, len)),
            BlobOp::List { shard, kind } => BlobDone::Listed(Ok(self.list(shard, kind))),
            BlobOp::Delete { name } => {
                self.begun.remove(&name);
                self.storage.lock().blobs.remove(&name);
                BlobDone::Deleted(Ok(()))
            }
            // This back end is never full, so it needs no reserve.
            BlobOp::Reserve { .. } | BlobOp::UseReserve { .. } => BlobDone::Reserved(Ok(())),
        };
        self.done.push_back((tag, done));
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.done.pop_front()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.done.pop_front().expect("wait_done was called with nothing submitted")
    }
}
