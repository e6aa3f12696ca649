// SPDX-License-Identifier: Apache-2.0
//! Every query that no operator runs is refused, with the reason and an alternative.

use super::driver::{compile, options};
use continuous::{Options, Refusal};

/// Each line has a query, words of the reason, and words of the alternative.
const REFUSALS: &str = "
SELECT id FROM a ORDER BY id | ORDER BY | when you query
SELECT id FROM a LIMIT 3 | LIMIT | when you query
SELECT sum(v) OVER (ORDER BY id) FROM a | event time | WATERMARK
SELECT sum(v) OVER (ORDER BY ts DESC) FROM a | event time | ascending
SELECT sum(v) OVER (ORDER BY ts ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM a | ends at that row | CURRENT ROW
SELECT bool_and(v > 1) OVER (ORDER BY ts ROWS 3 PRECEDING) FROM a | cannot forget | HOP
SELECT sum(DISTINCT v) OVER (ORDER BY ts ROWS 3 PRECEDING) FROM a | cannot forget | HOP
SELECT k, count(*) FROM a GROUP BY ROLLUP (k) | ROLLUP | one job for each
SELECT string_agg(s, ',' ORDER BY id) FROM a | string_agg | array_agg
SELECT a.id FROM a, b | every two records | a.id = b.id
SELECT id FROM a WHERE k IN (SELECT k FROM b) | subquery | join
SELECT id FROM a WHERE ts > now() - INTERVAL '1' HOUR | now() | _timestamp
SELECT current_date FROM a | current_date() | _timestamp
SELECT sum(random()) FROM a | random() | _offset
SELECT 1 | must read a topic | compacted
SELECT * FROM generate_series(1, 3) | only topics | Write
SELECT a.id FROM a JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = b.k | not compacted | cleanup.policy
SELECT a.id FROM a JOIN c FOR SYSTEM_TIME AS OF a.ts ON a.k = c._key | current value | PROCTIME
SELECT id FROM c FOR SYSTEM_TIME AS OF PROCTIME() | cannot feed the output | right side
SELECT window_end FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '101' SECOND) | more than 100 windows | longer slide
SELECT window_end FROM HOP(a, ts, INTERVAL '2' SECOND, INTERVAL '1' SECOND) | no window | slide first
SELECT window_end FROM TUMBLE(a, ts, INTERVAL '1' MONTH) | no fixed length | days
SELECT window_end FROM TUMBLE((SELECT * FROM a), ts, INTERVAL '1' DAY) | name a table | WITH
SELECT id FROM SESSION(a, ts, INTERVAL '1' DAY) | groups by window_start | subquery
WITH x AS (SELECT to_timestamp(v) AS t FROM a) SELECT * FROM TUMBLE(x, t, INTERVAL '1' DAY) | event time | WATERMARK
SELECT id, row_number() OVER (ORDER BY v) FROM a | all ranks | n <= 10
SELECT id, lead(v) OVER (ORDER BY ts) FROM a | lead() | lag
SELECT k, lag(v) OVER (ORDER BY ts) FROM d | keeps changing | GROUP BY
SELECT k FROM c EXCEPT SELECT k FROM d | EXCEPT | left join
SELECT d.k FROM d JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON d.k = c.k | never takes a row back | without FOR
SELECT a.k FROM a JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.k < c.k | equality | _key
SELECT count(*) FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '1' HOUR) | GROUP BY window | longer slide
SELECT max(window_end) FROM HOP(a, ts, INTERVAL '1' MINUTE, INTERVAL '1' DAY) GROUP BY window_end | window | bounds
SELECT 1 FROM HOP(a, ts, INTERVAL '1 min', INTERVAL '1 day') WHERE window_end > ts GROUP BY window_end | HOP | bounds
SELECT window_end FROM TUMBLE(a, ts, INTERVAL '5' MINUTE, 'Europe/Berlin') | whole hours | zone
DELETE FROM a | only a query | SELECT
";

#[test]
fn a_refusal_gives_the_reason_and_an_alternative() {
    let mut faults = Vec::new();
    for line in REFUSALS.trim().lines() {
        let [text, because, instead] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        match compile(text, 0, &options()).err() {
            Some(Refusal::Unsupported { reason, alternative })
                if reason.contains(because) && alternative.contains(instead) => {}
            other => faults.push(format!("{text}: {other:?}")),
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn a_view_needs_groups() {
    let refusal = compile("SELECT id FROM a", 0, &Options { is_view: true, ..options() }).err().unwrap();
    assert!(refusal.to_string().ends_with("Use CREATE SINK."), "{refusal}");
}

#[test]
fn a_wrong_text_is_told_from_a_wrong_query() {
    assert!(matches!(compile("SELEKT 1", 0, &options()), Err(Refusal::Syntax(_))));
    for text in ["SELECT nothing FROM a", "SELECT * FROM TUMBLE(a)", "SELECT * FROM TUMBLE(a, ts, INTERVAL '0' DAY)"] {
        assert!(matches!(compile(text, 0, &options()), Err(Refusal::Invalid(_))), "{text}");
    }
}

#[test]
fn state_that_expires_never_feeds_a_step_that_takes_rows_back() {
    for text in [
        "SELECT k FROM d",
        "SELECT max(n) FROM (SELECT k, count(*) AS n FROM a GROUP BY k) x",
        "SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k",
    ] {
        let refusal = compile(text, 0, &Options { state_ttl_ms: Some(1), ..options() }).err().unwrap();
        assert!(refusal.to_string().contains("Leave state_ttl out"), "{refusal}");
    }
}

#[test]
fn a_join_without_a_bound_and_a_result_without_a_key_give_a_notice() {
    for (text, words) in [("SELECT a.id FROM a JOIN b ON a.k = b.k", "forever"), ("SELECT v FROM d", "no key")] {
        assert!(compile(text, 0, &options()).unwrap().notices().any(|notice| notice.contains(words)), "{text}");
    }
}
