// SPDX-License-Identifier: Apache-2.0
//! Checks that concurrent histories of the six requests are linearizable, while leaders die and disks are wiped.
//!
//! Each key has its own history, and each write has its own length, which stands for its contents.

use super::*;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use storage::bucket::store::UploadStep;
use todc_utils::{Action, History, Specification, WGLChecker};

const OPERATIONS_PER_KEY: usize = 16;
/// Before the first fault, and after each kill and each start.
const OPERATIONS_PER_PHASE: usize = 80;

#[derive(Clone, Debug)]
enum Operation {
    /// `is_done` is `None` without an answer.
    Create {
        len: u64,
        is_done: Option<bool>,
    },
    Set(Option<u64>),
    Read(Option<u64>),
}

struct Key;

impl Specification for Key {
    type State = Option<u64>;
    type Operation = Operation;

    fn init() -> Option<u64> {
        None
    }

    fn apply(operation: &Operation, state: &Option<u64>) -> (bool, Option<u64>) {
        match *operation {
            Operation::Create { len, is_done } => (is_done != Some(state.is_some()), state.or(Some(len))),
            Operation::Set(len) => (true, len),
            Operation::Read(len) => (len == *state, *state),
        }
    }
}

/// Each operation comes with the times of its call and its response.
fn is_linearizable(operations: &[(usize, usize, Operation)]) -> bool {
    let mut actions = BTreeMap::new();
    for (process, (called, answered, operation)) in operations.iter().enumerate() {
        actions.insert((called, process), (process, Action::Call(operation.clone())));
        actions.insert((answered, process), (process, Action::Response(operation.clone())));
    }
    WGLChecker::<Key>::is_linearizable(History::from_actions(actions.into_values().collect()))
}

/// Returns the operation and whether it was answered, or `None` if it has neither shown nor changed anything.
fn perform(store: &ReplicatedStore, number: usize) -> Option<(Operation, bool)> {
    let prefix = format!("{}/", number / OPERATIONS_PER_KEY);
    let key = format!("{prefix}key");
    let [kind, size] = secrets::random::bytes();
    let len = number as u64 + if size < 64 { 70_000 } else { 0 };
    let parts = vec![data(len as usize)];
    let request = match kind % 8 {
        0 | 1 => Request::Create { key, parts },
        2 => Request::Overwrite { key, parts },
        3 => Request::Delete { keys: vec![key] },
        4 => {
            let step = |step| ask_once(store, Request::Upload { key: key.clone(), step });
            let Ok(Answer::Receipt(upload)) = step(UploadStep::Begin) else { return None };
            let part = UploadStep::Part { upload: upload.clone(), index: 0, parts };
            let Ok(Answer::Receipt(receipt)) = step(part) else { return None };
            Request::Upload { key, step: UploadStep::Finish { upload, receipts: vec![receipt] } }
        }
        5 => Request::List { prefix, after: None },
        _ => get(&key),
    };
    let answer = ask_once(store, request.clone()).ok();
    let operation = match (request, &answer) {
        (Request::Create { .. }, _) => {
            Operation::Create { len, is_done: answer.as_ref().map(|it| *it == Answer::Done) }
        }
        (Request::Upload { .. }, Some(Answer::Missing)) | (Request::Get { .. } | Request::List { .. }, None) => {
            return None;
        }
        (Request::Overwrite { .. } | Request::Upload { .. }, _) => Operation::Set(Some(len)),
        (Request::Delete { .. }, _) => Operation::Set(None),
        (_, Some(Answer::Listed(listed))) => Operation::Read(listed.first().map(|(_, len)| *len)),
        (_, Some(Answer::Object { bytes, .. })) if *bytes == data(bytes.len()) => {
            Operation::Read(Some(bytes.len() as u64))
        }
        (_, Some(Answer::Missing)) => Operation::Read(None),
        (request, _) => panic!("a wrong answer to {request:?}"),
    };
    Some((operation, answer.is_some()))
}

#[test]
fn histories_are_linearizable_while_leaders_die_and_lose_their_disks() {
    let mut cluster = Cluster::found(None);
    let clients = [(); 2].map(|()| ReplicatedStore::connect(cluster.options()).unwrap());
    let clock = AtomicUsize::new(0);
    let numbers = AtomicUsize::new(0);
    let answer_count = AtomicUsize::new(0);
    let histories = Mutex::new(BTreeMap::<usize, Vec<_>>::new());
    let wait_for_answers = || {
        let wanted = answer_count.load(SeqCst) + OPERATIONS_PER_PHASE;
        until(|| answer_count.load(SeqCst) >= wanted);
    };
    let run_client = |store, is_over: &dyn Fn() -> bool| {
        while !is_over() {
            let number = numbers.fetch_add(1, SeqCst);
            let called = clock.fetch_add(1, SeqCst);
            let Some((operation, is_answered)) = perform(store, number) else { continue };
            // A write without an answer may take effect at any later time.
            let answered = if is_answered { clock.fetch_add(1, SeqCst) } else { usize::MAX };
            answer_count.fetch_add(is_answered.into(), SeqCst);
            histories.lock().entry(number / OPERATIONS_PER_KEY).or_default().push((called, answered, operation));
        }
    };
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            for fault in [Cluster::kill, Cluster::wipe, Cluster::kill] {
                wait_for_answers();
                let leader = cluster.wait_for_voters(&[0, 1, 2]);
                fault(&mut cluster, leader);
                wait_for_answers();
                cluster.start(leader);
            }
        });
        std::thread::scope(|inner| {
            for store in clients.iter().chain(&clients) {
                inner.spawn(|| run_client(store, &|| faults.is_finished()));
            }
        });
    });
    for (number, mut history) in histories.into_inner() {
        let last = match ask(&clients[0], get(&format!("{number}/key"))) {
            Answer::Object { object_len, .. } => Some(object_len),
            _ => None,
        };
        history.push((usize::MAX - 2, usize::MAX - 1, Operation::Read(last)));
        assert!(is_linearizable(&history), "{history:#?}");
    }
}

#[test]
fn the_checker_finds_a_stale_read_and_a_second_winner() {
    let create = |len| Operation::Create { len, is_done: Some(true) };
    assert!(is_linearizable(&[(0, 3, create(1)), (1, 2, Operation::Read(None))]));
    assert!(!is_linearizable(&[(0, 1, create(1)), (2, 3, Operation::Read(None))]));
    assert!(!is_linearizable(&[(0, 3, create(1)), (1, 2, create(2))]));
}
