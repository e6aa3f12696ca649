// SPDX-License-Identifier: Apache-2.0
//! Tests of the tiering machine. The rig plays a kernel with one shard.

use super::restore::{Restore, RestoreError, RestoreOptions, Restored};
use super::stub::WithStubs;
use super::*;
use crate::bucket::memory::{self, MemoryStore};
use crate::bucket::{names, objects};
use crate::local::blobs::LocalBlobs;
use crate::local::wal::{LocalWal, WalOptions};
use crate::suite::blobs::run as ask;
use crate::suite::disk::TestDisk;
use bytes::Bytes;
use model::Lsn;

const SHARD: ShardId = ShardId(0);
const CLUSTER_ID: [u8; 16] = [7; 16];
const SECOND: u64 = 1_000_000;
const AGE_US: u64 = 300 * SECOND;
const LATENCY_US: u64 = 50_000;
const SEGMENT_BYTES: u64 = 10_000;
const BUDGET_BYTES: u64 = 50_000;
const FIND_INDEX: stub::FindIndex = |_, length, _| Ok(length - 100);

type Bucket = Rc<RefCell<MemoryStore>>;

#[derive(Clone, Copy, PartialEq)]
enum Network {
    Healthy,
    Failing,
    Silent,
}

struct Rig {
    tier: Tier,
    disk: TestDisk,
    bucket: Bucket,
    network: Network,
    now_us: u64,
    in_flight: VecDeque<(u64, StoreRequestId, Request)>,
    image: ShardImage,
    answer: Option<BlobDone>,
    reports: Vec<Event>,
}

fn segment(number: u64) -> BlobName {
    BlobName { shard: SHARD, kind: BlobKind::Segment, number }
}

fn contents(number: u64) -> Bytes {
    (0..SEGMENT_BYTES).map(|at| (at * number % 251) as u8).collect()
}

impl Rig {
    fn new() -> Rig {
        let mut rig =
            Rig::open(TestDisk::new(), Bucket::default(), 1, ShardImage { from: Lsn(1), ..Default::default() });
        rig.wait(5 * SECOND);
        rig
    }

    fn open(disk: TestDisk, bucket: Bucket, epoch: u32, image: ShardImage) -> Rig {
        Rig::open_with(disk, bucket, epoch, image, |_| {})
    }

    fn open_with(disk: TestDisk, bucket: Bucket, epoch: u32, image: ShardImage, change: fn(&mut TierConfig)) -> Rig {
        let mut config = TierConfig {
            format: Default::default(),
            cluster_id: CLUSTER_ID,
            epochs: vec![ShardEpoch(epoch)],
            local_bytes_max: BUDGET_BYTES,
            copy_age_us_max: AGE_US,
            part_bytes: 4_000,
            transfers_max: 2,
            spare_bytes: 1_000,
            master_key: Some([9; 32]),
            key_print: None,
            lock: "original".to_owned(),
            takes_over: false,
            takes_back: false,
            find_index: FIND_INDEX,
            cipher: Default::default(),
            seed: epoch.into(),
        };
        change(&mut config);
        let tier = Tier::open(Box::new(disk.clone()), config).unwrap();
        let network = Network::Healthy;
        let in_flight = VecDeque::new();
        Rig { tier, disk, bucket, network, now_us: 0, in_flight, image, answer: None, reports: Vec::new() }
    }

    /// Starts another process on a directory, and lets that process try the bucket.
    fn start(&self, disk: &TestDisk, epoch: u32) -> Rig {
        let mut rig = Rig::open(disk.clone(), self.bucket.clone(), epoch, self.image.clone());
        rig.wait(10 * SECOND);
        rig
    }

    /// Like `start` on another machine, while this rig goes on running.
    fn start_beside(&mut self, disk: &TestDisk, change: fn(&mut TierConfig)) -> Rig {
        let mut other = Rig::open_with(disk.clone(), self.bucket.clone(), 5, self.image.clone(), change);
        for _ in 0..150 {
            self.wait(SECOND / 10);
            other.wait(SECOND / 10);
        }
        other
    }

