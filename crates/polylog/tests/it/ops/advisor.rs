// SPDX-License-Identifier: Apache-2.0
//! Each finding on both sides of its threshold, the commands of all findings, and the watch behind the findings.

use crate::support::process::run;
use clap::Subcommand;
use model::{NamespaceId, PartitionId, TopicId};
use ops::admin::connections::Connection;
use ops::advisor::clients::{self, Departed};
use ops::advisor::exposure::{self, Setup};
use ops::advisor::groups::{Unread, idle_members, lag_near_retention, repeated_rebalances};
use ops::advisor::lag_cause::{LagCause, LagReason, Lagging};
use ops::advisor::load::{NodeLoad, node_skew, oversize_partition, partition_skew};
use ops::advisor::usage::{UNUSED_MS, Usage, unused};
use ops::advisor::{Code, Finding, Object, ObjectKind, Report, Severity};
use ops::history::{GroupSample, Progress, Watch};
use ops::metrics::departures::{Departure, DepartureMode, Departures, PERIOD_MS};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const MB: u64 = 1_000_000;
const MINUTE_MS: u64 = 60_000;

fn command(finding: Option<Finding>) -> Option<String> {
    finding.map(|finding| finding.command)
}

fn nodes(loads: &[&[u64]]) -> Option<Finding> {
    let node = |(id, rates): (u32, &&[u64])| NodeLoad { id, shards: (10 * id..).zip(rates.iter().copied()).collect() };
    node_skew(&(0..).zip(loads).map(node).collect::<Vec<_>>())
}

/// A connection of ten seconds with these habits.
fn connection(name: &str, client_stats: &Value) -> Connection {
    let mut all = json!({ "batches": 0, "records": 0, "polls": 0, "unlimited_consumers": 0 });
    all.as_object_mut().unwrap().extend(client_stats.as_object().unwrap().clone());
    let address = json!({ "host": "10.0.0.7", "port": 1 });
    let row = json!({
        "id": 7, "node": 0, "name": "", "protocol": "kafka", "listener": "", "namespace": name, "user": name,
        "mechanism": "", "peer": address, "local": address, "tls": false, "connected_at_ms": 0, "blocked": false,
        "in_rate": 0, "out_rate": 0, "bytes_in_rate": 0, "bytes_out_rate": 0,
        "client_name": name, "habits": all, "client_properties": {}, "tuning": {}, "channels": [],
    });
    serde_json::from_value(row).unwrap()
}

fn client_stats(name: &str, client_stats: &Value) -> Vec<Finding> {
    clients::client_stats(&[connection(name, client_stats)], 10_000).collect()
}

fn departed(name: &str, mode: DepartureMode, count: u64) -> Option<Finding> {
    clients::departures(&Departed { namespace: name.into(), protocol: "mqtt".into(), user: None, mode }, count)
}

fn brief() -> DepartureMode {
    DepartureMode::Brief { address: "::1".parse().unwrap() }
}

fn setup(address: &str, has_bucket: bool) -> Setup {
    Setup {
        plaintext: vec![("kafka".into(), address.parse().unwrap())],
        storage: "local",
        has_bucket,
        ..Setup::default()
    }
}

#[test]
fn a_node_is_skewed_at_a_fifth_above_the_mean_if_a_move_helps() {
    assert_eq!(nodes(&[&[10 * MB, 2 * MB], &[8 * MB]]), None);
    assert_eq!(command(nodes(&[&[10 * MB, 2 * MB + 2], &[8 * MB]])).unwrap(), "polylog shard move 1 --to 1");
    assert_eq!(nodes(&[&[MB / 2, MB / 2], &[0]]), None, "too slow to matter");
    assert!(nodes(&[&[MB / 2, MB / 2 + 1], &[0]]).is_some());
    assert_eq!(nodes(&[&[5 * MB, 5 * MB], &[5 * MB], &[5 * MB]]), None, "four shards on three nodes");
    assert_eq!([nodes(&[]), nodes(&[&[9 * MB, MB]])], [None, None]);
}

#[test]
fn a_partition_is_hot_at_three_times_the_others_and_oversize_at_100_gib() {
    let skew = |rate, records: &[u64]| partition_skew("/", "t", rate, records);
    assert_eq!(skew(9 * MB, &[100, 300, 100]), None);
    let found = skew(9 * MB, &[100, 301, 100]).unwrap();
    assert_eq!((found.stats["partition"], &*found.command), (1, "polylog topic alter t --partitions 6"));
    assert_eq!([MB, MB + 1].map(|rate| skew(rate, &[9, 0]).is_some()), [false, true]);
    assert_eq!([skew(9 * MB, &[9]), skew(9 * MB, &[0, 0]), skew(9 * MB, &[])], [None, None, None]);
    assert_eq!(oversize_partition("/", "t", &[(100 << 30) - 1; 2]), None);
    assert_eq!(oversize_partition("/", "t", &[0, 100 << 30]).unwrap().stats["partition"], 1);
}

