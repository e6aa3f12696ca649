// SPDX-License-Identifier: Apache-2.0
//! For random records, partitions, interleavings, batches, epochs and crashes, a job equals its text as a batch query.
//!
//! `SQL_SEEDS=FROM..TO` selects other runs. The query reads the records that a plain model calls not late.

use super::driver::{Driver, options, query, spilling};
use super::records::{C, Dice, Record, SECOND, random_records};
use continuous::Options;
use std::collections::{BTreeMap, BTreeSet};

const DELAY_MS: u64 = 2000;
/// Longer than the disorder of any random record.
const LONG_DELAY_MS: u64 = 13_000;

#[derive(Clone, Copy)]
enum Late {
    /// The job uses no event time.
    Never,
    /// The source's delay is so long that no record is late.
    Delayed,
    /// The record's time is below its partition's watermark.
    Behind,
    /// The partition's watermark has reached the end of the record's first window. The numbers are seconds.
    Window { slide: i64, size: i64 },
    /// Only a record that is `Behind` can be late, and the job tells which are. The sessions must equal those of the rest.
    Session,
}

const TUMBLE_5: Late = Late::Window { slide: 5, size: 5 };

impl Late {
    fn offsets(self, records: &[Record]) -> BTreeSet<i64> {
        let is_late = |record: &&Record| {
            let earlier = records.iter().filter(|it| it.partition == record.partition && it.offset < record.offset);
            let Some(highest) = earlier.filter_map(|it| it.time).max() else { return false };
            let time = record.time.unwrap();
            let watermark = highest - DELAY_MS as i64 * 1000;
            match self {
                Late::Never | Late::Delayed => false,
                Late::Behind | Late::Session => time < watermark,
                Late::Window { slide, size } => {
                    let mut ends = (-100..100).map(|number| (number * slide + size) * SECOND);
                    ends.find(|end| *end > time).unwrap() <= watermark
                }
            }
        };
        records.iter().filter(is_late).map(|record| record.offset).collect()
    }
}

struct Run {
    driver: Driver,
    expected: Vec<String>,
    late: Vec<(usize, i64)>,
    /// The job had output before the end of its input.
    was_prompt: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Crash {
    Restores,
    /// The job has almost no memory.
    Spills,
    LosesState,
}

fn run(text: &str, rule: Late, seed: u64, crash: Crash) -> Run {
    let dice = &mut Dice(text.bytes().fold(seed, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())));
    let partition_count = 1 + dice.below(3);
    let delay_ms = if matches!(rule, Late::Delayed) { LONG_DELAY_MS } else { DELAY_MS };
    let budget = if crash == Crash::Spills { spilling(3000) } else { options().budget };
    let mut driver =
        Driver::new(text, delay_ms, Options { state_ttl_ms: Some(1), budget, ..options() }, partition_count);
    let read: Vec<usize> = driver.job.reads().iter().map(|read| read.input).collect();
    let mut tables: BTreeMap<_, _> = read.iter().map(|it| (*it, random_records(dice, *it, partition_count))).collect();
    let mut logs: Vec<(usize, Vec<Record>)> = Vec::new();
    for (table, records) in &tables {
        let of = |partition| records.iter().filter(|it| it.partition == partition).cloned().collect();
        logs.extend((0..partition_count as i32).map(|partition| (*table, of(partition))));
    }
    let lookups: Vec<_> = logs.extract_if(.., |(table, _)| *table == C).collect();
    let load = |driver: &mut Driver| {
        lookups.iter().flat_map(|(_, log)| log.chunks(17)).for_each(|records| driver.push(C, records));
    };
    load(&mut driver);

    let total: usize = logs.iter().map(|(_, log)| log.len()).sum();
    let mut crashes = vec![total / 2 + dice.below(total / 2), total / 4 + dice.below(total / 4)];
    let batch_max = [3, 10, 30][dice.below(3)];
    let epoch_max = 1 + dice.below(3);
    let mut positions = vec![0; logs.len()];
    let mut committed = positions.clone();
    while positions.iter().sum::<usize>() < total {
        let at = dice.below(logs.len());
        let (table, log) = &logs[at];
        let end = log.len().min(positions[at] + 1 + dice.below(batch_max));
        if end > positions[at] {
            driver.push(*table, &log[positions[at]..end]);
            positions[at] = end;
        }
        if dice.below(epoch_max) == 0 {
            driver.commit();
            committed = positions.clone();
        }
        if crashes.pop_if(|count| *count <= positions.iter().sum()).is_some() {
            if crash == Crash::LosesState {
                driver.state.clear();
            }
            driver.restart();
            load(&mut driver);
            positions = committed.clone();
        }
    }
    driver.commit();
    let was_prompt = !driver.result().is_empty();
    driver.drain();

