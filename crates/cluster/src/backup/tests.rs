// SPDX-License-Identifier: Apache-2.0
//! Two nodes with one shard each, and one disturbance at a time. The simulator runs real shards under all faults.

use super::objects::{self, Cut, Order, Running};
use super::*;
use bytes::Bytes;
use model::storage::{BlobKind, BlobName, BlobOp, ShardImage, WalDone};
use model::{Lsn, NodeId, Now, ShardEpoch, ShardId};
use storage::bucket::memory::MemoryStore;
use storage::bucket::names;

const ORDER: u64 = 7;

struct Owned(ShardId, ShardEpoch);

impl Shards for Owned {
    fn count(&self) -> u32 {
        2
    }

    fn epochs(&self) -> Vec<(ShardId, ShardEpoch)> {
        vec![(self.0, self.1)]
    }

    fn image(&self, shard: ShardId, epoch: ShardEpoch) -> Option<ShardImage> {
        (epoch == self.1).then(|| image(shard))
    }
}

fn segment(shard: ShardId) -> BlobName {
    BlobName { shard, kind: BlobKind::Segment, number: 9 }
}

fn image(shard: ShardId) -> ShardImage {
    ShardImage { blobs: vec![segment(shard)], from: Lsn(5), frames: vec!["five".into()], ..ShardImage::default() }
}

struct Rig {
    now_us: u64,
    store: MemoryStore,
    nodes: [(Agent, Owned); 2],
}

impl Rig {
    /// The leader is about to send its query.
    fn ordered() -> Rig {
        let nodes = [0, 1].map(|number| (Agent::new(number.into()), Owned(ShardId(number), ShardEpoch(3))));
        let mut rig = Rig { now_us: 0, store: MemoryStore::new(), nodes };
        rig.nodes[0].0.is_leader = true;
        rig.pass(0);
        rig.renew();
        rig
    }

    fn renew(&mut self) {
        let running = Some(Running { id: ORDER, beat: self.now_us, ..Running::default() });
        self.store.objects.insert(objects::ORDER.to_owned(), objects::encode(&Order { running, last: None }));
        self.pass(2_000_000);
    }

    fn pass(&mut self, us: u64) {
        self.now_us += us;
        self.nodes.iter_mut().for_each(|(agent, _)| self.store.serve(self.now_us, agent));
    }

    /// Carries one request. `change` may replace the answer of node 1.
    fn ask_with(&mut self, change: impl Fn(Bytes) -> Option<Bytes>) {
        let request = self.nodes[0].0.poll_driver_request().expect("a question");
        assert!(is_request(&request));
        let [own, other] = self.nodes.each_mut().map(|(agent, shards)| agent.answer(self.now_us, &request, shards));
        let answers = [(NodeId(0), Some(own)), (NodeId(1), change(other))];
        self.nodes[0].0.handle_answers(Now { mono_us: self.now_us, wall_ms: 1234 }, &answers);
        self.pass(0);
    }

    fn ask(&mut self, count: usize) {
        (0..count).for_each(|_| self.ask_with(Some));
    }

    fn holds(&self) -> [bool; 2] {
        self.nodes.each_ref().map(|(agent, _)| agent.restraint().is_holding)
    }

    fn cut(&self) -> Option<Cut> {
        objects::decode(self.store.objects.get(&objects::cut_key(ORDER))?)
    }

    fn obstacle(&self) -> String {
        assert_eq!(self.cut(), None);
        objects::decode(&self.store.objects[&objects::obstacle_key(ORDER)]).unwrap()
    }
}

#[test]
fn an_order_gets_one_cut_with_an_image_of_every_shard() {
    let mut rig = Rig::ordered();
    for holds in [[false; 2], [true; 2], [false; 2]] {
        rig.ask(1);
        assert_eq!(rig.holds(), holds);
    }
    let cut = rig.cut().unwrap();
    assert_eq!((cut.taken_ms, &cut.epochs[..]), (1234, &[3, 3][..]));
    for shard in [0, 1].map(ShardId) {
        let stored = rig.store.objects[&objects::image_key(ORDER, cut.attempt, shard, ShardEpoch(3))].clone();
        assert_eq!(objects::decode_image(shard, stored), Some(image(shard)));
    }
    rig.nodes[1].0.is_leader = true;
    rig.renew();
    assert_eq!(rig.nodes.each_mut().map(|(agent, _)| agent.poll_driver_request()), [None, None]);
}