#[test]
fn an_object_is_unused_after_seven_days() {
    for (object, expected) in [
        (Object::within(ObjectKind::Topic, "/", "a"), "polylog topic delete a"),
        (Object::within(ObjectKind::Queue, "shop", "a"), "polylog queue delete --if-unused a --namespace shop"),
        (Object::group("/", "kafka", "a"), "polylog group delete a --protocol kafka"),
    ] {
        let after = |unused_ms| command(unused(Usage { object: object.clone(), unused_ms, contents: 3 }, UNUSED_MS));
        assert_eq!([after(UNUSED_MS - 1), after(UNUSED_MS)], [None, Some(expected.to_owned())]);
    }
}

#[test]
fn a_group_is_judged_by_its_unread_records_its_members_and_its_rebalances() {
    let group = Object::group("/", "kafka", "g");
    let unread = Unread { topic: "t".into(), retention_ms: Some(500), retention_bytes: Some(100), ..Unread::default() };
    let near = |old_records, bytes| lag_near_retention(&group, &[Unread { old_records, bytes, ..unread.clone() }]);
    assert_eq!(near(0, 79), None);
    assert_eq!(command(near(0, 80)).unwrap(), "polylog topic alter t --config retention.bytes=200");
    assert_eq!(command(near(1, 0)).unwrap(), "polylog topic alter t --config retention.ms=1000");
    assert_eq!(near(1, 0).unwrap().severity, Severity::Serious);

    let idle = |members| command(idle_members(&group, members, 4, ("t", 3)));
    assert_eq!([idle(3), idle(4), idle(5)], [None, None, Some("polylog topic alter t --partitions 4".to_owned())]);
    let repeated = |(members, count)| repeated_rebalances(&group, members, count).is_some();
    assert_eq!([(1, 10), (1, 11), (50, 150), (50, 151)].map(repeated), [false, true, false, true]);
}

#[test]
fn each_habit_of_a_client_has_a_threshold() {
    for (fine, bad, code) in [
        (json!({ "acks": 1, "records": 1 }), json!({ "acks": 0, "records": 1 }), Code::NoAcks),
        (
            json!({ "batches": 10_000, "records": 10_000 }),
            json!({ "batches": 10_010, "records": 10_010 }),
            Code::TinyBatches,
        ),
        (
            json!({ "batches": 50_000, "records": 100_000 }),
            json!({ "batches": 50_000, "records": 99_999 }),
            Code::TinyBatches,
        ),
        (json!({}), json!({ "unlimited_consumers": 1 }), Code::UnlimitedPrefetch),
        (json!({ "polls": 100 }), json!({ "polls": 101 }), Code::Polling),
    ] {
        assert!(client_stats("a", &fine).is_empty(), "{fine}");
        assert_eq!(client_stats("a", &bad).iter().map(|finding| finding.code).collect::<Vec<_>>(), [code]);
    }
    let slow = [connection("a", &json!({ "polls": 200 }))];
    assert_eq!([200_000, 200_001].map(|now_ms| clients::client_stats(&slow, now_ms).count()), [1, 0]);
    let twins: Vec<_> = clients::client_stats(&[slow[0].clone(), slow[0].clone()], 10_000).collect();
    assert_eq!((twins.len(), twins[0].stats["connections"], twins[0].stats["polls_per_s"]), (1, 2, 40));
    let everybody = client_stats("<default>", &json!({ "batches": 50_000, "records": 50_000 }));
    assert!(everybody[0].command.starts_with("polylog connection list"), "a client cannot choose the default quota");

    assert_eq!([100, 101].map(|count| departed("/", brief(), count).is_some()), [false, true]);
    let displaced = || DepartureMode::Displaced { client_id: "lamp".into() };
    assert_eq!([5, 6].map(|count| departed("/", displaced(), count).is_some()), [false, true]);
    let is_brief = |(age_ms, count)| DepartureMode::is_brief(age_ms, count);
    assert_eq!([(10_000, 2), (10_001, 2), (1, 3), (1, 0)].map(is_brief), [true, false, false, false]);
}

#[test]
fn exposure_needs_guest_a_public_address_or_a_missing_bucket() {
    assert_eq!([false, true].map(|exists| exposure::guest(exists).is_some()), [false, true]);
    let public = |address| exposure::plaintext_listeners(&setup(address, true)).count();
    assert_eq!(
        ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "0.0.0.0:1", "10.0.0.7:1"].map(public),
        [0, 0, 0, 1, 1]
    );
    assert_eq!([true, false].map(|has| exposure::no_backup(&setup("[::1]:1", has)).is_some()), [false, true]);
}