    let mut late = Vec::new();
    for (table, records) in tables.iter_mut().filter(|(table, _)| **table != C) {
        let mut offsets = rule.offsets(records);
        if matches!(rule, Late::Session) {
            offsets.retain(|offset| driver.rejected_offsets().contains(offset));
        }

        records.retain(|record| !offsets.contains(&record.offset));
        late.extend(offsets.into_iter().map(|offset| (*table, offset)));
    }
    let expected = query(text, &tables).unwrap_or_else(|error| panic!("{error}\n{text}"));
    Run { driver, expected, late, was_prompt }
}

pub fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(seeds) = std::env::var("SQL_SEEDS") else { return usual };
    let (from, to) = seeds.split_once("..").expect("SQL_SEEDS is FROM..TO");
    from.parse().unwrap()..to.parse().unwrap()
}

fn check(rule: Late, text: &str) {
    for (seed, crash) in seeds(0..1).flat_map(|seed| [(seed, Crash::Restores), (seed, Crash::Spills)]) {
        let Run { mut driver, expected, late, was_prompt } = run(text, rule, seed, crash);
        let again = format!("{text}\nrepeat: SQL_SEEDS={seed}..{} cargo test continuous::oracle (in sql/)", seed + 1);
        let result = driver.result();
        let only = |rows: &[String], others: &[String]| rows.iter().find(|row| !others.contains(row)).cloned();
        let extra = only(&result, &expected);
        let missing = only(&expected, &result);
        assert!(result == expected, "only in the job: {extra:?}\nonly in the query: {missing:?}\n{again}");
        assert!(seed > 0 || was_prompt, "no output before the end: {again}");
        assert!(driver.rejects.iter().all(|reject| reject.is_late), "{:?}\n{again}", driver.rejects);
        let mut rejected: Vec<_> = driver.rejects.iter().map(|it| it.origin.map(|it| (it.0, it.2)).unwrap()).collect();
        rejected.sort_unstable();
        assert_eq!(rejected, late, "{again}");

        // The watermark has freed all that it can, and the clock frees the rest.
        let is_unbounded = matches!(rule, Late::Never)
            || ["ROWS", "UNBOUNDED", "lag(", "AS seen"].iter().any(|word| text.contains(word));
        if is_unbounded {
            driver.job.set_time(2);
            driver.commit();
        }
        assert!(driver.state.keys().all(|key| key == b"state/head/0"), "state remains: {again}");
        assert!(driver.commit().state.is_empty(), "{again}");
    }
}

const AGGREGATES: &str = "count(*), count(v), sum(v), min(s), max(v), avg(v), count(DISTINCT v), median(v), \
    stddev(v), bool_or(v > 15), sum(v + 1) FILTER (WHERE v < 9), last_value(v ORDER BY id), array_agg(id ORDER BY id)";

#[test]
fn filters_projections_unnests_and_unions_equal_the_query() {
    check(Late::Never, "WITH big AS (SELECT * FROM a WHERE v > 5) SELECT id * 2, upper(s), coalesce(k, -1) FROM big");
    check(
        Late::Never,
        "SELECT id, unnest(list), unnest([k, v]) FROM a UNION ALL SELECT k, 1, 2 FROM (SELECT * FROM b) x",
    );
    check(Late::Never, "SELECT a.id, u.x FROM a CROSS JOIN UNNEST(a.list) AS u(x) WHERE u.x > 0");
    check(Late::Never, "SELECT id, unnest(named_struct('p', k, 'q', s)) FROM a");
}

#[test]
fn tumbling_windows_equal_the_query() {
    let windows = "TUMBLE(a, ts, INTERVAL '5' SECOND)";
    check(TUMBLE_5, &format!("SELECT window_start, window_end, k, {AGGREGATES} FROM {windows} GROUP BY 1, 2, 3"));
    check(TUMBLE_5, &format!("SELECT window_end, count(*) FROM {windows} GROUP BY window_end HAVING sum(v) > 60"));
    check(
        TUMBLE_5,
        "WITH both_ AS (SELECT ts, s, k FROM a UNION ALL SELECT ts, s, k FROM b) \
         SELECT window_time, s, k, count(*) FROM TUMBLE(both_, ts, INTERVAL '5 seconds') GROUP BY window_time, s, k",
    );
}

