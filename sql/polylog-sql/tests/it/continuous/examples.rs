// SPDX-License-Identifier: Apache-2.0
//! Results worked out by hand. Jobs and queries share their lowering, so the oracle cannot see a fault in it.

use super::driver::{Driver, at, compile, lines, options, query};
use super::records::{A, B, C, Record, batch_of};
use continuous::{Job, Options};
use datafusion::prelude::SessionContext;
use std::collections::BTreeMap;

fn assert_both_give(text: &str, records: &[Record], expected: &[&str]) {
    let mut driver = Driver::plain(text);
    driver.push(A, records);
    driver.drain();
    assert_eq!(driver.result(), expected, "as a job: {text}");
    assert_eq!(query(text, &BTreeMap::from([(A, records.to_vec())])).unwrap(), expected, "as a query: {text}");
}

#[test]
fn windows_are_half_open_and_aligned_to_1970() {
    assert_both_give(
        "SELECT window_start, window_time, count(*) FROM TUMBLE(a, ts, INTERVAL '10' SECOND) GROUP BY 1, 2",
        &at(&[(-1, 0, 0), (3, 0, 0), (9, 0, 0), (10, 0, 0)]),
        &["00:00 00:09.999 2", "00:10 00:19.999 1", "1969-12-31T23:59:50 1969-12-31T23:59:59.999 1"],
    );
    assert_both_give(
        "SELECT HOP_END(ts, INTERVAL '2' SECOND, INTERVAL '5' SECOND), sum(v) FROM a \
         GROUP BY HOP(ts, INTERVAL '2' SECOND, INTERVAL '5' SECOND)",
        &at(&[(10, 0, 1), (11, 0, 10)]),
        &["00:11 1", "00:13 11", "00:15 11"],
    );
}

#[test]
fn a_session_belongs_to_one_key_and_takes_a_record_exactly_one_gap_later() {
    assert_both_give(
        "SELECT k, window_start, window_end, count(*) \
         FROM TABLE(SESSION(TABLE a PARTITION BY k, DESCRIPTOR(ts), INTERVAL '5' SECOND)) GROUP BY k, 2, 3",
        &at(&[(0, 1, 0), (5, 1, 0), (8, 2, 0), (11, 1, 0)]),
        &["1 00:00 00:10 2", "1 00:11 00:16 1", "2 00:08 00:13 1"],
    );
}

#[test]
fn functions_take_the_spellings_of_flink() {
    let text = "SELECT `k`=`v`, 2 * MOD(v + 1, 3), DATE_FORMAT(ts, 'yyyy-MM-dd HH:mm:ss') FROM `a`";
    assert_both_give(text, &at(&[(61, 4, 4)]), &["true 4 1970-01-01 00:01:01"]);
}

#[test]
fn a_window_appears_once_when_the_watermark_reaches_its_end() {
    let text = "SELECT window_end, count(*) FROM TUMBLE(a, ts, INTERVAL '10' SECOND) GROUP BY 1";
    let mut driver = Driver::new(text, 2000, options(), 1);
    driver.push(A, &at(&[(1, 0, 0), (11, 0, 0)]));
    assert!(driver.commit().rows.is_empty());
    driver.push(A, &at(&[(12, 0, 0)]));
    assert_eq!(driver.job.watermark(), Some(10_000));
    assert_eq!(driver.commit().rows.len(), 1);
    assert_eq!(driver.result(), ["00:10 1"]);
}

#[test]
fn a_left_join_shows_a_row_without_a_match_when_the_watermark_passes_its_interval() {
    let mut driver = Driver::plain(
        "SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND",
    );
    driver.push(A, &at(&[(1, 1, 0), (2, 2, 0), (50, 9, 0)]));
    driver.push(B, &at(&[(6, 1, 0), (7, 3, 0)]));
    driver.commit();
    assert_eq!(driver.result(), ["1 6"]);
    driver.push(B, &at(&[(8, 3, 0)]));
    driver.commit();
    assert_eq!(driver.result(), ["1 6", "2 null"]);
}