/// One finding of each code, in which every name is `name`.
fn all_findings(name: &str) -> Vec<Finding> {
    let group = Object::group(name, "kafka", name);
    let open = setup("0.0.0.0:1", false);
    let usage = |object| unused(Usage { object, unused_ms: 1, contents: 0 }, 1);
    let unread = Unread { topic: name.into(), retention_ms: Some(1), old_records: 1, ..Unread::default() };
    let single = [
        nodes(&[&[5 * MB, 5 * MB], &[]]),
        partition_skew(name, name, 9 * MB, &[9, 0]),
        oversize_partition(name, name, &[u64::MAX]),
        usage(Object::within(ObjectKind::Topic, name, name)),
        usage(Object::within(ObjectKind::Queue, name, name)),
        usage(group.clone()),
        lag_near_retention(&group, &[unread]),
        idle_members(&group, 2, 1, (name, 1)),
        repeated_rebalances(&group, 1, 99),
        departed(name, brief(), 999),
        departed(name, DepartureMode::Displaced { client_id: name.into() }, 999),
        exposure::guest(true),
        exposure::no_backup(&open),
        exposure::old_key(0, 0, 366 * 86_400_000),
        exposure::plaintext_listeners(&open).next(),
    ];
    let every = json!({ "acks": 0, "batches": 50_000, "records": 50_000, "polls": 999, "unlimited_consumers": 1 });
    single.into_iter().map(Option::unwrap).chain(client_stats(name, &every)).collect()
}

/// The arguments that a shell passes to `polylog` for each line.
fn arguments(lines: &[&str]) -> Vec<Vec<String>> {
    let script = format!("polylog() {{ printf '%s\\0' polylog \"$@\"; printf '\\1'; }}\n{}", lines.join("\n"));
    let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.split_terminator('\u{1}').map(|line| line.split_terminator('\0').map(str::to_owned).collect()).collect()
}

#[test]
fn a_shell_and_the_command_line_read_every_command_and_every_hostile_name_back() {
    let mut parser = cli::Command::augment_subcommands(clap::Command::new("polylog"));
    let for_shells = "it's $(echo no) `echo no`; * \"<b>\" \\";
    for name in ["plain", "--yes", "-", for_shells, "a\nb\u{1b}[2J\u{202e}'主题", "a\0b"] {
        let findings = all_findings(name);
        assert_eq!(findings.iter().map(|finding| finding.code).collect::<BTreeSet<_>>().len(), 19);
        let read = arguments(&findings.iter().map(|finding| finding.command.as_str()).collect::<Vec<_>>());
        assert_eq!(read.len(), findings.len());
        for (finding, words) in findings.iter().zip(read) {
            assert!(!finding.command.chars().any(ops::text::shell::is_hidden), "{finding:?}");
            assert!(!finding.evidence.is_empty() && !finding.remedy.is_empty(), "{finding:?}");
            if words[1] == "serve" {
                let words: Vec<&str> = words[1..].iter().map(String::as_str).chain(["--help"]).collect();
                assert!(name != "plain" || run(&words).status.success(), "{words:?}");
                continue;
            }
            let matches = parser.try_get_matches_from_mut(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            let mut verb = &matches;
            while let Some((_, inner)) = verb.subcommand() {
                verb = inner;
            }
            assert!(!verb.try_get_one::<bool>("yes").is_ok_and(|yes| yes == Some(&true)), "{words:?}");
            for id in
                ["names", "client_ids", "namespace", "user", "client_id"].into_iter().filter(|_| words[1] != "user")
            {
                let values = verb.try_get_many::<String>(id).ok().flatten().into_iter().flatten();
                assert!(
                    values.into_iter().all(|value| value == name || (id, value.as_str()) == ("namespace", "/")),
                    "{words:?}"
                );
            }
            let is_named =
                !matches!(words[1].as_str(), "shard" | "user" | "encryption") && !words.contains(&"close".to_owned());
            if is_named && name.contains('\0') && finding.code != Code::ConnectionPerMessage {
                assert_eq!(words.last().unwrap(), "list", "no argument can hold a zero byte");
            }
        }
    }
}

#[test]
fn a_report_keeps_the_heaviest_findings_of_each_code_and_puts_the_serious_first() {
    let topic = |number: u64| {
        let object = Object::within(ObjectKind::Topic, "/", &number.to_string());
        unused(Usage { object, unused_ms: 1, contents: number * 7_919 % 1_000 }, 1)
    };
    let mut report = Report::default();
    let mut other = Report::default();
    report.add((0..500).filter_map(topic));
    other.add((500..1_000).filter_map(topic).chain(exposure::plaintext_listeners(&setup("0.0.0.0:1", true))));
    report.join(serde_json::from_value(json!(other)).unwrap());
    let advice = report.finish();
    let sizes: Vec<u64> = advice.findings[1..].iter().map(|finding| finding.stats["stored_bytes"]).collect();
    assert_eq!((advice.findings[0].code, advice.omitted["unused_topic"]), (Code::PlaintextListener, 980));
    assert_eq!(sizes, (980..1_000).rev().collect::<Vec<_>>());
}

#[test]
fn a_frequent_offender_stays_among_many_clients_and_goes_after_two_periods() {
    let table = Departures::default();
    let start_ms = 10 * PERIOD_MS;
    let of = |id: String| Departure {
        namespace: NamespaceId(0),
        user: None,
        protocol: "mqtt",
        mode: DepartureMode::Displaced { client_id: id },
    };
    for number in 0..10_000 {
        table.count(start_ms, of(if number % 100 == 99 { "twin".to_owned() } else { number.to_string() }));
    }
    let counts = table.recent(start_ms + PERIOD_MS);
    assert!(counts.len() < 2_000 && (80..=100).contains(&counts[&of("twin".into())]), "{}", counts.len());
    assert!(table.recent(start_ms + 2 * PERIOD_MS).is_empty());
}

#[test]
fn the_watch_follows_the_use_the_rebalances_and_the_worst_partition_of_a_group() {
    let group = |member_count, generation_id, offset| {
        let mut progress = Progress::default();
        progress.add(5, PartitionId(1), offset);
        GroupSample { protocol: "kafka", id: "g", member_count, generation_id, progress: Some(progress) }
    };
    let mut watch = Watch::default();
    let namespace = NamespaceId(0);
    assert_eq!(watch.group(0, namespace, group(1, 900, 0)), None);
    let mut at = |minute: u64, group: GroupSample<'_>| {
        let before = watch.group(minute * MINUTE_MS, namespace, group);
        watch.track_groups(minute * MINUTE_MS, namespace, &[group]);
        let past = watch.group(minute * MINUTE_MS, namespace, group).unwrap();
        assert!(before.is_none_or(|before| before == past), "a question sees what the next sample will see");
        (past.used_ms / MINUTE_MS, past.stands_since_ms / MINUTE_MS, past.rebalances())
    };
    assert_eq!(at(1, group(1, 900, 0)), (1, 1, 0), "old rebalances do not count");
    assert_eq!(at(2, group(1, 907, 0)), (2, 1, 7));
    assert_eq!(at(6, group(0, 908, 3)), (6, 6, 8));
    assert_eq!(at(11, group(0, 908, 3)), (6, 11, 1));
    assert_eq!(at(30, group(0, 908, 4)), (30, 30, 0), "a commit without members is a use");
}

