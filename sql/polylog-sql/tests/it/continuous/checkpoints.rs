// SPDX-License-Identifier: Apache-2.0
//! Checkpoints stay small and readable, or say that they are not.

use super::driver::{Driver, State, at, compile, entries, options, query};
use super::records::{A, Dice, random_records};
use continuous::Stop;
use std::collections::BTreeMap;
use std::path::Path;

const SUMS: &str = "SELECT k, sum(v) FROM TUMBLE(a, ts, INTERVAL '1' HOUR) GROUP BY window_end, k";

/// Between them, these use every operator's chunks and the usual accumulators.
const GOLDEN: [&str; 2] = [
    "SELECT x.window_end, x.k, n, mean, kinds, middle, latest, y.id FROM ( \
     SELECT window_end, k, count(*) AS n, avg(v) AS mean, count(DISTINCT s) AS kinds, median(v) AS middle, \
     last_value(s ORDER BY id) AS latest FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY 1, 2) x \
     LEFT JOIN a y ON x.k = y.k AND y.ts BETWEEN x.window_end AND x.window_end + INTERVAL '4' SECOND",
    "WITH sessions AS (SELECT window_end AS t, s, sum(v) AS total, min(s) AS word \
     FROM SESSION(a, ts, INTERVAL '2' SECOND) GROUP BY window_end, s), \
     rolling AS (SELECT word, max(total) OVER (PARTITION BY s ORDER BY t ROWS 2 PRECEDING) AS best FROM sessions) \
     SELECT word, sum(best), count(*) FROM rolling GROUP BY word",
];

/// Each key and each value follows its length in four bytes.
fn packed(state: &State) -> Vec<u8> {
    let parts = state.iter().flat_map(|(key, value)| [key, value]);
    parts.flat_map(|part| [&(part.len() as u32).to_be_bytes(), part.as_slice()].concat()).collect()
}

fn unpacked(mut bytes: &[u8]) -> State {
    let mut part = || {
        let (length, rest) = bytes.split_first_chunk()?;
        let part;
        (part, bytes) = rest.split_at(u32::from_be_bytes(*length) as usize);
        Some(part.to_vec())
    };
    std::iter::from_fn(|| part().zip(part())).collect()
}

/// After a failure, raise the format's number in `checkpoint.rs`, say so in the changelog, and write new files.
#[test]
fn a_job_continues_from_the_checkpoints_of_the_first_release() {
    let records = random_records(&mut Dice(1), A, 1);
    for (number, text) in GOLDEN.iter().enumerate() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/it/continuous/testdata/state-{number}.bin"));
        let mut driver = Driver::new(text, 13_000, options(), 1);
        for records in records[..80].chunks(40) {
            driver.push(A, records);
            driver.commit();
        }
        if std::env::var_os("POLYLOG_GOLDEN_WRITE").is_some() {
            std::fs::write(&path, packed(&driver.state)).unwrap();
        }
        driver.state = unpacked(&std::fs::read(&path).unwrap());
        driver.restart();
        driver.push(A, &records[80..]);
        driver.drain();
        assert_eq!(driver.result(), query(text, &BTreeMap::from([(A, records.clone())])).unwrap(), "{text}");
    }
}

#[test]
fn state_of_the_first_release_stops_a_job_whose_cast_now_rounds() {
    let text = SUMS.replace("sum(v)", "sum(CAST(v / 2.0::float8 AS INT))");
    let mut driver = Driver::plain(&text);
    driver.push(A, &at(&[(1, 1, 1)]));
    driver.commit();
    let mut state = driver.state.clone();
    let head = state.get_mut(&b"state/head/0"[..]).unwrap();
    *head = String::from_utf8_lossy(head).replace(r#""format":2"#, r#""format":1"#).into_bytes();
    let stop = compile(&text, 0, &options()).unwrap().restore(entries(state, &options().budget)).unwrap_err();
    assert!(stop.to_string().contains("now follows PostgreSQL"), "{stop}");
}

#[test]
fn a_checkpoint_of_another_format_or_schema_stops_the_job_and_offers_a_replay() {
    let mut driver = Driver::plain(SUMS);
    driver.push(A, &at(&[(1, 1, 1)]));
    driver.commit();
    let restore = |text: &str, change: &dyn Fn(&mut State)| {
        let mut state = driver.state.clone();
        change(&mut state);
        compile(text, 0, &options()).unwrap().restore(entries(state, &options().budget))
    };
    let head = || b"state/head/0".to_vec();
    assert_eq!(restore(SUMS, &|state| drop(state.insert(b"offsets".to_vec(), vec![1]))), Ok(()));
    for (result, words) in [
        (restore(&SUMS.replace("sum(v)", "avg(v)"), &|_| {}), "the query needs"),
        (restore(SUMS, &|state| drop(state.insert(head(), br#"{"format":99}"#.to_vec()))), "format 99"),
        (restore(SUMS, &|state| drop(state.remove(&head()))), "missing or damaged"),
        (restore(SUMS, &|state| drop(state.pop_first())), "missing or damaged"),
        (restore(SUMS, &|state| state.first_entry().unwrap().get_mut().truncate(300)), "missing or damaged"),
    ] {
        let stop = result.unwrap_err();
        assert!(matches!(stop, Stop::Mismatch(_)) && stop.to_string().contains(words), "{stop}");
        assert!(stop.to_string().contains("replay"));
    }
}

#[test]
fn an_epoch_writes_its_changes_and_a_base_bounds_their_sum() {
    let size = |state: &State| state.values().map(Vec::len).sum::<usize>();
    for text in [SUMS, "SELECT k, sum(v) FROM a GROUP BY k"] {
        let mut driver = Driver::plain(text);
        driver.push(A, &at(&(0..500).map(|key| (1, key, 1)).collect::<Vec<_>>()));
        driver.commit();
        let base = size(&driver.state);
        let mut written = 0;
        for key in 0..100 {
            driver.push(A, &at(&[(1, key, 1)]));
            written +=
                driver.commit().state.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum::<usize>();
            assert!(size(&driver.state) < 5 * base, "{text}");
        }
        assert!(written < 100 * base / 4, "{written} bytes for a base of {base}: {text}");
        assert!(driver.commit().state.is_empty());
    }
}

#[test]
fn a_key_that_changes_twice_in_its_first_epoch_survives_a_restart() {
    let mut driver = Driver::plain("SELECT id, sum(v) OVER (ORDER BY ts) FROM a");
    (1..4).for_each(|second| driver.push(A, &at(&[(second, 1, 1)])));
    driver.commit();
    driver.restart();
    driver.drain();
    assert_eq!(driver.result(), ["1 1", "2 2", "3 3"]);
}

#[test]
fn a_slow_join_keeps_few_chunks() {
    let mut driver = Driver::plain("SELECT a.id FROM a JOIN b ON a.ts = b.ts");
    for second in 0..200 {
        driver.push(A, &at(&[(second, 0, 0)]));
        driver.commit();
    }
    assert!(driver.state.len() < 10, "{} entries", driver.state.len());
}

#[test]
fn a_row_of_over_a_megabyte_survives_a_restart() {
    let mut driver = Driver::plain("SELECT k, length(max(repeat(s, v))), count(*) FROM a GROUP BY k");
    driver.push(A, &at(&[(1, 1, 1_000_000)]));
    driver.commit();
    driver.restart();
    driver.push(A, &at(&[(2, 1, 2)]));
    driver.commit();
    assert_eq!(driver.result(), ["1 2000000 2"]);
}
