// SPDX-License-Identifier: Apache-2.0
//! Every query that no operator runs is refused, with the reason and an alternative.

use super::driver::{OPTIONS, compile};
use continuous::{Options, Refusal};

/// Each line has a query, words of the reason, and words of the alternative.
const REFUSALS: &str = "
SELECT id FROM a ORDER BY id | ORDER BY | when you query
SELECT id FROM a LIMIT 3 | LIMIT | when you query
SELECT * FROM (SELECT id, row_number() OVER (ORDER BY v) AS n FROM a) x WHERE n < 3 | top-N | max()
SELECT sum(v) OVER (ORDER BY id) FROM a | event time | WATERMARK
SELECT sum(v) OVER (ORDER BY ts DESC) FROM a | event time | ascending
SELECT sum(v) OVER (ORDER BY ts ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM a | ends at that row | CURRENT ROW
SELECT bool_and(v > 1) OVER (ORDER BY ts ROWS 3 PRECEDING) FROM a | cannot forget | HOP
SELECT sum(DISTINCT v) OVER (ORDER BY ts ROWS 3 PRECEDING) FROM a | cannot forget | HOP
SELECT max(n) FROM (SELECT k, count(*) AS n FROM a GROUP BY k) x | cannot feed an aggregate | materialized view
SELECT x.k FROM b JOIN (SELECT k FROM a GROUP BY k) x ON x.k = b.k | cannot feed a join | FOR SYSTEM_TIME
SELECT k FROM a GROUP BY k UNION ALL SELECT k FROM b | cannot feed UNION ALL | window
SELECT count(*) FROM a GROUP BY k | needs k | Select every
SELECT k, count(*) FROM a GROUP BY ROLLUP (k) | ROLLUP | one job for each
SELECT string_agg(s, ',' ORDER BY id) FROM a | string_agg | array_agg
SELECT a.id FROM a JOIN b ON a.k = b.k | forever | state_ttl
SELECT a.id FROM a JOIN b ON a.k = b.k AND b.ts > a.ts | forever | BETWEEN
SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k | never knows | BETWEEN
SELECT a.id FROM a FULL JOIN b ON a.ts = b.ts | inner and left | Swap
SELECT a.id FROM a, b | every two records | a.id = b.id
SELECT id FROM a WHERE k IN (SELECT k FROM b) | subquery | join
SELECT id FROM a WHERE ts > now() - INTERVAL '1' HOUR | now() | _timestamp
SELECT current_date FROM a | current_date() | _timestamp
SELECT sum(random()) FROM a | random() | _offset
SELECT 1 | must read a topic | compacted
SELECT * FROM generate_series(1, 3) | only topics | Write
SELECT id FROM view | keep changing | FOR SYSTEM_TIME
SELECT a.id FROM a JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = b.k | not compacted | cleanup.policy
SELECT a.id FROM a JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = c.k | only by the key | _key
SELECT a.id FROM a JOIN c FOR SYSTEM_TIME AS OF a.ts ON a.k = c._key | current value | PROCTIME
SELECT id FROM c FOR SYSTEM_TIME AS OF PROCTIME() | cannot feed the output | right side
SELECT window_end FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '101' SECOND) | more than 100 windows | longer slide
SELECT window_end FROM HOP(a, ts, INTERVAL '2' SECOND, INTERVAL '1' SECOND) | no window | slide first
SELECT window_end FROM TUMBLE(a, ts, INTERVAL '1' MONTH) | no fixed length | days
SELECT window_end FROM TUMBLE((SELECT * FROM a), ts, INTERVAL '1' DAY) | name a table | WITH
SELECT id FROM SESSION(a, ts, INTERVAL '1' DAY) | groups by window_start | subquery
WITH x AS (SELECT to_timestamp(v) AS t FROM a) SELECT * FROM TUMBLE(x, t, INTERVAL '1' DAY) | event time | WATERMARK
DELETE FROM a | only a query | SELECT
";

#[test]
fn a_refusal_gives_the_reason_and_an_alternative() {
    let mut faults = Vec::new();
    for line in REFUSALS.trim().lines() {
        let [text, because, instead] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        match compile(text, 0, &OPTIONS).err() {
            Some(Refusal::Unsupported { reason, alternative })
                if reason.contains(because) && alternative.contains(instead) => {}
            other => faults.push(format!("{text}: {other:?}")),
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn a_view_needs_groups() {
    let refusal = compile("SELECT id FROM a", 0, &Options { is_view: true, ..OPTIONS }).err().unwrap();
    assert!(refusal.to_string().ends_with("Use CREATE SINK."), "{refusal}");
}

#[test]
fn a_wrong_text_is_told_from_a_wrong_query() {
    assert!(matches!(compile("SELEKT 1", 0, &OPTIONS), Err(Refusal::Syntax(_))));
    for text in ["SELECT nothing FROM a", "SELECT * FROM TUMBLE(a)", "SELECT * FROM TUMBLE(a, ts, INTERVAL '0' DAY)"] {
        assert!(matches!(compile(text, 0, &OPTIONS), Err(Refusal::Invalid(_))), "{text}");
    }
}
