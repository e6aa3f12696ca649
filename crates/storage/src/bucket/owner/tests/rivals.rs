// SPDX-License-Identifier: Apache-2.0
//! Rival owners on a store that delays, repeats, fails and garbles requests.
//!
//! The owners write and trim even outside their answer windows, because no clock may decide about data.

use super::*;
use crate::bucket::identity::Shared;
use crate::bucket::log_store::Label;
use crate::bucket::store::Answer;
use bytes::Bytes;
use model::random::Random;
use proptest::prelude::*;
use std::collections::BTreeMap;

enum Step {
    /// A request takes effect. Without an id, the sender has had an answer already.
    Land(Option<StoreRequestId>, Option<usize>, Request),
    Answer(StoreRequestId, Outcome),
    Load,
    Checkpoint(Vec<Bytes>),
}

struct Rival {
    owner: Owner,
    /// Every frame from the first, durable or not.
    log: Vec<Bytes>,
    /// `Some` while the log is open.
    durable: Option<usize>,
    paused_until_us: u64,
}

struct Contest {
    random: Random,
    store: MemoryStore,
    log_stores: Vec<MemoryStore>,
    /// This log store answers nothing, even in calm times.
    away: Option<usize>,
    now_us: u64,
    is_calm: bool,
    rivals: Vec<Rival>,
    /// By time and a random number. Each step belongs to one rival.
    steps: BTreeMap<(u64, u64), (usize, Step)>,
    checkpoint: (ShardEpoch, Vec<Bytes>),
    /// The longest log that an owner has opened with or reported durable.
    promised: Vec<Bytes>,
    /// The newest epoch that was allowed to answer.
    answered: ShardEpoch,
}

impl Contest {
    fn new(seed: u64) -> Contest {
        let random = Random::new(seed);
        let log_stores = vec![MemoryStore::new(); [0, 1, 3, 3][seed as usize % 4]];
        let mut contest = Contest {
            random,
            store: Default::default(),
            log_stores,
            away: None,
            now_us: 0,
            is_calm: false,
            rivals: Default::default(),
            steps: Default::default(),
            checkpoint: Default::default(),
            promised: Default::default(),
            answered: Default::default(),
        };
        (0..contest.log_stores.len()).for_each(|index| contest.wipe(index));
        contest
    }

    fn wipe(&mut self, index: usize) {
        self.log_stores[index].objects =
            [(names::LABEL.into(), Label::fresh(CLUSTER, self.random.u64()).encode())].into();
    }

    fn apply(&mut self, site: Option<usize>, request: Request) -> Answer {
        site.map_or(&mut self.store, |index| &mut self.log_stores[index]).apply(request)
    }

    fn one_in(&mut self, count: u64) -> bool {
        !self.is_calm && self.random.u64().is_multiple_of(count)
    }

    fn later(&mut self, index: usize, step: Step) {
        let us_max = if self.one_in(20) { 3_000_000 } else { 30_000 };
        self.steps.insert((self.now_us + self.random.u64() % us_max, self.random.u64()), (index, step));
    }

    fn add_rival(&mut self) {
        let after = self.store.objects.keys().filter(|key| key.starts_with(&names::claims(SHARD))).count() as u32;
        let tuning = Tuning { reads_max: 1 + self.random.u64() as usize % 16, ..Tuning::default() };
        let owner = Owner::claim(OwnerConfig {
            log_store_count: self.log_stores.len(),
            ..config(self.rivals.len() as u32, after, tuning)
        });
        self.rivals.push(Rival { owner, log: Vec::new(), durable: None, paused_until_us: 0 });
    }

    fn tick(&mut self) {
        self.now_us += 20_000;
        if self.one_in(200) {
            self.add_rival();
        }
        if self.log_stores.len() == 3 && self.one_in(150) {
            self.away = (self.random.u64() as usize % 4).checked_sub(1);
        }
        if self.log_stores.len() == 3 && self.one_in(300) {
            self.wipe(0);
        }
        while let Some(entry) = self.steps.first_entry().filter(|entry| entry.key().0 <= self.now_us) {
            let (index, step) = entry.remove();
            self.carry_out(index, step);
        }
        for index in 0..self.rivals.len() {
            let Rival { owner, paused_until_us, .. } = &self.rivals[index];
            if owner.answer_window().contains(&self.now_us) {
                assert!(owner.epoch() >= self.answered, "a deposed owner may still answer");
                self.answered = owner.epoch();
            }
            if *paused_until_us <= self.now_us && !owner.has_ended() {
                self.act(index);
            }
            self.take_events(index);
        }
    }

