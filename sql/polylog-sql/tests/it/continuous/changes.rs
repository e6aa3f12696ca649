// SPDX-License-Identifier: Apache-2.0
//! Random jobs over random changes equal their text as a batch query, through crashes and spills.
//!
//! `SQL_SEEDS=FROM..TO` adds other runs.

use super::driver::{Driver, at, options, query, spilling};
use super::oracle::seeds;
use super::records::{A, C, D, Dice, Record, SECOND};
use continuous::Options;
use std::collections::BTreeMap;

fn pick<'a>(dice: &mut Dice, choices: &[&'a str]) -> &'a str {
    choices[dice.below(choices.len())]
}

/// A relation with the columns `k` and `v`, both `BIGINT`.
fn relation(dice: &mut Dice, depth: usize) -> String {
    if depth == 0 {
        return format!("(SELECT k, v FROM {})", pick(dice, &["a", "c", "d", "d"]));
    }
    let x = relation(dice, depth - 1);
    let other_depth = dice.below(depth);
    let y = relation(dice, other_depth);
    let aggregates = [
        "count(*)",
        "count(v)",
        "sum(v)",
        "min(v)",
        "max(v)",
        "count(DISTINCT v)",
        "sum(DISTINCT v)",
        "floor(avg(v))",
        "sum(v) FILTER (WHERE k > 3)",
        "4 * sum(v::FLOAT8 / 4)",
        "100 * avg(v::DECIMAL(9, 2))",
        "median(v)",
        "first_value(v ORDER BY k, v)",
        "bool_and(v > 2)::INT",
        "length(max(repeat('x', v % 5)))",
    ];
    let aggregate = format!("CAST({} AS BIGINT)", pick(dice, &aggregates));
    let key = pick(dice, &["k", "k % 3", "v"]);
    match dice.below(12) {
        0 => format!("(SELECT k, nullif(v, 4) AS v FROM {x} x WHERE (k + v) % 3 > 0)"),
        1..=3 => {
            let having = pick(dice, &["", "", "HAVING count(*) % 3 > 0"]);
            format!(
                "(SELECT g AS k, r AS v FROM (SELECT {key} AS g, {aggregate} AS r FROM {x} x GROUP BY 1 {having}) x)"
            )
        }
        4..=6 => {
            let kind = pick(dice, &["INNER", "LEFT", "RIGHT", "FULL"]);
            let conditions =
                ["x.k = y.k", "x.v = y.k", "x.v = y.v", "x.k = y.k AND x.v < y.v", "(x.k IS NOT DISTINCT FROM y.k)"];
            let columns = ["x.k, y.v", "y.k, x.v", "x.k, y.k AS v", "coalesce(x.k, y.k) AS k, x.v + y.v AS v"];
            format!("(SELECT {} FROM {x} x {kind} JOIN {y} y ON {})", pick(dice, &columns), pick(dice, &conditions))
        }
        7 => format!("(SELECT k, v FROM {x} x UNION {} SELECT k, v FROM {y} y)", pick(dice, &["", "ALL"])),
        8 => format!(
            "(SELECT x.k, x.v + y.r AS v FROM {x} x CROSS JOIN (SELECT {aggregate} AS r FROM {y} y) y WHERE y.r <> 7)"
        ),
        9 => format!("(SELECT k, v FROM {x} x ORDER BY v DESC, k LIMIT 4)"),
        _ => {
            let (function, order) =
                [("row_number", "v DESC, k"), ("rank", "v"), ("dense_rank", "v DESC")][dice.below(3)];
            let ranked =
                format!("(SELECT k, v, {function}() OVER (PARTITION BY {key} ORDER BY {order}) AS n FROM {x} x)");
            let value = pick(dice, &["v", "n::BIGINT"]);
            format!(
                "(SELECT k, {value} AS v FROM {ranked} x WHERE {})",
                pick(dice, &["n = 1", "n < 3", "n BETWEEN 2 AND 3"])
            )
        }
    }
}