/// Each function has a state of its own shape, which must survive the row format and the checkpoint.
#[test]
fn rarer_aggregates_equal_the_query() {
    let all = "approx_distinct(s), var_pop(v), corr(v, id), regr_slope(v, id), bit_xor(v), min(ts), sum(DISTINCT v), \
        count(DISTINCT s), avg(v::DECIMAL(9, 2)), sum(v::DECIMAL(9, 2)), first_value(s ORDER BY id DESC), max(list), \
        percentile_cont(v, 0.3), length(string_agg(s, ',')), array_sort(array_agg(DISTINCT v)), avg(DISTINCT v)";
    check(TUMBLE_5, &format!("SELECT {all} FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY window_end, k"));
    check(Late::Never, &format!("SELECT id % 30, {all} FROM a GROUP BY id % 30"));
    for frame in ["ROWS 4 PRECEDING", "ROWS UNBOUNDED PRECEDING"] {
        let calls = "median(v) OVER w, stddev(v) OVER w, array_agg(v) OVER w, avg(v) OVER w";
        check(Late::Behind, &format!("SELECT id, {calls} FROM a WINDOW w AS (PARTITION BY k ORDER BY ts, id {frame})"));
    }
}

#[test]
fn hopping_windows_equal_the_query() {
    check(
        Late::Delayed,
        "SELECT window_start, window_end, s, count(*), max(v) \
         FROM HOP(a, ts, INTERVAL '2' SECOND, INTERVAL '5' SECOND) GROUP BY window_start, window_end, s",
    );
}

#[test]
fn sessions_equal_the_query() {
    let sessions = "SESSION(a, ts, INTERVAL '2' SECOND)";
    check(Late::Session, &format!("SELECT window_start, window_end, k, {AGGREGATES} FROM {sessions} GROUP BY 1, 2, 3"));
    check(
        Late::Delayed,
        &format!(
            "SELECT window_start AS began, count(*) FROM {sessions} WHERE v > 12 GROUP BY began, window_end \
             HAVING window_end > window_start + INTERVAL '2' SECOND"
        ),
    );
}

#[test]
fn windows_over_the_results_of_windows_equal_the_query() {
    let over = |inner: &str| {
        format!(
            "WITH counts AS (SELECT window_time AS t, k, count(*) AS n FROM {inner} GROUP BY window_time, k) \
             SELECT window_start, sum(n), max(n) FROM TUMBLE(counts, t, INTERVAL '10' SECOND) GROUP BY window_start"
        )
    };
    check(TUMBLE_5, &over("TUMBLE(a, ts, INTERVAL '5' SECOND)"));
    check(Late::Session, &over("SESSION(a, ts, INTERVAL '2' SECOND)"));
}

#[test]
fn rolling_aggregates_equal_the_query() {
    check(
        Late::Behind,
        "SELECT id, sum(v) OVER w, max(s) OVER w, count(*) FILTER (WHERE v > 9) OVER w FROM a \
         WINDOW w AS (PARTITION BY k ORDER BY ts, id DESC ROWS BETWEEN 2 PRECEDING AND CURRENT ROW)",
    );
    check(
        Late::Behind,
        "SELECT id, avg(v) OVER w, max(v) OVER w, count(DISTINCT v) OVER w FROM a \
         WINDOW w AS (PARTITION BY s ORDER BY ts RANGE BETWEEN INTERVAL '4' SECOND PRECEDING AND CURRENT ROW)",
    );
    check(
        Late::Behind,
        "SELECT id, sum(v) OVER (ORDER BY ts), \
         count(v) OVER (PARTITION BY k ORDER BY ts, id ROWS UNBOUNDED PRECEDING) FROM a",
    );
}

#[test]
fn long_hops_equal_the_query() {
    let hops = "HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '120' SECOND)";
    check(
        Late::Delayed,
        &format!("SELECT window_end, count(*), max(v) FROM {hops} WHERE v > 15 GROUP BY window_end, k > 2"),
    );
}

#[test]
fn deduplication_lag_and_ranks_equal_the_query() {
    let order = "OVER (PARTITION BY k ORDER BY ts, id)";
    check(Late::Behind, &format!("SELECT id FROM (SELECT *, row_number() {order} AS seen FROM a) x WHERE seen = 1"));
    check(Late::Behind, &format!("SELECT id, lag(s) {order}, lag(v, 2, -1) {order} FROM a"));
    let latest = "row_number() OVER (PARTITION BY k ORDER BY ts DESC, id)";
    check(Late::Never, &format!("SELECT k, id FROM (SELECT *, {latest} AS n FROM a) x WHERE n = 1"));
    let counts = "SELECT window_end, k, count(*) AS total FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY 1, 2";
    for (function, ties) in [("row_number", ", k"), ("rank", ""), ("dense_rank", "")] {
        let rank = format!("{function}() OVER (PARTITION BY window_end ORDER BY total DESC{ties})");
        check(TUMBLE_5, &format!("SELECT * FROM (SELECT *, {rank} AS n FROM ({counts}) x) y WHERE n <= 2"));
    }
}