    fn step(&mut self, limit_us: u64) {
        while let Some((id, request)) = self.tier.poll_request(self.now_us) {
            self.in_flight.push_back((self.now_us + LATENCY_US, id, request));
        }
        match self.tier.poll_event() {
            Some(Event::Run { shard, tag, op }) => {
                self.tier.handle_local(shard, tag, ask(&mut LocalBlobs::new(self.disk.clone()), op));
            }
            Some(Event::Done { done, .. }) => self.answer = Some(done),
            Some(Event::ImagesWanted) => self.tier.handle_images(self.now_us / 1_000, vec![self.image.clone()]),
            Some(report) => self.reports.push(report),
            None => self.advance(limit_us),
        }
    }

    fn advance(&mut self, limit_us: u64) {
        let answer_us = self.in_flight.front().filter(|_| self.network != Network::Silent).map(|(at_us, ..)| *at_us);
        self.now_us = answer_us.into_iter().chain(self.tier.poll_timeout()).fold(limit_us, u64::min).max(self.now_us);
        if let Some((_, id, request)) = self.in_flight.pop_front_if(|_| answer_us.is_some_and(|at| at <= self.now_us)) {
            let answer = (self.network == Network::Healthy).then(|| self.bucket.borrow_mut().apply(request));
            self.tier.handle_outcome(self.now_us, id, answer.ok_or(StoreError::Unavailable("503".into())));
        }
    }

    fn wait(&mut self, for_us: u64) {
        let until_us = self.now_us + for_us;
        while self.now_us < until_us {
            self.step(until_us);
        }
    }

    fn call(&mut self, op: BlobOp) -> BlobDone {
        self.tier.submit(SHARD, BlobTag(0), op);
        let limit_us = self.now_us + 10 * SECOND;
        while self.answer.is_none() && self.now_us < limit_us {
            self.step(limit_us);
        }
        self.answer.take().expect("the operation ends")
    }

    fn try_spill(&mut self, number: u64) -> bool {
        let is_done =
            self.call(BlobOp::Put { name: segment(number), parts: vec![contents(number)] }) == BlobDone::Put(Ok(()));
        self.image.blobs.extend(is_done.then_some(segment(number)));
        is_done
    }

    fn spill(&mut self, numbers: std::ops::Range<u64>) {
        numbers.for_each(|number| assert!(self.try_spill(number)));
    }

    fn delete(&mut self, number: u64) {
        self.image.blobs.retain(|name| name.number != number);
        assert_eq!(self.call(BlobOp::Delete { name: segment(number) }), BlobDone::Deleted(Ok(())));
    }

    fn disk_bytes(&self) -> u64 {
        let files = self.disk.names().into_iter().filter(|file| file.dir() != DirName::Root);
        files.map(|file| self.disk.bytes(file).unwrap().len() as u64).sum()
    }

    fn is_local(&self, number: u64) -> bool {
        self.disk.bytes(FileName::Blob(segment(number))).is_some()
    }

    fn object(&self, number: u64) -> Option<Bytes> {
        self.bucket.borrow().objects.get(&names::blob(segment(number))).cloned()
    }

    fn is_refused(&self, refusal: Refusal) -> bool {
        self.reports.contains(&Event::Refused(refusal))
    }

    fn has_warned(&self, words: &str) -> bool {
        self.reports.iter().any(|report| matches!(report, Event::Warning(text) if text.contains(words)))
    }

    fn restore(&self, is_detached: bool) -> Result<(TestDisk, Restored), RestoreError> {
        let disk = TestDisk::new();
        let options = RestoreOptions { is_detached, find_index: FIND_INDEX, cipher: Default::default(), seed: 1 };
        let store = |request| Ok(self.bucket.borrow_mut().apply(request));
        let restored =
            memory::run(&mut Restore::new(Box::new(disk.clone()), options), &mut 0, store, Restore::poll_done)?;
        disk.cut_power(|_| 0);
        Ok((disk, restored))
    }
}

#[test]
fn the_budget_holds_while_spills_outrun_the_bucket() {
    let mut rig = Rig::new();
    for number in 1..40 {
        assert!(rig.try_spill(number) && rig.disk_bytes() <= BUDGET_BYTES, "segment {number}");
        assert_eq!(rig.tier.stats().local_bytes, rig.disk_bytes());
    }
    assert!((1..40).all(|number| rig.is_local(number) || rig.object(number) == Some(contents(number))));
}

