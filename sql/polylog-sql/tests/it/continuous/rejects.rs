// SPDX-License-Identifier: Apache-2.0
//! A job leaves out no row unseen, and stops with a reason at its bounds.

use super::driver::{Driver, at, options, query};
use super::records::{A, B, C, Record, SECOND};
use continuous::{Options, Stop};
use std::collections::BTreeMap;

const COUNTS: &str = "SELECT window_end, count(*) FROM TUMBLE(a, ts, INTERVAL '10' SECOND) GROUP BY 1";

fn in_partition(partition: i32, seconds: &[i64]) -> Vec<Record> {
    seconds.iter().map(|second| Record { partition, ..at(&[(*second, 0, 0)]).remove(0) }).collect()
}

#[test]
fn only_the_records_of_its_own_partition_make_a_record_late() {
    let mut driver = Driver::new(COUNTS, 0, options(), 2);
    driver.push(A, &in_partition(0, &[1, 15, 2]));
    assert_eq!((driver.job.partition_watermark(A, 0), driver.job.watermark()), (Some(15_000), None));
    driver.push(A, &in_partition(1, &[3, 10]));
    driver.commit();
    assert_eq!((driver.result(), driver.rejected_offsets()), (vec!["00:10 2".to_owned()], vec![2]));
    assert!(driver.rejects[0].is_late && driver.rejects[0].reason.contains("1970-01-01 00:00:02"));
}

#[test]
fn a_record_that_idleness_made_late_is_rejected_also_after_a_restart() {
    let mut driver = Driver::new(COUNTS, 0, options(), 2);
    driver.push(A, &in_partition(0, &[1, 15]));
    driver.job.set_idle(A, 1, true);
    driver.commit();
    assert_eq!(driver.result(), ["00:10 1"]);
    driver.restart();
    driver.push(A, &in_partition(1, &[3, 12]));
    driver.job.set_idle(A, 0, true);
    driver.job.set_idle(A, 1, true);
    assert!(driver.commit().rows.is_empty(), "windows stay open while all partitions are idle");
    driver.drain();
    assert_eq!(driver.result(), ["00:10 1", "00:20 2"]);
    assert_eq!(driver.rejected_offsets(), [3]);
}

#[test]
fn unusable_event_times_are_rejected_and_move_no_watermark() {
    let times = [None, Some(3601 * SECOND), Some(i64::MAX), Some(i64::MIN), Some(SECOND)];
    let records: Vec<Record> =
        times.into_iter().zip(0..).map(|(time, offset)| Record { time, offset, ..Record::default() }).collect();
    let hops = "SELECT window_end FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '2' SECOND) GROUP BY 1";
    for text in [COUNTS, hops, "SELECT window_end FROM SESSION(a, ts, INTERVAL '1' SECOND) GROUP BY 1"] {
        let mut driver = Driver::plain(text);
        driver.job.set_time(0);
        driver.push(A, &records);
        driver.commit();
        assert_eq!((driver.rejected_offsets(), driver.job.watermark()), (vec![0, 1, 2, 3], Some(1000)));
        for (reject, words) in driver.rejects.iter().zip(["no event time", "hour ahead", "hour ahead", "years 1 to"]) {
            assert!(!reject.is_late && reject.reason.contains(words), "{reject:?}");
        }
        assert!(query(text, &BTreeMap::from([(A, records.clone())])).is_err(), "a query fails, and does not panic");
    }
    let mut filter = Driver::plain("SELECT id FROM a");
    filter.push(A, &records);
    assert!(filter.commit().rejects.is_empty(), "a job that uses no event time takes every record");
}

#[test]
fn a_record_that_fails_an_expression_is_rejected_alone() {
    let records = at(&[(1, 1, 5), (2, 1, 0), (3, 1, 2), (4, 1, 0), (5, 1, 1)]);
    let tumble = "TUMBLE(a, ts, INTERVAL '10' SECOND)";
    for (text, expected) in [
        ("SELECT 10 / v FROM a", &["10", "2", "5"][..]),
        ("SELECT id FROM a WHERE 10 / v > 2", &["3", "5"]),
        ("SELECT id FROM a WHERE 9223372036854775807 + (1 - v) > 0", &["1", "3", "5"]),
        ("SELECT count(*), sum(10 / v) FROM a", &["3 17"]),
        (&format!("SELECT count(*) FROM {tumble} GROUP BY window_end, 10 / v > 0"), &["3"]),
        ("SELECT sum(10 / v) OVER (ORDER BY ts ROWS 1 PRECEDING) FROM a", &["15", "2", "7"]),
        (
            "SELECT a.id FROM a LEFT JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = c._key AND c.v / a.v > 1",
            &["1", "3", "5"],
        ),
    ] {
        let mut driver = Driver::plain(text);
        if text.contains("JOIN c") {
            driver.push(C, &at(&[(0, 1, 3)]));
        }
        driver.push(A, &records);
        driver.drain();
        assert_eq!(driver.result(), expected, "{text}");
        assert_eq!(driver.rejected_offsets(), [2, 4], "{text}");
        let reason = driver.rejects[0].reason.to_lowercase();
        assert!(reason.contains("divide by zero") || reason.contains("overflow"), "{reason}");
    }
}

