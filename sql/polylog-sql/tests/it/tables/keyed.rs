// SPDX-License-Identifier: Apache-2.0
//! A keyed table shows the latest row of each key, and still gives every record in the order of the log.

use super::*;
use ::tables::{Reach, TableError};
use spill::{Budget, Disk};
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;
use topics::Envelope;

impl Lake {
    fn set_policy(&self, policy: &str) {
        self.send("PATCH", "/v1/topics/t", json!({ "settings": { "cleanup.policy": policy } }));
    }

    fn small_budget(&self) -> Budget {
        let folder = self.path("").parent().unwrap().join("spill");
        std::fs::create_dir_all(&folder).unwrap();
        Budget::new(4096, Some(Disk { folder, bytes_max: 1 << 30 }))
    }
}

fn change(key: i64, day: i64, body: Option<String>) -> NewRecord {
    let key = Some(key.to_string().into());
    NewRecord { timestamp_ms: (20_000 + day) * DAY_MS, key, value: body.map(Bytes::from), headers: Vec::new() }
}

/// The sorted keys and bodies of the rows that no delete file hides.
fn visible(keeper: &Keeper) -> Vec<String> {
    let table = keeper.table();
    let mut rows = BTreeMap::new();
    let mut deletes = Vec::new();
    for entry in table.all_manifests().unwrap().iter().flat_map(|manifest| table.entries(manifest).unwrap()) {
        let path = entry.file_path();
        let reader = ParquetRecordBatchReaderBuilder::try_new(File::open(&path["file://".len()..]).unwrap()).unwrap();
        let is_data = !path.contains("/deletes-");
        let names = if is_data { ["_key", "_value"] } else { ["file_path", "pos"] };
        let chosen = names.map(|name| reader.schema().index_of(name).unwrap());
        let own = reader.build().unwrap().flat_map(|batch| lines(&batch.unwrap().project(&chosen).unwrap()));
        if is_data {
            rows.extend(own.enumerate().map(|(at, row)| (format!("{path}|{at}"), row)));
        } else {
            deletes.extend(own);
        }
    }
    assert_eq!(table.total("total-position-deletes"), deletes.len() as u64);
    deletes.iter().for_each(|place| assert!(rows.remove(place).is_some(), "{place} is no row, or is hidden twice"));
    let mut rows = Vec::from_iter(rows.into_values());
    rows.sort();
    rows
}

#[test]
fn the_latest_rows_survive_restarts_rivals_purges_merges_rewrites_the_sweep_and_a_move() {
    let mut lake = Lake::new();
    lake.set_policy("compact");
    let budget = lake.small_budget();
    let open = |lake: &Lake| Keeper::open(&lake.broker, "t", &lake.location, BUFFER_BYTES, &budget).unwrap();
    let mut keeper = open(&lake);
    let mut model = BTreeMap::new();
    let mut wanted = Vec::new();
    for round in 0..22 {
        let mut changes = [Vec::new(), Vec::new()];
        for n in round * 30..round * 30 + 30 {
            let key = n * n % 199;
            let body = (n % 5 > 0).then(|| format!(r#"{{"n": {n}{}}}"#, if round < 12 { "" } else { ".5" }));
            model.insert(key, body.as_ref().map(|body| format!("{key}|{body}")));
            // Some keys move to the other partition, with a later time.
            let has_moved = round >= 15 && key % 4 == 0;
            let day = n % 2 + 2 * i64::from(has_moved);
            changes[usize::from(has_moved || key % 2 == 1)].push(change(key, day, body));
        }
        (0..).zip(changes).for_each(|(partition, changes)| lake.write_to(partition, changes));
        if round % 9 == 8 {
            let mut rival = std::mem::replace(&mut keeper, open(&lake));
            read_all(&mut rival);
            catch_up(&mut keeper);
            assert_eq!(rival.commit(), Err(TableError::Overtaken));
        } else {
            catch_up(&mut keeper);
        }
        keeper.merge(if round % 10 == 9 { Reach::All { today: 20_009 } } else { Reach::Recent }).unwrap();
        wanted = model.values().flatten().cloned().collect();
        wanted.sort();
        assert_eq!(visible(&keeper), wanted, "round {round}");
    }
    assert!(budget.disk_bytes() > 0);
    assert_eq!(keeper.status().records_out, 660);
    assert!(keeper.table().total("total-records") < 330);
    let before = lake.names("data").len();
    keeper.sweep(SystemTime::now() + Duration::from_secs(25 * 3600)).unwrap();
    assert!(lake.names("data").len() < before);
    assert_eq!(visible(&keeper), wanted);
    lake.set_policy("compact,delete");
    lake.trim();
    assert_eq!(lake.query("SELECT _key || '|' || _value FROM t ORDER BY 1"), wanted);

    let former = lake.path("");
    lake.location = lake.location.replace("/t-", "/moved-");
    std::fs::rename(former, lake.path("")).unwrap();
    assert_eq!(visible(&open(&lake)), wanted);
}

#[test]
fn a_table_of_events_stays_one_when_its_topic_becomes_compacted() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    for n in 0..2 {
        lake.write_to(0, [change(7, 0, Some(n.to_string()))]);
        catch_up(&mut keeper);
        lake.set_policy("compact");
    }
    assert_eq!(visible(&keeper), ["7|0", "7|1"]);
    assert!(keeper.status().note.unwrap().contains("keeps its envelope 'append'"));
}

#[test]
fn a_table_that_may_have_missed_a_tombstone_stops() {
    let lake = Lake::new();
    lake.send(
        "PATCH",
        "/v1/topics/t",
        json!({ "settings": { "cleanup.policy": "compact,delete", "delete.retention.ms": "0" } }),
    );
    lake.write_to(0, [change(7, 0, Some("1".to_owned()))]);
    catch_up(&mut lake.open());
    lake.write_to(0, [change(7, 0, None)]);
    lake.trim();
    lake.set_policy("compact");
    let outcome = lake.open().read(Duration::ZERO);
    assert!(matches!(&outcome, Err(TableError::Lasting(why)) if why.contains("delete.retention.ms")), "{outcome:?}");
}

#[test]
fn a_replay_gives_each_partition_in_order_although_days_interleave_and_memory_is_short() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    for round in 0..3 {
        for partition in 0..2 {
            lake.write_to(partition, (round * 100..round * 100 + 100).map(|n| change(n, n * n % 5, None)));
        }
        catch_up(&mut keeper);
    }
    lake.trim();
    let budget = lake.small_budget();
    let bounds = [(0, (300, 300)), (1, (300, 300))].into();
    let replay = Archives::new(lake.broker.clone()).replay("t", Envelope::Append, &[(1, 150)].into(), &bounds, &budget);
    let mut replay = replay.unwrap().unwrap();
    let mut seen = Vec::new();
    let mut has_spilled = false;
    while !replay.unread().is_empty() {
        let paused = BTreeSet::from_iter(replay.unread().keys().skip(1).copied());
        for page in replay.read(&paused).unwrap() {
            assert!(page.records().all(|(offset, record)| record.key == Some(offset.to_string().as_bytes())));
            seen.extend(page.records().map(|(offset, _)| (page.partition, offset)));
        }
        has_spilled |= budget.disk_bytes() > 0;
    }
    assert!(has_spilled);
    assert_eq!(seen, Vec::from_iter((0..300).map(|offset| (0, offset)).chain((150..300).map(|offset| (1, offset)))));
}