#[test]
fn a_view_writes_one_upsert_for_each_changed_key_and_a_tombstone_when_having_turns_false() {
    let text = "SELECT max(v), k FROM a GROUP BY k HAVING max(v) < 10";
    let mut driver = Driver::new(text, 0, Options { is_view: true, ..options() }, 1);
    assert_eq!(driver.job.key_columns(), Some(&[1][..]));
    let mut changes = |records: &[(i64, i64, i64)]| {
        driver.push(A, &at(records));
        driver.commit().rows.iter().map(|rows| (rows.is_deletion, lines(&rows.batch).join(", "))).collect::<Vec<_>>()
    };
    assert_eq!(changes(&[(1, 1, 2), (2, 1, 3), (3, 2, 50)]), [(false, "3 1".to_owned())]);
    assert_eq!(changes(&[(4, 1, 1), (5, 2, 60)]), []);
    assert_eq!(changes(&[(6, 1, 10)]), [(true, "3 1".to_owned())]);
}

#[test]
fn a_new_key_without_values_has_null_results_beside_an_old_key() {
    let mut driver = Driver::plain("SELECT k, sum(v), max(v) FROM a GROUP BY k");
    driver.push(A, &at(&[(1, 1, 5)]));
    driver.commit();
    driver.push(A, &[Record { key: Some(2), ..Record::default() }]);
    driver.push(A, &at(&[(2, 1, 6)]));
    driver.commit();
    assert_eq!(driver.result(), ["1 11 6", "2 null null"]);
}

/// DataFusion 54's own `min` fails this test, so the oracle cannot check it.
#[test]
fn a_frame_whose_last_value_has_left_has_no_minimum() {
    let mut driver = Driver::plain("SELECT id, min(nullif(v, 0)) OVER (ORDER BY ts ROWS 1 PRECEDING) FROM a");
    driver.push(A, &at(&[(1, 1, 5), (2, 1, 0), (3, 1, 0), (4, 1, 7), (5, 1, 8)]));
    driver.drain();
    assert_eq!(driver.result(), ["1 5", "2 5", "3 null", "4 7", "5 7"]);
}

#[test]
fn a_view_of_windows_has_the_window_in_its_key() {
    for windows in ["TUMBLE(a, ts, INTERVAL '5' SECOND)", "SESSION(a, ts, INTERVAL '5' SECOND)"] {
        let text = format!("SELECT count(*), k, window_end FROM {windows} GROUP BY window_start, window_end, k");
        assert_eq!(
            compile(&text, 0, &Options { is_view: true, ..options() }).unwrap().key_columns(),
            Some(&[2, 1][..])
        );
    }
}

#[test]
fn state_expires_by_the_clock() {
    let options = Options { state_ttl_ms: Some(1000), ..options() };
    let mut counts = Driver::new("SELECT k, count(*) FROM a GROUP BY k", 0, options.clone(), 1);
    for (now_ms, records) in [(0, &[(1, 1, 0), (2, 2, 0)][..]), (900, &[(3, 1, 0)]), (1500, &[(4, 1, 0), (5, 2, 0)])] {
        counts.job.set_time(now_ms);
        counts.push(A, &at(records));
        counts.commit();
    }
    assert_eq!(counts.result(), ["1 3", "2 1"]);

    let mut join = Driver::new("SELECT a.id, b.id FROM a JOIN b USING (k)", 0, options, 1);
    for (now_ms, table, second) in [(0, A, 1), (900, A, 2), (1500, B, 3)] {
        join.job.set_time(now_ms);
        join.push(table, &at(&[(second, 1, 0)]));
    }
    join.commit();
    assert_eq!(join.result(), ["2 3"]);
}

