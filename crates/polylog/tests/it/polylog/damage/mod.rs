// SPDX-License-Identifier: Apache-2.0
//! Damage has a way forward: closed records, accepted losses, shared values, and second directories.

mod site;
mod table;

use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, run, until};
use head_amqp::wire::Method;
use site::{Gaps, Mode, RECORD_COUNT, Site, gaps};
use std::collections::BTreeSet;
use std::fs;
use storage::bucket::names;
use table::{Cell, Kind, Medium};

#[test]
#[ignore = "`cargo xtask stores` runs this test"]
fn every_kind_of_damage_has_a_way_forward() {
    let wanted = std::env::var("CELLS").unwrap_or_default();
    let is_wanted = |cell: &Cell| wanted.split('&').all(|words| format!("{cell:?}").contains(words));
    table::run(table::all_cells().into_iter().filter(is_wanted).collect());
}

#[test]
fn a_missing_segment_and_a_lost_end_of_the_log_have_a_way_forward() {
    let cell =
        |mode, place, kind, is_newest| Cell { mode, place, kind, is_newest, is_missing: true, is_running: false };
    table::run(vec![
        cell(Mode::Bucket, Medium::Bucket, Kind::Segment, false),
        cell(Mode::Bucket, Medium::Bucket, Kind::Log, true),
        cell(Mode::Tiered, Medium::Bucket, Kind::Segment, false),
        cell(Mode::Local, Medium::Directory, Kind::Segment, false),
    ]);
}

#[test]
#[ignore = "`cargo xtask stores` runs this test"]
fn an_owner_hands_over_a_shard_without_a_segment_and_a_salvage_repairs_the_running_cluster() {
    let site = Site::filled(Mode::Bucket);
    let mut owner = site.start(&[]).unwrap();
    let standby = site.start_in("standby", &[]).unwrap();
    site.bucket.change(|objects| objects.remove("0000/seg/00000001-00000001").unwrap());
    assert_eq!(owner.terminate(), 0);
    assert!(site.log("data").contains("a segment is damaged"), "{}", site.log("data"));
    assert_eq!(gaps(&standby, "t"), Gaps { closed: BTreeSet::from([0, 1]), ..Gaps::default() });

    let (code, text) = site.tool("salvage URL --accept-loss");
    assert!(code == 1 && text.contains("lost: t/0 offsets 0..2") && text.contains("lost: queue q"), "{text}");
    until(|| standby.get("/readyz").1 == "ready\n" && standby.get("/v1/shards").1.contains("\"serving\""));
    assert_eq!(gaps(&standby, "t"), Gaps { absent: BTreeSet::from([0, 1]), ..Gaps::default() });
    assert_eq!(Client::connect(standby.kafka).produce("t", &[b"next"]), RECORD_COUNT);
}

#[test]
fn a_salvage_reports_the_missing_file_in_which_the_log_ended() {
    let dir = TestDir::new();
    Node::start(&dir.data()).terminate();
    let mut node = Node::start(&dir.data());
    Client::connect(node.kafka).make_topic("the-newest-change");
    let slots = || fs::read_dir(dir.data().join("wal/00")).unwrap().map(|entry| entry.unwrap().path());
    let has_change = |slot: &std::path::PathBuf| {
        fs::read(slot).unwrap().windows(17).take(1 << 16).any(|bytes| bytes == b"the-newest-change")
    };
    let newest = slots().find(has_change).unwrap();
    // Only a gap reveals the loss, and a young WAL still prepares its later slots in the background.
    until(|| slots().any(|slot| slot > newest && slot.metadata().unwrap().len() > 0));
    node.kill();
    fs::remove_file(newest).unwrap();
    let source = dir.data();
    let target = dir.path().join("new");
    let output = run(&["salvage", source.to_str().unwrap(), "--out", target.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && text.contains("the file is missing"), "{text}");
}

#[test]
fn a_start_refuses_without_the_master_key_until_a_running_node_has_put_the_key_back() {
    let site = Site::empty(Mode::Bucket);
    let first = site.start(&[]).unwrap();
    let (_, secret) = site.tool("user key create guest k --data-dir data");
    let secret = secret.split_whitespace().next().unwrap();
    first.signal("-STOP");
    let key = site.bucket.change(|objects| objects.remove(names::MASTER_KEY).unwrap());
    assert!(site.start_in("second", &[]).err().unwrap().contains("`master.key` was deleted"));
    let (code, text) = site.tool("fsck URL");
    assert!(code == 1 && text.contains("damage: master.key: the object is missing"), "{text}");

    first.signal("-CONT");
    until(|| site.bucket.objects().get(names::MASTER_KEY) == Some(&key));
    let second = site.start_in("second", &[]).unwrap();
    let (_, answer) = AmqpClient::log_in(second.amqp(), "guest", secret);
    assert!(matches!(answer, Received::Method(Method::ConnectionTune(_))), "{answer:?}");

    let key_file = site.dir.path().join("other.key");
    let config = site.dir.path().join("other.toml");
    fs::write(&key_file, model::base64::write(&[7; 32])).unwrap();
    fs::write(&config, format!("auth.key_file = {key_file:?}")).unwrap();
    let log = site.start_in("third", &["--config", config.to_str().unwrap()]).err().unwrap();
    assert!(log.contains("other.key) holds another key"), "{log}");
}

#[test]
fn a_restore_drill_does_not_stop_an_idle_node_and_an_outdated_directory_takes_the_bucket_back() {
    let site = Site::filled(Mode::Tiered);
    let mut command = site.serve("data");
    command.env_remove("POLYLOG_TIER_COPY_AGE_MAX");
    let claims = || site.bucket.objects().into_keys().filter(|key| key.starts_with("tier/claim/")).collect::<Vec<_>>();
    let before = claims();
    let mut production = Node::from(command);
    until(|| claims().len() == 1 && claims() != before);
    assert_eq!(site.tool("restore URL --data-dir drill").0, 0);
    let log = site.start_in("drill", &[]).err().unwrap();
    assert!(log.contains("a node wrote to this bucket") && log.contains("pass `--take-over`"), "{log}");
    assert_eq!(Client::connect(production.kafka).produce("t", &[b"kept"]), RECORD_COUNT);

    let mut drill = site.start_in("drill", &["--take-over"]).unwrap();
    assert_ne!(production.exit_code(), 0);
    assert_eq!(drill.terminate(), 0);
    assert!(site.start(&[]).err().unwrap().contains("pass `--take-back`"));
    assert_eq!(site.start(&["--take-back"]).unwrap().terminate(), 0);
    assert_eq!(site.tool("restore URL --detach --data-dir last").0, 0);
    let site = Site { mode: Mode::Local, ..site };
    let restored = site.start_in("last", &[]).unwrap();
    assert_eq!(Client::connect(restored.kafka).fetch_all("t", RECORD_COUNT), ["kept"]);
}
