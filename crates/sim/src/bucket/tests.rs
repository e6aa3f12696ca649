// SPDX-License-Identifier: Apache-2.0
//! Shows that the simulated store commits the faults that its knobs name.

use super::*;
use bytes::Bytes;

const LONG_US: u64 = 100_000_000;

fn bucket(seed: u64, knobs: Knobs) -> SimBucket {
    SimBucket::new(Clock::default(), Rng::new(seed), Knobs { latency_us: 1, ..knobs })
}

fn create() -> Request {
    Request::Create { key: "a/1".into(), parts: vec![Bytes::from_static(b"bytes")] }
}

fn ask(bucket: &SimBucket, node: usize, request: Request) -> Outcome {
    let mut port = bucket.port(node);
    port.send(StoreRequestId(1), request);
    bucket.clock.advance_to(port.next_due_us().expect("every request gets an outcome"));
    port.poll_outcome().expect("the outcome is due").1
}

/// The number of objects now, and after every request has landed.
fn counts(bucket: &SimBucket) -> (usize, usize) {
    let now = bucket.list("a/").len();
    bucket.clock.advance_to(LONG_US);
    (now, bucket.list("a/").len())
}

#[test]
fn a_request_lands_after_its_sender_died() {
    let bucket = bucket(1, Knobs::default());
    bucket.port(0).send(StoreRequestId(1), create());
    assert_eq!(counts(&bucket), (0, 1));
    assert_eq!(ask(&bucket, 0, create()), Ok(Answer::Taken));
}

#[test]
fn a_put_that_timed_out_has_landed_or_lands_later_or_never_lands() {
    let outcome = |seed| {
        let bucket = bucket(seed, Knobs { timeout_one_in: 1, ..Knobs::default() });
        assert!(ask(&bucket, 0, create()).is_err());
        counts(&bucket)
    };
    assert_eq!((0..30).map(outcome).collect::<BTreeSet<_>>(), [(1, 1), (0, 1), (0, 0)].into());
}

#[test]
fn a_repeated_delete_removes_a_later_object_of_the_same_name() {
    let bucket = bucket(1, Knobs { repeat_one_in: 1, ..Knobs::default() });
    assert_eq!(ask(&bucket, 0, Request::Delete { keys: vec!["a/1".into()] }), Ok(Answer::Done));
    bucket.heal();
    assert_eq!(ask(&bucket, 0, create()), Ok(Answer::Done));
    assert_eq!(counts(&bucket), (1, 0));
}

#[test]
fn a_cut_stops_one_node_alone() {
    let bucket = bucket(1, Knobs::default());
    bucket.cut_until(0, LONG_US);
    assert!(ask(&bucket, 0, create()).is_err());
    assert_eq!(ask(&bucket, 1, create()), Ok(Answer::Done));
}