#[test]
fn a_computed_row_that_fails_an_expression_is_rejected_with_its_values() {
    let options = Options { state_ttl_ms: Some(1000), ..options() };
    for (text, expected, row) in [
        ("SELECT k, 10 / sum(v)::bigint FROM a GROUP BY k", "2 2", r#"{"k":1,"sum(a.v)":0}"#),
        ("SELECT x.k, y.v FROM a x JOIN a y ON x.k = y.k AND x.v / y.v = 1", "2 5", r#"{"k":1,"v":0,"k_3":1,"v_4":0}"#),
    ] {
        let mut driver = Driver::new(text, 0, options.clone(), 1);
        driver.push(A, &at(&[(1, 1, 0), (2, 2, 5)]));
        driver.commit();
        assert_eq!(driver.result(), [expected]);
        let [reject] = driver.rejects.as_slice() else { panic!("{:?}", driver.rejects) };
        assert_eq!((reject.origin, reject.row.as_deref()), (None, Some(row)));
    }
}

#[test]
fn a_job_stops_when_its_state_is_full() {
    let records = at(&(0..2000).map(|key| (1, key, 0)).collect::<Vec<_>>());
    for text in [
        "SELECT k, count(*) FROM a GROUP BY k",
        "SELECT k, count(*) FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY k, window_end",
        "SELECT k, count(*) FROM SESSION(a, ts, INTERVAL '5' SECOND) GROUP BY k, window_end",
        "SELECT count(*) OVER (ORDER BY ts) FROM a",
        "SELECT a.id FROM a JOIN b ON a.ts = b.ts",
    ] {
        let mut driver = Driver::new(text, 0, Options { budget: spill::Budget::new(10_000, None), ..options() }, 1);
        assert_eq!(driver.try_push(A, &records), Err(Stop::StateFull { bytes_max: 10_000 }), "{text}");
    }
}

#[test]
fn a_join_that_explodes_stops_at_the_bound_of_its_output() {
    let text = "SELECT a.id, wide FROM a JOIN (SELECT k, repeat(s, 50000) AS wide FROM b) b ON a.k = b.k";
    let mut driver = Driver::new(
        text,
        0,
        Options { state_ttl_ms: Some(1), budget: spill::Budget::new(20 << 20, None), ..options() },
        1,
    );
    driver.push(B, &at(&[(1, 1, 0); 100]));
    assert_eq!(driver.try_push(A, &at(&[(1, 1, 0); 1000])), Err(Stop::OutputFull { bytes_max: 64 << 20 }));
    assert!(driver.job.pending_bytes() < 70 << 20, "the whole result has 10 GB");
}

#[test]
fn a_record_is_late_only_for_the_hopping_windows_that_have_closed() {
    for size in [3, 300] {
        let hops = format!("HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '{size}' SECOND)");
        let mut driver = Driver::plain(&format!("SELECT window_end, sum(v) FROM {hops} GROUP BY 1"));
        driver.push(A, &at(&[(9, 0, 1), (11, 0, 10)]));
        driver.push(A, &at(&[(10, 0, 100)]));
        driver.drain();
        assert_eq!(driver.result()[..3], ["00:10 1", "00:11 1", "00:12 111"]);
        assert_eq!(driver.rejected_offsets(), [10]);
    }
}

#[test]
fn a_record_is_late_only_for_a_session_that_has_closed() {
    let mut driver =
        Driver::plain("SELECT k, window_start, count(*) FROM SESSION(a, ts, INTERVAL '10' SECOND) GROUP BY 1, 2");
    driver.push(A, &at(&[(0, 1, 0), (5, 2, 0), (9, 1, 0), (18, 1, 0)]));
    // Inside an open session; beside a closed one; a new session; a new session that would have closed.
    driver.push(A, &at(&[(2, 1, 0), (14, 2, 0), (12, 3, 0), (1, 4, 0)]));
    driver.drain();
    assert_eq!(driver.result(), ["1 00:00 4", "2 00:05 1", "3 00:12 1"]);
    assert_eq!(driver.rejected_offsets(), [14, 1]);
}

#[test]
fn an_epoch_whose_output_exceeds_memory_comes_in_parts() {
    let budget = super::spilling(1 << 20);
    let mut driver =
        Driver::new("SELECT id, repeat('x', 1000000) FROM a", 0, Options { budget: budget.clone(), ..options() }, 1);
    (10..30).for_each(|second| driver.push(A, &at(&[(second, 0, 0)])));
    assert!(budget.disk_bytes() > 8 << 20);
    let rows =
        driver.commit().rows.into_iter().flat_map(|rows| super::driver::lines(&rows.batch.project(&[0]).unwrap()));
    assert!(rows.eq((10..30).map(|id| id.to_string())));
}