#[test]
fn spills_pass_the_budget_during_an_outage_and_the_disk_shrinks_afterwards() {
    for network in [Network::Failing, Network::Silent] {
        let mut rig = Rig::new();
        rig.network = network;
        rig.spill(1..30);
        assert!(rig.tier.stats().waited_us <= 2 * SECOND);
        rig.wait(600 * SECOND);
        assert_eq!(rig.disk_bytes(), 29 * SEGMENT_BYTES);
        rig.network = Network::Healthy;
        rig.wait(30 * SECOND);
        assert!(rig.disk_bytes() <= BUDGET_BYTES);
        assert_eq!(rig.restore(false).unwrap().1.segment_count, 29);
    }
}

#[test]
fn a_volume_without_one_free_byte_recovers_even_within_the_budget() {
    let mut rig = Rig::new();
    rig.spill(1..4);
    rig.disk
        .set_capacity(Some(rig.disk.names().into_iter().map(|file| rig.disk.bytes(file).unwrap().len() as u64).sum()));
    let attempts = (4..8).position(|number| {
        rig.wait(2 * SECOND);
        rig.try_spill(number)
    });
    assert!(attempts.is_some_and(|failures| failures > 0), "{attempts:?}");
}

#[test]
fn a_damaged_copy_prevents_the_eviction_and_a_deleted_copy_is_made_again() {
    let mut rig = Rig::new();
    rig.spill(1..3);
    rig.wait(5 * SECOND);
    let mut damaged = contents(1).to_vec();
    damaged[5_000] ^= 1;
    rig.bucket.borrow_mut().objects.insert(names::blob(segment(1)), damaged.into());
    rig.bucket.borrow_mut().objects.remove(&names::blob(segment(2)));
    rig.spill(3..30);
    rig.wait(20 * SECOND);
    assert!(rig.is_local(1) && rig.has_warned("differs from the file"));
    assert_eq!(rig.object(2), Some(contents(2)));
}

#[test]
fn the_listing_after_a_backup_reports_an_evicted_segment_that_somebody_deleted() {
    let mut rig = Rig::new();
    rig.spill(1..10);
    let key = names::blob(segment(1));
    rig.bucket.borrow_mut().objects.remove(&key);
    rig.wait(AGE_US);
    assert!(rig.has_warned(&key) && rig.tier.stats().lost_count == 1);
    assert_eq!(rig.restore(false).err(), Some(RestoreError::Missing(key)));
}

#[test]
fn a_running_node_replaces_every_expired_object_that_the_disk_holds() {
    let first = Rig::new();
    let mut rig = first.start(&first.disk, 2);
    rig.spill(1..2);
    rig.wait(AGE_US);
    let expired = [names::IDENTITY, names::MASTER_KEY, &names::claim(SHARD, ShardEpoch(1)), &names::blob(segment(1))]
        .map(|key| rig.bucket.borrow_mut().objects.remove_entry(key).unwrap());
    rig.wait(AGE_US);
    for (key, object) in expired {
        assert_eq!(rig.bucket.borrow().objects.get(&key), Some(&object), "{key}");
    }
}

#[test]
fn a_directory_without_its_claim_goes_on_in_an_emptied_bucket_and_names_the_loss() {
    let mut rig = Rig::new();
    rig.spill(1..10);
    rig.bucket.borrow_mut().objects.clear();
    run(&mut rig.disk, DiskOp::Remove { file: FileName::Tier }).unwrap();
    let rig = rig.start(&rig.disk, 2);
    assert!(rig.has_warned(&names::blob(segment(1))) && rig.object(9).is_some());
}

#[test]
fn an_object_stays_until_a_backup_no_longer_needs_the_object() {
    let mut rig = Rig::new();
    rig.spill(1..10);
    rig.wait(AGE_US / 2);
    (1..10).for_each(|number| rig.delete(number));
    rig.wait(10 * SECOND);
    assert_eq!((rig.disk_bytes(), rig.restore(true).unwrap().1.segment_count), (0, 9));
    rig.wait(AGE_US / 2);
    assert_eq!(rig.bucket.borrow().objects.len(), 6, "the identity, the key, the pulse, two claims and a backup");
}

