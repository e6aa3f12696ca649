// SPDX-License-Identifier: Apache-2.0
//! A real kernel's state as a bucket would hold it, for the tests of backups.

use super::{Broker, TestDir};
use bytes::Bytes;
use model::storage::ShardImage;
use model::{ShardEpoch, ShardId};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use storage::bucket::names;

/// The blobs by key, and each shard's image.
#[derive(Clone)]
pub(crate) struct State {
    pub blobs: BTreeMap<String, Bytes>,
    pub images: Vec<(ShardEpoch, ShardImage)>,
}

/// A directory that is removed on drop.
pub(crate) struct Scratch(TestDir);

impl Scratch {
    pub fn new() -> Scratch {
        Scratch(TestDir::new())
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.0.0.join(name)
    }
}

/// Two states of two shards. Each partition has 10 and then 20 records, of which the last 5 are only in the log.
pub(crate) fn two_states() -> [State; 2] {
    let dir = TestDir::new();
    let mut broker = Broker::open(&dir.data(), 2).unwrap();
    broker.declare("orders", 2);
    [0, 10].map(|first| {
        (0..2).for_each(|index| broker.publish("orders", index, first, 5));
        broker.checkpoint();
        (0..2).for_each(|index| broker.publish("orders", index, first + 5, 5));
        let images: Vec<_> = broker.shards.iter().map(|one| (one.shard.epoch(), one.shard.image())).collect();
        assert!(images.iter().zip((0..).map(ShardId)).all(|((_, it), id)| it.blobs.iter().any(|it| it.shard == id)));
        let read = |name: &_| (names::blob(*name), std::fs::read(dir.data().join(format!("{name}"))).unwrap().into());
        State { blobs: images.iter().flat_map(|(_, image)| &image.blobs).map(read).collect(), images }
    })
}

/// The number of records in each partition of a directory that [`two_states`] began.
pub(crate) fn record_counts(dir: &Path) -> [usize; 2] {
    let mut broker = Broker::open(dir, 2).unwrap();
    [0, 1].map(|index| broker.read("orders", index).len())
}