#[test]
fn a_silent_or_older_node_is_named_and_pauses_nobody() {
    for (answer, why) in [(None, "node 1 does not answer"), (Some(r#"{"Err":{}}"#), "node 1 runs an older version")] {
        let mut rig = Rig::ordered();
        rig.ask_with(|_| answer.map(Bytes::from));
        assert!(rig.obstacle().starts_with(why));
        assert_eq!((rig.nodes[0].0.poll_driver_request(), rig.holds()), (None, [false; 2]));
    }
}

#[test]
fn a_lost_report_cancels_all_holds_and_a_later_attempt_succeeds() {
    let mut rig = Rig::ordered();
    rig.ask(1);
    rig.ask_with(|_| None);
    rig.ask(1);
    assert_eq!((rig.holds(), rig.cut()), ([false; 2], None));
    rig.renew();
    assert_eq!(rig.nodes[0].0.poll_driver_request(), None, "the clients get a rest");
    rig.renew();
    rig.ask(3);
    assert!(rig.cut().is_some());
}

#[test]
fn a_hold_ends_by_itself_and_then_yields_no_cut() {
    let mut rig = Rig::ordered();
    rig.ask(2);
    rig.pass(HOLD_US_MAX);
    assert_eq!(rig.holds(), [false; 2]);
    rig.ask(1);
    assert!(rig.obstacle().contains("too slow"));
}

#[test]
fn neither_a_reopened_shard_nor_a_deposed_owner_yields_a_cut() {
    let mut rig = Rig::ordered();
    rig.ask(2);
    rig.nodes[1].1.1 = ShardEpoch(4);
    rig.ask(1);
    assert!(rig.obstacle().contains("moved"));

    let mut rig = Rig::ordered();
    rig.store.objects.insert(names::claim(ShardId(1), ShardEpoch(4)), "claim".into());
    rig.ask(3);
    assert_eq!(rig.obstacle(), "shard 1 has moved during the cut");
}

#[test]
fn a_pinned_blob_stays_while_the_order_is_renewed_and_goes_after_its_end() {
    for is_killed in [false, true] {
        let mut rig = Rig::ordered();
        let mut withheld = Withheld::default();
        rig.ask(3);
        let name = segment(ShardId(1));
        let restraint = rig.nodes[1].0.restraint();
        assert!(withheld.takes(&restraint, &BlobOp::Delete { name }));
        assert!(!withheld.takes(&restraint, &BlobOp::Delete { name: BlobName { number: 10, ..name } }));
        (0..ORDER_LIFE_US / 1_000_000).for_each(|_| rig.renew());
        assert!(withheld.free_deletes(&rig.nodes[1].0.restraint()).is_empty());
        if is_killed {
            rig.pass(ORDER_LIFE_US);
        } else {
            rig.store.objects.insert(objects::ORDER.to_owned(), objects::encode(&Order::default()));
            rig.pass(1_000_000);
        }
        let free = withheld.free_deletes(&rig.nodes[1].0.restraint());
        assert!(matches!(free[..], [(tag, BlobOp::Delete { name: freed })] if freed == name && Withheld::is_own(tag)));
        assert_eq!(rig.nodes[1].0.running(), None);
    }
}

#[test]
fn a_hold_keeps_only_the_news_of_durable_frames_from_a_shard() {
    let mut withheld = Withheld::default();
    let held = Restraint { is_holding: true, ..Restraint::default() };
    assert!(withheld.pass_wal(&held, WalDone::Durable { through: Lsn(4) }).is_none());
    assert!(withheld.pass_wal(&held, WalDone::Durable { through: Lsn(6) }).is_none());
    assert!(matches!(withheld.pass_wal(&held, WalDone::Free), Some(WalDone::Free)));
    assert!(matches!(withheld.free_wal(&Restraint::default()), Some(WalDone::Durable { through: Lsn(6) })));
    assert!(withheld.free_wal(&Restraint::default()).is_none());
}

#[test]
fn the_order_of_a_killed_command_does_not_count_for_a_new_node() {
    let mut rig = Rig::ordered();
    rig.nodes[0].0 = Agent::new(5);
    rig.nodes[0].0.is_leader = true;
    (0..3).for_each(|_| rig.pass(2_000_000));
    assert_eq!(rig.nodes[0].0.running(), None);
    assert_eq!(rig.nodes[0].0.poll_driver_request(), None);
}