    fn carry_out(&mut self, index: usize, step: Step) {
        let Rival { owner, log, .. } = &mut self.rivals[index];
        match step {
            Step::Land(None, site, request) => drop(self.apply(site, request)),
            Step::Land(Some(id), site, request) => {
                let outcome = self.land(index, site, request);
                self.later(index, Step::Answer(id, outcome));
            }
            Step::Answer(id, outcome) => owner.handle_outcome(self.now_us, id, outcome),
            Step::Load => {
                log.clone_from(&self.checkpoint.1);
                owner.loaded(Ok((self.checkpoint.0, Lsn(log.len() as u64 + 1))));
            }
            Step::Checkpoint(frames) => {
                owner.submit_wal(WalOp::Trim { below: Lsn(frames.len() as u64 + 1) });
                self.checkpoint = std::mem::take(&mut self.checkpoint).max((owner.epoch(), frames));
            }
        }
    }

    fn land(&mut self, index: usize, site: Option<usize>, request: Request) -> Outcome {
        if site.is_some() && site == self.away {
            return Err(StoreError::Unavailable("refused".into()));
        }
        if self.one_in(3) {
            self.later(index, Step::Land(None, site, request.clone()));
        }
        if self.one_in(10) {
            return Err(if self.one_in(2) { StoreError::Conflict } else { StoreError::Unavailable("timeout".into()) });
        }
        if matches!(request, Request::Create { .. }) && self.one_in(30) {
            return Ok(Answer::Taken);
        }
        Ok(match self.apply(site, request) {
            Answer::Object { bytes, object_len } if self.one_in(50) => {
                let mut garbled = bytes.to_vec();
                garbled[self.random.u64() as usize % bytes.len()] ^= 1;
                Answer::Object { bytes: garbled.into(), object_len }
            }
            answer => answer,
        })
    }

    fn act(&mut self, index: usize) {
        let [appends, checkpoints, releases, pauses] = [2, 15, 400, 200].map(|count| self.one_in(count));
        let rival = &mut self.rivals[index];
        if appends && rival.durable.is_some() {
            let body = Bytes::from(self.random.bytes().to_vec());
            rival.log.push(body.clone());
            rival.owner.submit_wal(WalOp::Append { lsn: Lsn(rival.log.len() as u64), body });
        }
        if releases {
            rival.owner.release();
        }
        if pauses {
            rival.paused_until_us = self.now_us + self.random.u64() % 5_000_000;
        }
        if let Some(durable) = rival.durable.filter(|_| checkpoints) {
            let frames = rival.log[..durable].to_vec();
            self.later(index, Step::Checkpoint(frames));
        }
        while let Some((id, request)) = self.rivals[index].owner.poll_request(self.now_us) {
            self.later(index, Step::Land(Some(id), self.rivals[index].owner.log_store_of(id), request));
        }
    }

    fn take_events(&mut self, index: usize) {
        while let Some(event) = self.rivals[index].owner.poll_event() {
            match event {
                Event::Claimed => self.later(index, Step::Load),
                Event::Opened(opened) => {
                    self.rivals[index].log.extend(opened.frames.into_iter().map(|(_, body)| body));
                    self.promise(index, opened.next.0 as usize - 1);
                }
                Event::Wal(WalDone::Durable { through }) => self.promise(index, through.0 as usize),
                Event::Ended(End::Released | End::Lost | End::Lapsed | End::Overtaken { .. }) => {
                    self.rivals[index].durable = None
                }
                Event::Wal(WalDone::Written { .. } | WalDone::Free | WalDone::SpillWanted) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn promise(&mut self, index: usize, count: usize) {
        self.rivals[index].durable = Some(count);
        let log = &self.rivals[index].log[..count];
        assert!(log.iter().zip(&self.promised).all(|(own, other)| own == other), "two owners disagree about a frame");
        self.promised.extend_from_slice(&log[count.min(self.promised.len())..]);
    }
}

proptest! {
    #[test]
    fn all_owners_agree_on_one_log_and_never_answer_side_by_side(seed: u64) {
        let mut contest = Contest::new(seed);
        contest.add_rival();
        (0..1_000).for_each(|_| contest.tick());
        contest.is_calm = true;
        // Only the first of three stores may be lost for ever.
        contest.away = contest.away.filter(|index| *index == 0);
        (0..400).for_each(|_| contest.tick());
        contest.add_rival();
        let has_opened = (0..10_000).any(|_| {
            contest.tick();
            contest.rivals.last().unwrap().durable.is_some()
        });
        prop_assert!(has_opened);
        prop_assert_eq!(&contest.rivals.last().unwrap().log, &contest.promised);
    }
}