#[test]
fn an_event_time_inside_a_struct_serves_every_operator() {
    check(TUMBLE_5, "SELECT window_end, count(*) FROM TUMBLE(nested, meta.ts, INTERVAL '5' SECOND) GROUP BY 1");
    check(Late::Session, "SELECT window_end, k FROM SESSION(nested, meta.ts, INTERVAL '2' SECOND) GROUP BY 1, 2");
    check(Late::Behind, "SELECT id, lag(v) OVER (ORDER BY meta.ts, id) FROM nested");
    let within = "n.meta.ts BETWEEN a.ts AND a.ts + INTERVAL '2' SECOND";
    check(Late::Behind, &format!("SELECT a.id, n.id FROM a FULL JOIN nested n ON a.k = n.k AND {within}"));
}

#[test]
fn updating_results_equal_the_query() {
    check(Late::Never, &format!("SELECT k, {AGGREGATES} FROM a GROUP BY k"));
    check(Late::Never, "SELECT s, k, sum(v) FROM a GROUP BY k, s HAVING count(*) % 2 = 0");
    check(Late::Never, "SELECT count(*), max(ts) FROM a");
    check(Late::Never, "SELECT DISTINCT k, s FROM a");
}

#[test]
fn interval_joins_equal_the_query() {
    let within = "b.ts BETWEEN a.ts - INTERVAL '1' SECOND AND a.ts + INTERVAL '3' SECOND";
    check(Late::Behind, &format!("SELECT a.id, a.list, b.id, b.s FROM a JOIN b ON a.k = b.k AND {within}"));
    check(Late::Behind, &format!("SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k AND a.v > b.v AND {within}"));
    check(
        Late::Behind,
        "SELECT x.id, y.id FROM a x, a y WHERE x.k = y.k AND y.ts > x.ts AND x.ts > y.ts - INTERVAL '2' SECOND",
    );
    for (time, kind) in [("a.ts", "LEFT"), ("b.ts", "INNER")] {
        check(
            Late::Behind,
            &format!(
                "WITH pairs AS (SELECT {time} AS t, b.v FROM a {kind} JOIN b ON a.k = b.k AND {within}) \
                 SELECT window_start, count(*), sum(v) FROM TUMBLE(pairs, t, INTERVAL '1' SECOND) GROUP BY 1"
            ),
        );
    }
}

#[test]
fn window_joins_equal_the_query() {
    for kind in ["INNER", "LEFT", "RIGHT", "FULL"] {
        check(
            TUMBLE_5,
            &format!(
                "SELECT x.window_start, x.id, y.id FROM TUMBLE(a, ts, INTERVAL '5' SECOND) x \
                 {kind} JOIN TUMBLE(b, ts, INTERVAL '5' SECOND) y \
                 ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end"
            ),
        );
    }
}

#[test]
fn joins_with_a_ttl_equal_the_query() {
    check(Late::Never, "SELECT a.id, b.id FROM a JOIN b USING (k, v)");
    check(Late::Never, "SELECT a.id, b.id FROM a JOIN b ON (a.v IS NOT DISTINCT FROM b.v) AND a.id < b.id");
}

#[test]
fn lookups_equal_the_query() {
    let table = "c FOR SYSTEM_TIME AS OF PROCTIME()";
    check(Late::Never, &format!("SELECT a.id, x.s, x._headers FROM a JOIN {table} AS x ON a.k = x._key"));
    check(
        Late::Never,
        &format!("SELECT a.id, c.id FROM a LEFT JOIN {table} ON a.k = c._key AND c.v > 6 AND a.v < c.v"),
    );
    check(
        TUMBLE_5,
        &format!(
            "SELECT window_start, c.s, count(*) FROM TUMBLE(a, ts, INTERVAL '5' SECOND) \
             LEFT JOIN {table} ON CAST(a.k AS TEXT) = c._key GROUP BY window_start, c.s"
        ),
    );
}