#[test]
fn a_delete_waits_for_the_copy_that_a_running_backup_needs() {
    let mut rig = Rig::new();
    rig.spill(1..4);
    rig.tier.finish();
    rig.wait(1);
    rig.delete(3);
    rig.wait(5 * SECOND);
    assert_eq!(rig.restore(true).unwrap().1.segment_count, 3);
}

#[test]
fn a_quiet_node_backs_up_its_unspilled_frames_in_time() {
    let mut rig = Rig::new();
    (rig.image.from, rig.image.frames) = (Lsn(8), vec!["a".into(), vec![1; 3 << 20].into()]);
    rig.wait(AGE_US);
    let (disk, restored) = rig.restore(false).unwrap();
    assert!(restored.complete_ms.unwrap() * 1_000 + AGE_US > rig.now_us);
    let options = WalOptions { may_create: false, ..WalOptions::new(SHARD, CLUSTER_ID, 0) };
    let (_, opened) = LocalWal::open(disk, options, Lsn(8)).unwrap();
    assert!(opened.epoch > ShardEpoch(1) && opened.frames.into_iter().eq((8..).map(Lsn).zip(rig.image.frames)));
}

#[test]
fn a_stub_serves_the_head_and_the_index_but_no_records() {
    let mut rig = Rig::new();
    rig.spill(1..10);
    let mut blobs = LocalBlobs::new(WithStubs::new(rig.disk.clone()));
    let all = (1..10).map(|number| (segment(number), SEGMENT_BYTES)).collect();
    assert_eq!(ask(&mut blobs, BlobOp::List { shard: SHARD, kind: BlobKind::Segment }), BlobDone::Listed(Ok(all)));
    let mut get = |at, len| ask(&mut blobs, BlobOp::Get { name: segment(1), at, len });
    assert_eq!(get(0, 64), BlobDone::Got(Ok(contents(1).slice(..64))));
    assert_eq!(get(9_900, 100), BlobDone::Got(Ok(contents(1).slice(9_900..))));
    assert!(matches!(get(9_899, 1), BlobDone::Got(Err(StorageError::Io { .. }))));
}

#[test]
fn a_copy_from_before_an_eviction_is_refused_in_every_epoch_and_writes_nothing() {
    let mut rig = Rig::new();
    let copy = rig.disk.copy();
    rig.spill(1..10);
    let before = rig.bucket.borrow().objects.clone();
    assert!((2..5).all(|epoch| rig.start(&copy, epoch).is_refused(Refusal::Outdated)));
    assert_eq!(rig.bucket.borrow().objects, before);
}

#[test]
fn a_restored_directory_stops_the_original_before_the_original_deletes_or_evicts() {
    let mut rig = Rig::new();
    rig.spill(1..2);
    rig.wait(AGE_US / 2);
    assert!(rig.start(&rig.restore(false).unwrap().0, 3).reports.contains(&Event::Claimed));
    rig.delete(1);
    rig.spill(2..10);
    rig.wait(AGE_US);
    assert!(rig.is_refused(Refusal::Outdated) && rig.object(1).is_some() && (2..10).all(|number| rig.is_local(number)));
}

#[test]
fn neither_a_snapshot_nor_a_restored_directory_stops_an_idle_node_without_the_order_to_take_over() {
    for is_snapshot in [true, false] {
        let mut rig = Rig::new();
        let copy = if is_snapshot { rig.disk.copy() } else { rig.restore(false).unwrap().0 };
        let second = rig.start_beside(&copy, |config| config.lock = "copy".to_owned());
        assert_eq!(second.reports, [Event::Refused(Refusal::InUse { age_s: 1 })]);
        assert_eq!(rig.reports, [Event::Claimed]);

        let second = rig.start_beside(&copy, |config| (config.lock, config.takes_over) = ("copy".to_owned(), true));
        assert!(second.reports == [Event::Claimed] && rig.is_refused(Refusal::Outdated), "{:?}", rig.reports);
    }
}

#[test]
fn a_directory_on_another_machine_gets_the_bucket_of_a_dead_node_after_a_watch() {
    let dead = Rig::new();
    let moved = |config: &mut TierConfig| config.lock = "moved".to_owned();
    let mut rig = Rig::open_with(dead.disk.copy(), dead.bucket.clone(), 2, dead.image.clone(), moved);
    rig.wait(WATCH_US);
    assert!(rig.reports.is_empty() && rig.tier.has_watched());
    rig.wait(3 * SECOND);
    assert_eq!(rig.reports, [Event::Claimed]);
}

