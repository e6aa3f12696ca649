// SPDX-License-Identifier: Apache-2.0
//! Runs the contract of every WAL against an owner.

use super::*;
use crate::memory::{MemoryBlobs, MemoryStorage};
use crate::suite::{WalBackEnd, wal_suite};
use model::storage::Wal;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

#[derive(Default)]
struct Bucket {
    world: Rc<RefCell<World>>,
    /// The first frame of each epoch.
    firsts: Vec<Lsn>,
}

struct BucketWal {
    world: Rc<RefCell<World>>,
    owner: Owner,
}

impl Wal for BucketWal {
    fn submit(&mut self, op: WalOp) {
        self.owner.submit_wal(op);
    }

    fn poll_done(&mut self) -> Option<WalDone> {
        let world = &mut *self.world.borrow_mut();
        world.now_us += 1_000;
        world.store.serve(world.now_us, &mut self.owner);
        std::iter::from_fn(|| self.owner.poll_event()).find_map(|event| match event {
            Event::Wal(WalDone::Free) => None,
            Event::Wal(done) => Some(done),
            other => panic!("{other:?}"),
        })
    }
}

impl WalBackEnd for Bucket {
    type Wal = BucketWal;
    type Blobs = MemoryBlobs;

    fn open_lent(&mut self, from: Lsn, lent: &BTreeSet<u32>) -> (BucketWal, WalOpened) {
        assert!(lent.is_empty());
        let mut world = self.world.borrow_mut();
        world.checkpoint = (self.firsts.partition_point(|first| *first <= from) as u32, from.0 - 1);
        let Node { owner, opened, .. } = world.take_over(self.firsts.len() as u32);
        let opened = opened.expect("the log opens");
        self.firsts.push(opened.next);
        (BucketWal { world: self.world.clone(), owner }, opened)
    }

    /// The suite reads only lent slots from these blobs, and a bucket lends none.
    fn blobs(&mut self) -> MemoryBlobs {
        MemoryStorage::default().blobs()
    }
}

#[test]
fn the_log_in_a_bucket_keeps_the_contract() {
    wal_suite(Bucket::default);
}