#[test]
fn a_lookup_sees_the_current_value_of_a_key() {
    let mut driver = Driver::plain(
        "SELECT a.id, c.v FROM a LEFT JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = c._key AND c.v < 9",
    );
    for (second, value) in [(1, Some(5)), (2, Some(50)), (3, Some(6)), (4, None)] {
        driver.push(C, &[Record { offset: second, key: Some(7), value, ..Record::default() }]);
        driver.push(A, &at(&[(second, 7, 0)]));
    }
    assert!(driver.commit().state.is_empty());
    assert_eq!(driver.result(), ["1 5", "2 null", "3 6", "4 null"]);
}

#[test]
fn a_job_reads_only_the_columns_that_it_needs_and_can_move_between_threads() {
    fn sendable<T: Send>(value: T) -> T {
        value
    }
    let text =
        "SELECT window_end, count(*) FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '5' SECOND) WHERE v > 1 GROUP BY 1";
    let job: Job = sendable(compile(text, 0, &options()).unwrap());
    let columns = batch_of(A, &[]).project(&job.reads()[0].projection).unwrap().schema();
    assert_eq!(columns.fields().iter().map(|field| field.name()).collect::<Vec<_>>(), ["v", "ts"]);
}

#[tokio::test]
async fn an_overflow_fails_a_query_and_constants_still_fold() {
    let context = SessionContext::new();
    continuous::register(&context);
    context.register_batch("a", batch_of(A, &at(&[(1, 1, i64::MAX)]))).unwrap();
    for sum in ["9223372036854775807 + 1", "v + k", "-v - 2", "(SELECT max(v * 2) FROM a)"] {
        let error = context.sql(&format!("SELECT {sum} FROM a")).await.unwrap().collect().await.unwrap_err();
        assert!(error.to_string().contains("verflow"), "{sum}: {error}");
    }
    let plan = context.sql("SELECT k + 1 FROM a WHERE _offset > 2 * 5 + 1 GROUP BY k + 1 LIMIT 1 + 1").await.unwrap();
    let plan = plan.into_optimized_plan().unwrap().to_string();
    assert!(plan.contains("a._offset > Int64(11)") && plan.contains("fetch=2"), "{plan}");
}

#[test]
fn a_day_in_a_time_zone_has_23_or_25_hours_when_the_clock_changes_and_closes_at_its_midnight() {
    // Midnight in Berlin before 29 March and 25 October 2026.
    let [spring, autumn] = [1_774_738_800, 1_792_879_200];
    let seconds = [spring, spring + 23 * 3600 - 1, spring + 23 * 3600, autumn, autumn + 25 * 3600 - 1];
    let records = at(&seconds.map(|second| (second, 0, 0)));
    let days = "TUMBLE(a, ts, INTERVAL '1' DAY, 'Europe/Berlin')";
    let expected = [
        "2026-03-28T23:00:00 2026-03-29T22:00:00 2",
        "2026-03-29T22:00:00 2026-03-30T22:00:00 1",
        "2026-10-24T22:00:00 2026-10-25T23:00:00 2",
    ];
    assert_both_give(
        &format!("SELECT window_start, window_end, count(*) FROM {days} GROUP BY 1, 2"),
        &records,
        &expected,
    );
    for bound in ["window_start", "window_end"] {
        let mut driver = Driver::plain(&format!("SELECT count(*) FROM {days} GROUP BY {bound}"));
        driver.push(A, &records[..2]);
        assert!(driver.commit().rows.is_empty());
        driver.push(A, &records[2..3]);
        driver.commit();
        assert_eq!(driver.result(), ["2"]);
    }
    let hops = "SELECT window_end FROM HOP(a, ts, INTERVAL '1' DAY, INTERVAL '2' DAY, 'Asia/Kolkata') GROUP BY 1";
    assert_both_give(hops, &records[..1], &["2026-03-29T18:30:00", "2026-03-30T18:30:00"]);
}