#[test]
fn nexmark_queries_without_windows_equal_the_query() {
    check(Late::Never, "SELECT auction, bidder, price, `datetime`, extra FROM bid");
    check(Late::Never, "SELECT auction, bidder, 0.908 * price AS price, dateTime, extra FROM bid");
    check(Late::Never, "SELECT auction, price FROM bid WHERE MOD(auction, 3) = 0");
    check(
        Late::Never,
        "SELECT P.name, P.city, P.state, A.id FROM auction AS A INNER JOIN person AS P ON A.seller = P.id \
         WHERE A.category = 10 AND (P.state = 'OR' OR P.state = 'ID' OR P.state = 'CA')",
    );
    check(
        Late::Never,
        "SELECT auction, DATE_FORMAT(dateTime, 'yyyy-MM-dd') AS `day`, count(*) AS total_bids, \
         count(*) FILTER (WHERE price < 5) AS rank1_bids, \
         count(*) FILTER (WHERE price >= 5 AND price < 15) AS rank2_bids, \
         min(price) AS min_price, max(price) AS max_price, avg(price) AS avg_price, sum(price) AS sum_price \
         FROM bid GROUP BY auction, DATE_FORMAT(dateTime, 'yyyy-MM-dd')",
    );
    check(
        Late::Never,
        "SELECT auction, bidder, price, B.dateTime, B.extra, itemName, A.dateTime, seller, category \
         FROM bid AS B INNER JOIN auction AS A ON B.auction = A.id WHERE A.category = 10",
    );
}

#[test]
fn nexmark_queries_with_windows_equal_the_query() {
    let counts = "SELECT auction, count(*) AS num, window_start AS starttime, window_end AS endtime \
        FROM TABLE(HOP(TABLE bid, DESCRIPTOR(dateTime), INTERVAL '2' SECOND, INTERVAL '10' SECOND)) \
        GROUP BY auction, window_start, window_end";
    check(
        Late::Delayed,
        &format!(
            "SELECT AuctionBids.auction, AuctionBids.num FROM ({counts}) AS AuctionBids JOIN ( \
             SELECT max(CountBids.num) AS maxn, CountBids.starttime, CountBids.endtime FROM ({counts}) AS CountBids \
             GROUP BY CountBids.starttime, CountBids.endtime) AS MaxBids \
             ON AuctionBids.starttime = MaxBids.starttime AND AuctionBids.endtime = MaxBids.endtime \
             AND AuctionBids.num >= MaxBids.maxn"
        ),
    );
    let tumble = |table: &str| format!("TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(dateTime), INTERVAL '10' SECOND))");
    check(
        Late::Delayed,
        &format!(
            "SELECT B.auction, B.price, B.bidder, B.dateTime, B.extra FROM bid B JOIN ( \
             SELECT MAX(price) AS maxprice, window_end AS dateTime FROM {} GROUP BY window_start, window_end) B1 \
             ON B.price = B1.maxprice WHERE B.dateTime BETWEEN B1.dateTime - INTERVAL '10' SECOND AND B1.dateTime",
            tumble("bid")
        ),
    );
    check(
        Late::Window { slide: 10, size: 10 },
        &format!(
            "SELECT P.id, P.name, P.starttime FROM ( \
             SELECT id, name, window_start AS starttime, window_end AS endtime FROM {} \
             GROUP BY id, name, window_start, window_end) P JOIN ( \
             SELECT seller, window_start AS starttime, window_end AS endtime FROM {} \
             GROUP BY seller, window_start, window_end) A \
             ON P.id = A.seller AND P.starttime = A.starttime AND P.endtime = A.endtime",
            tumble("person"),
            tumble("auction")
        ),
    );
    check(
        Late::Session,
        "SELECT B.bidder, count(*) AS bid_count, SESSION_START(B.dateTime, INTERVAL '3' SECOND) AS starttime, \
         SESSION_END(B.dateTime, INTERVAL '3' SECOND) AS endtime \
         FROM bid B GROUP BY B.bidder, SESSION(B.dateTime, INTERVAL '3' SECOND)",
    );
}

#[test]
fn a_job_that_loses_its_state_differs_from_the_query() {
    for (rule, text) in [
        (Late::Delayed, "SELECT window_end, count(*) FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY 1"),
        (Late::Delayed, "SELECT window_end, k, count(*) FROM SESSION(a, ts, INTERVAL '2' SECOND) GROUP BY 1, 2"),
        (Late::Delayed, "SELECT id, count(*) OVER (ORDER BY ts, id ROWS 3 PRECEDING) FROM a"),
        (Late::Never, "SELECT k, count(*) FROM a GROUP BY k"),
        (Late::Never, "SELECT a.id, b.id FROM a JOIN b USING (k, v)"),
    ] {
        let Run { driver, expected, .. } = run(text, rule, 0, Crash::LosesState);
        assert_ne!(driver.result(), expected, "{text}");
    }
}
