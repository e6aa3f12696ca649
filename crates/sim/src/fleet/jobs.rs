// SPDX-License-Identifier: Apache-2.0
//! Carries out a shard's storage effects: the log, blobs, cached reads, scratch files and background work.
//!
//! Must not know: leases or commands.

use super::Surroundings;
use super::hosted_shard::Mail;
use crate::bucket::Port;
use kernel::Effect;
use kernel::api::live_state::is_local_scratch;
use kernel::log::read::BlockRead;
use kernel::segments::Work;
use model::storage::{BlobOp, BlobTag, Blobs};
use std::collections::{BTreeMap, VecDeque};
use storage::bucket::cache::ReadCache;
use storage::bucket::owner::Owner;
use storage::bucket::store::StoreClient;
use storage::encrypted::{Cipher, EncryptedBlobs};
use storage::memory::{MemoryBlobs, MemoryStorage};

/// The jobs of one epoch. Times are on the node's clock.
pub struct Jobs {
    pub port: Port,
    cache: ReadCache,
    reads: BTreeMap<BlobTag, BlockRead>,
    scratch: EncryptedBlobs<MemoryBlobs>,
    work: Vec<(u64, Work)>,
}

/// A chunk then holds a whole segment. With many chunks a block, one of the chunks would nearly always be garbled.
const CACHE_BYTES: u64 = 256 << 20;

impl Jobs {
    pub fn new(port: Port, seed: u64, cipher: &Cipher) -> Jobs {
        let cache = ReadCache::new(seed, CACHE_BYTES).with_cipher(cipher);
        let scratch = EncryptedBlobs::new(MemoryStorage::new().blobs(), cipher);
        Jobs { port, cache, reads: BTreeMap::new(), scratch, work: Vec::new() }
    }

    pub fn start(&mut self, now_us: u64, around: &mut Surroundings, owner: &mut Owner, effect: Effect) {
        match effect {
            Effect::Wal(op) => owner.submit_wal(op),
            Effect::Blob(tag, op) if is_local_scratch(&op) => self.scratch.submit(tag, op),
            Effect::Blob(tag, op) => owner.submit_blob(tag, op),
            Effect::Blocks(tag, read) => self.read(tag, read),
            Effect::Work(work) => self.work.push((now_us + around.rng.below(around.settings.work_us + 1), work)),
            Effect::Fatal(error) => around.fail(format!("a log in the bucket has failed: {error}")),
            _ => unreachable!("the router takes all other effects"),
        }
    }

    /// Posts the results that are due. Returns whether any job made progress.
    pub fn pump(&mut self, now_us: u64, mailbox: &mut VecDeque<Mail>) -> bool {
        let mut busy = self.port.pump(now_us, &mut self.cache);
        while let Some((tag, done)) = self.cache.poll_done() {
            let mut read = self.reads.remove(&tag).expect("the cache answers each read once");
            read.take(done);
            if let Some((name, range)) = read.retry_damaged() {
                self.cache.forget(name, range);
            }
            match read.next_op() {
                Some(_) => self.read(tag, read),
                None => mailbox.push_back(Mail::Blocks(tag, read.finish())),
            }
            busy = true;
        }
        mailbox.extend(std::iter::from_fn(|| self.scratch.poll_done()).map(|(tag, done)| Mail::Blob(tag, done)));
        let due = self.work.extract_if(.., |(due_us, _)| *due_us <= now_us);
        mailbox.extend(due.map(|(_, work)| Mail::Work(work.run())));
        busy
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.work.iter().map(|(due_us, _)| *due_us).chain(self.cache.poll_timeout()).min()
    }

    fn read(&mut self, tag: BlobTag, read: BlockRead) {
        let Some(BlobOp::Get { name, at, len }) = read.next_op() else { unreachable!("a read has blocks") };
        self.cache.get(tag, name, at, len);
        self.reads.insert(tag, read);
    }
}
