// SPDX-License-Identifier: Apache-2.0
//! Maintenance keeps every row, shrinks the folder, and spares readers and other writers.

use super::*;
use ::tables::{Reach, TableError};
use std::time::SystemTime;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn maintenance_keeps_every_row_and_shrinks_the_folder() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    let mut early_reader = Vec::new();
    for round in 0..24 {
        lake.write_numbers(round * 2..round * 2 + 2);
        catch_up(&mut keeper);
        keeper.merge(Reach::Recent).unwrap();
        if round == 3 {
            early_reader = files(&keeper);
        }
        assert!(keeper.table().manifests().unwrap().len() < 8);
    }
    assert_eq!(keeper.table().metadata.snapshots().len(), 20);
    let mut rival = lake.open();
    assert!(keeper.merge(Reach::All { today: 20_001 }).unwrap());
    assert!(!keeper.merge(Reach::All { today: 20_001 }).unwrap());
    assert_eq!(rival.merge(Reach::All { today: 20_001 }), Err(TableError::Overtaken));
    assert_eq!((files(&keeper).len(), keeper.status().records_out), (1, 48));

    let counts = || (lake.names("metadata").len(), lake.names("data").len());
    let before = counts();
    keeper.sweep(SystemTime::now() + 23 * HOUR).unwrap();
    assert_eq!(counts(), before);
    // The next writer has written its data file, and has not committed yet.
    let in_flight = lake.path("data/in-flight.parquet");
    std::fs::write(&in_flight, "").unwrap();
    keeper.sweep(SystemTime::now() + 25 * HOUR).unwrap();
    assert!(in_flight.exists());
    assert!(early_reader.iter().all(|path| !PathBuf::from(path).exists()));
    assert!(counts().0 < before.0 * 2 / 3 && counts().1 < before.1, "{before:?} became {:?}", counts());
    lake.assert_numbers(48);
    lake.assert_like_the_log(&[("*", "true"), ("n", "n > 40 AND _partition = 1")]);
}

#[test]
fn an_old_file_stays_for_a_day_after_the_last_version_that_needed_it() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    lake.write_numbers(0..2);
    catch_up(&mut keeper);
    let read_until_now = files(&keeper);
    for path in [lake.names("metadata"), lake.names("data")].concat() {
        let file = File::open(path).unwrap();
        file.set_modified(file.metadata().unwrap().modified().unwrap() - 100 * HOUR).unwrap();
    }
    lake.write_numbers(2..4);
    catch_up(&mut keeper);
    assert!(keeper.merge(Reach::All { today: 20_001 }).unwrap());
    (0..20).for_each(|_| keeper.commit().unwrap());
    keeper.sweep(SystemTime::now()).unwrap();
    assert!(PathBuf::from(&read_until_now[0]).exists());
    keeper.sweep(SystemTime::now() + 25 * HOUR).unwrap();
    assert_eq!(lake.names("data").len(), 1);
    lake.assert_numbers(4);
}

#[test]
fn each_day_gets_its_file_and_no_time_is_too_strange() {
    let lake = Lake::new();
    lake.send(
        "PATCH",
        "/v1/topics/t",
        json!({ "settings": { "message.timestamp.after.max.ms": i64::MAX.to_string() } }),
    );
    let times = [0, DAY_MS - 1, DAY_MS, -1, 1, 20_000 * DAY_MS];
    let numbered = times.iter().enumerate();
    lake.write_to(
        0,
        numbered.map(|(n, time)| NewRecord { timestamp_ms: *time, ..record(format!(r#"{{"n": {n}}}"#).as_bytes()) }),
    );
    lake.write_to(1, [NewRecord { timestamp_ms: i64::MAX, ..record(br#"{"n": 6}"#) }]);
    let mut keeper = lake.open();
    catch_up(&mut keeper);
    let mut days: Vec<_> = files(&keeper).iter().map(|path| path.rsplit('/').next().unwrap()[..7].to_owned()).collect();
    days.sort();
    assert_eq!(days, ["1970-01", "1970-01", "2024-10", "undated"]);
    lake.assert_numbers(7);
    lake.assert_like_the_log(&[
        ("*", "true"),
        ("n", "_timestamp < '1970-01-02T00:00:00Z'"),
        ("n", "_timestamp IS NULL"),
    ]);
}

#[test]
fn a_moved_folder_gets_its_new_paths() {
    let mut lake = Lake::new();
    lake.write_numbers(0..4);
    catch_up(&mut lake.open());
    let former = lake.path("");
    lake.location = lake.location.replace("/t-", "/moved-");
    std::fs::rename(former, lake.path("")).unwrap();
    assert_eq!(lake.open().table().metadata.location(), lake.location);
    lake.assert_numbers(4);
}