#[test]
fn an_outdated_directory_takes_the_bucket_back_and_replaces_the_objects_of_the_other_directory() {
    let mut rig = Rig::new();
    rig.spill(1..10);
    rig.wait(AGE_US / 2);
    let mut other = rig.start(&rig.disk.copy(), 7);
    other.call(BlobOp::Put { name: segment(10), parts: vec![contents(11)] });
    other.wait(10 * SECOND);
    ask(&mut LocalBlobs::new(rig.disk.clone()), BlobOp::Put { name: segment(10), parts: vec![contents(10)] });
    rig.image.blobs.push(segment(10));
    assert!(rig.start(&rig.disk, 2).is_refused(Refusal::Outdated));

    let mut back = Rig::open_with(rig.disk.clone(), rig.bucket.clone(), 3, rig.image.clone(), |config| {
        config.takes_back = true;
    });
    back.wait(20 * SECOND);
    assert!((1..=10).all(|number| back.object(number) == Some(contents(number))));
    assert_eq!(back.restore(true).unwrap().1.segment_count, 10);
    assert!(!back.bucket.borrow().objects.contains_key(&names::claim(SHARD, ShardEpoch(4))));
    assert!(back.start(&other.disk, 8).is_refused(Refusal::Outdated));
}

#[test]
fn a_closed_segment_neither_stops_the_backups_nor_replaces_its_intact_copy() {
    let mut rig = Rig::new();
    rig.spill(1..3);
    rig.wait(AGE_US / 2);
    for number in [1, 2] {
        run(&mut rig.disk, DiskOp::Remove { file: FileName::Blob(segment(number)) }).unwrap();
    }
    ask(&mut LocalBlobs::new(rig.disk.clone()), BlobOp::Put { name: segment(1), parts: vec!["cut".into()] });
    rig.bucket.borrow_mut().objects.remove(&names::blob(segment(2)));
    rig.image.closed = vec![segment(1), segment(2)];
    let mut rig = rig.start(&rig.disk, 2);
    rig.tier.finish();
    rig.wait(5 * SECOND);
    assert!(rig.reports.contains(&Event::Finished) && rig.object(1) == Some(contents(1)));
}

#[test]
fn a_power_cut_at_any_step_of_a_start_never_outdates_the_directory() {
    for steps in 0..25 {
        let first = Rig::new();
        let mut second = Rig::open(first.disk.clone(), first.bucket.clone(), 2, first.image.clone());
        (0..steps).for_each(|_| second.step(u64::MAX));
        first.disk.cut_power(|_| 0);
        assert_eq!(first.start(&first.disk, 3).reports, [Event::Claimed], "after {steps} steps");
    }
}

#[test]
fn another_bucket_is_refused_and_stays_empty() {
    let rig = Rig { bucket: Bucket::default(), ..Rig::new() };
    assert!(rig.start(&rig.disk, 2).is_refused(Refusal::OtherBucket) && rig.bucket.borrow().objects.is_empty());
}

#[test]
fn only_a_stop_without_unspilled_frames_releases_the_bucket_to_a_cluster() {
    let mut rig = Rig::new();
    let is_released = |rig: &Rig| rig.bucket.borrow().objects.contains_key(&names::wal(SHARD, ShardEpoch(1), 1));
    rig.image.frames.push("a".into());
    rig.tier.finish();
    rig.wait(5 * SECOND);
    assert!(rig.reports.contains(&Event::CheckpointWanted) && !is_released(&rig));
    rig.image.frames.clear();
    rig.wait(5 * SECOND);
    assert!(rig.reports.contains(&Event::Finished) && is_released(&rig));

    let epoch = ShardEpoch(2);
    let tiered_epoch = ShardEpoch(1);
    let claim = objects::Claim { cluster_id: CLUSTER_ID, shard: SHARD, epoch, node: 0, nonce: 1, tiered_epoch };
    rig.bucket.borrow_mut().objects.insert(names::claim(SHARD, epoch), claim.encode());
    assert!(rig.start(&rig.disk, 5).is_refused(Refusal::Clustered));
    assert_eq!(rig.restore(false).err(), Some(RestoreError::Refused(Refusal::Clustered)));
}