#[test]
fn the_growth_of_partitions_needs_a_minute_and_forgets_the_distant_past() {
    let mut watch = Watch::default();
    let topic = TopicId([1; 16]);
    watch.track_ends(0, vec![(topic, vec![10, 10])]);
    assert_eq!([MINUTE_MS - 1, MINUTE_MS].map(|ms| watch.growth(ms, topic, &[15, 10])), [None, Some(vec![5, 0])]);
    assert_eq!(watch.growth(MINUTE_MS, topic, &[15, 10, 0]), None);
    watch.track_ends(5 * MINUTE_MS, vec![(topic, vec![50, 10])]);
    watch.track_ends(10 * MINUTE_MS, vec![(topic, vec![50, 90])]);
    assert_eq!(watch.growth(10 * MINUTE_MS, topic, &[50, 90]), Some(vec![0, 80]));
}

#[test]
fn a_lag_has_one_cause() {
    let cause = |has_members, is_stable, stuck_ms, lags: &[f64]| {
        let lags: Vec<_> = lags.iter().copied().map(Some).collect();
        let group = Lagging { has_members, is_stable, topic: "t", partition: 3, stuck_ms, lags: &lags, step_ms: 5_000 };
        let cause = LagCause::of(&group);
        (cause.reason, cause.growth_per_s)
    };
    let rising = [9_000.0, 9_010.0, 9_020.0, 9_030.0, 9_040.0, 9_050.0];
    assert_eq!(cause(false, false, 0, &rising).0, LagReason::NoMembers);
    assert_eq!(cause(true, false, MINUTE_MS, &rising).0, LagReason::Rebalancing);
    assert_eq!(cause(true, true, MINUTE_MS, &rising).0, LagReason::StuckPartition);
    assert_eq!(cause(true, true, MINUTE_MS - 1, &rising), (LagReason::TooSlow, 2.0));
    assert_eq!(cause(true, true, 0, &[60.0, 50.0, 40.0, 30.0, 20.0, 10.0]), (LagReason::CatchingUp, -2.0));
    assert_eq!(cause(true, true, 0, &[50.0, 10.0, 30.0, 50.0, 10.0, 31.0]).0, LagReason::Steady);
    assert_eq!(cause(true, true, 0, &rising[1..]).0, LagReason::Unknown);
}