/// Each round writes records, of which one key can reach both partitions, and ends with a comparison.
fn check(seed: u64) {
    let dice = &mut Dice(seed);
    let depth = 1 + dice.below(3);
    let text = format!("SELECT k, v FROM {} x", relation(dice, depth));
    let again = format!("{text}\nrepeat: SQL_SEEDS={seed}..{} cargo test continuous::changes (in sql/)", seed + 1);
    let budget = if seed % 8 == 7 { spilling(4000) } else { options().budget };
    let mut driver = Driver::new(&text, 0, Options { budget, ..options() }, 2);
    let mut tables: BTreeMap<usize, Vec<Record>> = driver.job.reads().iter().map(|it| (it.input, Vec::new())).collect();
    for deletion_share in [2, 4, 9] {
        let mut logs = Vec::new();
        for (table, records) in &mut tables {
            let start = records.len();
            for offset in start as i64..start as i64 + if *table == A { 8 } else { 30 } {
                let value = (dice.below(10) >= deletion_share).then(|| dice.below(10) as i64);
                let key = Some(dice.below(12) as i64).filter(|key| *key < 11);
                records.push(Record {
                    partition: dice.below(2) as i32,
                    offset,
                    time: Some(offset * SECOND),
                    key,
                    value,
                });
            }
            let of =
                |partition| Vec::from_iter(records[start..].iter().filter(|it| it.partition == partition).cloned());
            logs.extend([(*table, of(0)), (*table, of(1))]);
        }
        let mut committed = logs.clone();
        let mut steps_to_crash = dice.below(20) as i64;
        while !logs.is_empty() {
            let at = dice.below(logs.len());
            let (table, log) = &mut logs[at];
            let batch: Vec<Record> = log.drain(..log.len().min(1 + dice.below(8))).collect();
            if batch.is_empty() {
                logs.remove(at);
            } else {
                driver.push(*table, &batch);
            }
            if dice.below(3) == 0 {
                driver.commit();
                committed = logs.clone();
            }
            if steps_to_crash == 0 {
                driver.restart();
                logs = committed.clone();
            }
            steps_to_crash -= 1;
        }
        driver.commit();
        assert_eq!(
            driver.result(),
            query(&text, &tables).unwrap_or_else(|error| panic!("{error}\n{again}")),
            "{again}"
        );
        assert_eq!(driver.rejects, [], "{again}");
    }
}

#[test]
fn random_jobs_over_random_changes_equal_the_query() {
    // `cargo xtask test` names a single seed, and one random job would show little.
    seeds(0..0).chain(0..80).for_each(check);
}

fn deletion(offset: i64, key: i64) -> Record {
    Record { offset, key: Some(key), ..Record::default() }
}

#[test]
fn a_huge_or_infinite_float_leaves_a_sum_without_a_trace() {
    let mut driver = Driver::plain("SELECT sum(CASE v WHEN 0 THEN 'inf'::FLOAT8 ELSE power(10::FLOAT8, v) END) FROM d");
    driver.push(D, &at(&[(1, 1, 300), (2, 2, -1), (3, 3, 0)]));
    driver.commit();
    assert_eq!(driver.result(), ["inf"]);
    driver.push(D, &[deletion(4, 1), deletion(5, 3)]);
    driver.commit();
    assert_eq!(driver.result(), ["0.1000"]);
}

#[test]
fn an_update_that_changes_no_result_writes_no_row_and_an_emptied_table_leaves_no_state() {
    let mut driver = Driver::plain("SELECT d.k, max(c.v) > 3 FROM d JOIN c ON c.k = d.k GROUP BY d.k");
    [C, D].into_iter().for_each(|table| driver.push(table, &at(&[(1, 1, 5)])));
    driver.commit();
    driver.push(C, &at(&[(2, 1, 6)]));
    assert!(driver.commit().rows.is_empty());
    assert_eq!(driver.result(), ["1 true"]);
    [C, D].into_iter().for_each(|table| driver.push(table, &[deletion(3, 1)]));
    driver.job.set_time(61_000);
    driver.job.mark_caught_up();
    driver.commit();
    assert_eq!((driver.result().len(), driver.job.state_bytes(), driver.state.len()), (0, 0, 1));
}

#[test]
fn a_replaced_view_keeps_its_state_only_if_the_steps_before_that_state_are_equal() {
    for (table, name) in [(A, "a"), (D, "d")] {
        let text = format!("SELECT k, sum(v) FROM {name} WHERE v > 0 GROUP BY k HAVING sum(v) > 5");
        let mut driver = Driver::new(&text, 0, Options { is_view: true, ..options() }, 1);
        driver.push(table, &at(&[(1, 1, 3), (2, 2, 9)]));
        driver.commit();
        assert!(driver.replace(&text.replace("v > 0", "v > 4")).is_err());
        assert!(driver.replace(&text.replace("sum(v)", "sum(k)")).is_err());
        driver.replace(&text.replace("> 5", "< 5").replace("k, sum", "k, 2 * sum")).unwrap();
        driver.push(table, &at(&[(3, 3, 1)]));
        driver.commit();
        assert_eq!(driver.result(), ["1 6", "3 2"]);
    }
}

#[test]
fn a_large_map_is_compacted_over_several_epochs_and_survives_a_restart_in_between() {
    let text =
        "SELECT count(*), sum(length(wide)) FROM (SELECT k, max(repeat('x', 1000 + v)) AS wide FROM a GROUP BY k) x";
    let mut driver = Driver::plain(text);
    for epoch in 0..150 {
        driver.push(A, &at(&Vec::from_iter((0..40).map(|key| (1, epoch % 25 * 40 + key, epoch / 25)))));
        let written: usize = driver.commit().state.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum();
        assert!(written < 250_000, "epoch {epoch} writes {written} bytes");
        assert!(driver.state.values().map(Vec::len).sum::<usize>() < 5_000_000);
        if epoch % 27 == 0 {
            driver.restart();
        }
    }
    assert_eq!(driver.result(), ["1000 1005000"]);
}
