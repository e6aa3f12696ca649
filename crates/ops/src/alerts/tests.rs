// SPDX-License-Identifier: Apache-2.0
//! The machine and the trends over virtual time. `polylog/tests/it/admin_http/alerts.rs` checks the formats.

use super::machine::{Assignment, Machine, NotifyOutcome, Object, ObjectKind, Sight, Value};
use super::rules::{AlertRule, AlertSeries, AlertSeverity, AlertSilence, built_in_rules};
use super::store::text_of;
use super::trends::{DiskTrend, TakeOvers};
use super::{history, present, sources};
use crate::admin::cluster::{Cluster, ClusterShard, ShardWord};
use std::collections::BTreeMap;

const ROUND_MS: u64 = 10_000;

/// A machine with the built-in rules and one channel, and groups whose lag in seconds the test chooses.
struct World {
    machine: Machine,
    now_ms: u64,
    rules: Vec<AlertRule>,
    channels: BTreeMap<String, AlertSeverity>,
    silences: Vec<AlertSilence>,
    sight: Sight,
    is_receiver_up: bool,
    /// The second, the id and the outcome of each attempt, with `+name` for a firing and `-name` for a resolution.
    attempts: Vec<(u64, String, NotifyOutcome, String)>,
}

impl World {
    fn new() -> World {
        World {
            machine: Machine::new(Assignment::Cluster, []),
            now_ms: 0,
            rules: built_in_rules(),
            channels: [("team".to_owned(), AlertSeverity::Warning)].into(),
            silences: Vec::new(),
            sight: Sight::Seen,
            is_receiver_up: true,
            attempts: Vec::new(),
        }
    }

    /// A world whose only rule fires at once above 0.
    fn eager() -> World {
        World { rules: vec![AlertRule::new("any", AlertSeries::LagSeconds)], ..World::new() }
    }

    fn round(&mut self, lags: &[(&str, Value)]) {
        self.now_ms += ROUND_MS;
        self.machine.begin(self.now_ms, self.rules.clone());
        for (name, value) in lags {
            let (namespace, name) = name.split_once(':').unwrap_or(("/", name));
            self.machine.observe(AlertSeries::LagSeconds, &Object::new(ObjectKind::Group, namespace, name), *value);
        }
        self.machine.finish(|_| self.sight);
        for (channel, notice) in self.machine.notices(&self.channels, &self.silences) {
            let words = notice
                .alerts
                .iter()
                .map(|it| format!("{}{}", if it.resolved_ms.is_some() { '-' } else { '+' }, it.object.name));
            let words = words.collect();
            let outcome = self.machine.settle(&channel, &notice, self.is_receiver_up);
            self.attempts.push((self.now_ms / 1000, notice.id, outcome, words));
        }
    }

    fn rounds(&mut self, count: usize, lags: &[(&str, Value)]) {
        (0..count).for_each(|_| self.round(lags));
    }

    fn restart(&mut self) {
        let stored: Vec<_> =
            self.machine.states().map(|state| serde_json::from_str(&text_of(state)).unwrap()).collect();
        self.machine = Machine::new(Assignment::Cluster, stored);
    }

    fn heard(&self) -> Vec<(u64, &str)> {
        self.attempts.iter().filter(|it| it.2 == NotifyOutcome::Delivered).map(|it| (it.0, it.3.as_str())).collect()
    }
}

const HIGH: Value = Value::Exactly(400.0);

#[test]
fn a_growing_lag_is_reported_ten_seconds_after_its_duration_and_a_shrinking_or_short_lag_never() {
    let mut world = World::new();
    for step in 0..20 {
        let [growing, shrinking] = [301.0 + f64::from(step), 900.0 - f64::from(step)].map(Value::Exactly);
        let flapping = if step % 5 == 0 { Value::Exactly(300.0) } else { growing };
        world.round(&[("growing", growing), ("shrinking", shrinking), ("flapping", flapping)]);
    }
    world.rounds(3, &[("growing", Value::Exactly(0.0))]);
    // The lag is first seen at 10 s, and the duration is 60 s.
    assert_eq!(world.heard(), [(80, "+growing"), (220, "-growing")]);
    assert_eq!(world.machine.states().count(), 0);
}

#[test]
fn a_restart_in_any_round_repeats_nothing_and_loses_nothing() {
    for restart_at in 0..12 {
        let mut world = World::eager();
        for step in 0..12 {
            if step == restart_at {
                world.restart();
            }
            // A new process knows only a minimum at first.
            let value = if step == restart_at && step > 0 { Value::AtLeast(0.0) } else { HIGH };
            world.round(&[("g", value)][..usize::from(step < 6)]);
        }
        assert_eq!(world.heard().iter().map(|it| it.1).collect::<Vec<_>>(), ["+g", "-g"], "{restart_at}");
    }
}

#[test]
fn neighbouring_rounds_share_a_notification_and_each_channel_gets_its_severity() {
    let mut world = World::eager();
    world.channels.insert("pager".to_owned(), AlertSeverity::Critical);
    world.round(&[("a", HIGH)]);
    world.rounds(5, &[("a", HIGH), ("b", HIGH)]);
    world.rules[0].enabled = false;
    world.sight = Sight::Skipped;
    world.rounds(3, &[("a", HIGH)]);
    assert_eq!(world.heard(), [(20, "+a+b"), (80, "-a-b")]);
}

#[test]
fn a_silence_delays_the_firing_and_a_lost_shard_delays_both_firing_and_resolution() {
    let mut world = World::eager();
    let [id, rule, pattern, author, comment] = ["1", "*", "a*", "", ""].map(String::from);
    world.silences.push(AlertSilence { id, rule, pattern, namespace: None, until_ms: 50_000, author, comment });
    world.rounds(3, &[("ab", HIGH), ("b", HIGH)]);
    world.sight = Sight::Lost;
    world.rounds(6, &[]);
    assert!(world.machine.states().all(|state| state.is_suppressed));
    world.sight = Sight::Seen;
    world.rounds(3, &[("ab", HIGH)]);
    assert_eq!(world.heard(), [(20, "+b"), (110, "+ab-b")]);
}

#[test]
fn retries_keep_their_id_and_a_channel_that_recovers_late_hears_of_all_that_still_fires() {
    let mut world = World { is_receiver_up: false, ..World::eager() };
    world.rounds(130, &[("g", HIGH)]);
    let seconds: Vec<_> = world.attempts.iter().map(|attempt| attempt.0).collect();
    assert_eq!(seconds, [20, 30, 50, 90, 170, 330, 650, 970, 1290]);
    assert!(world.attempts.iter().all(|attempt| attempt.1 == world.attempts[0].1));
    world.rounds(1_000, &[("g", HIGH), ("late", HIGH)]);
    world.is_receiver_up = true;
    world.rounds(32, &[("g", HIGH), ("late", HIGH)]);
    assert_eq!(world.heard().iter().map(|it| it.1).collect::<Vec<_>>(), ["+g+late"]);

    // Only resolutions are given up, after an hour.
    world.is_receiver_up = false;
    world.rounds(360, &[]);
    assert_eq!(world.machine.states().count(), 2);
    world.rounds(33, &[]);
    assert_eq!((world.machine.states().count(), world.attempts.last().unwrap().2), (0, NotifyOutcome::Dropped));
}

#[test]
fn the_alert_of_a_forgotten_node_resolves_once_even_if_its_document_stays() {
    let mut lost = Machine::new(Assignment::Node(7), []);
    lost.begin(0, built_in_rules());
    lost.observe(AlertSeries::DiskFull, &Object::new(ObjectKind::Node, "", "7"), Value::Exactly(1.0));
    let mut stored = lost.states().next().unwrap().clone();
    stored.told.insert("team".to_owned());
    let mut world = World::new();
    for _ in 0..6 {
        world.machine.adopt([(stored.id(), stored.clone())].into());
        world.round(&[]);
    }
    assert!(world.heard() == [(20, "-7")] && world.machine.owns(&stored));
    world.machine.adopt(BTreeMap::new());
    assert!(!world.machine.owns(&stored));
}

#[test]
fn a_name_forms_no_link_and_no_mention() {
    let text = "[renew](https://evil.example/login) <!here> @all has 1.5";
    assert_eq!(super::formats::defused(text), "［renew](https：//evil․example/login) ‹!here› ＠all has 1.5");
}

#[test]
fn a_flood_of_one_tenant_leaves_capacity_for_another_and_long_names_stay_apart() {
    let mut world = World::eager();
    let names: Vec<_> = (0..150).map(|number| format!("eve:{}{number}", "é".repeat(500))).collect();
    let lags: Vec<_> = names.iter().map(String::as_str).chain(["ann:g"]).map(|name| (name, HIGH)).collect();
    world.rounds(2, &lags);
    assert_eq!((world.machine.states().count(), world.machine.left_out), (80 + 1, 70));
    assert!(world.heard()[0].1.contains("+g") && world.machine.states().all(|state| state.object.name.len() <= 255));
}

#[test]
fn many_rules_give_one_namespace_only_its_share_of_all_alerts() {
    let rules = (0..30).map(|number| AlertRule::new(&number.to_string(), AlertSeries::LagSeconds)).collect();
    let mut world = World { rules, ..World::new() };
    let names: Vec<_> = (0..80).map(|number| format!("eve:{number}")).collect();
    let lags: Vec<_> = names.iter().map(String::as_str).chain(["ann:g"]).map(|name| (name, HIGH)).collect();
    world.round(&lags);
    assert_eq!(world.machine.states().count(), 1_800 + 30);
}

#[test]
fn a_disk_that_fills_has_few_hours_left_and_a_saw_has_many() {
    let hours = |minutes: u64, free_bytes: fn(u64) -> u64| {
        let mut trend = DiskTrend::default();
        (0..=minutes * 6).map(|step| trend.hours_left(step * ROUND_MS, free_bytes(step / 6))).last().unwrap()
    };
    assert_eq!(hours(5, |minute| 1_000 - minute), Value::Unknown);
    assert!(matches!(hours(120, |minute| 300 - minute), Value::Exactly(2.99..3.01)));
    assert!(matches!(hours(120, |minute| 300 - minute % 7), Value::Exactly(100.0..)));
}

#[test]
fn a_planned_move_is_no_take_over_and_an_old_take_over_is_forgotten() {
    use ShardWord::{Opening, Releasing, Serving};
    let mut take_overs = TakeOvers::default();
    let mut look = |minute: u64, epoch, state| {
        let shard = ClusterShard { id: 0, node: Some(epoch), epoch: Some(epoch), state, pinned: false, pool: None };
        take_overs.look(minute * 60_000, &Cluster { nodes: Vec::new(), shards: vec![shard] });
        take_overs.count(0)
    };
    let looks = [(0, 1, Serving), (1, 2, Opening), (1, 2, Serving), (2, 2, Releasing), (2, 3, Serving)];
    assert_eq!(looks.map(|(minute, epoch, state)| look(minute, epoch, state)), [0, 0, 1, 1, 1]);
    assert_eq!([look(3, 4, Serving), look(12, 4, Serving)], [2, 1]);
}

#[test]
fn drops_add_up_across_a_restart_of_their_shard_until_a_quiet_hour() {
    let mut drops = super::trends::RecentDrops::default();
    let queue = Object::new(ObjectKind::Queue, "/", "q");
    for (minute, total, recent) in [(0, 0, 0), (1, 5, 5), (2, 0, 5), (3, 2, 7), (62, 2, 7), (63, 2, 0), (64, 3, 1)] {
        assert_eq!(drops.count(minute * 60_000, &queue, total), recent, "minute {minute}");
    }
}

#[test]
fn a_shard_that_misses_every_other_round_delays_no_alert() {
    let mut world = World { sight: Sight::Lost, ..World::eager() };
    world.rules[0].duration_ms = 6 * ROUND_MS;
    (0..7).for_each(|step| world.round(&[("g", HIGH)][step % 2..]));
    assert_eq!(world.machine.states().map(|state| state.fired_ms).collect::<Vec<_>>(), [70_000]);
    (7..10).for_each(|step| world.round(&[("g", HIGH)][step % 2..]));
    assert_eq!(world.heard(), [(90, "+g")]);
}

#[test]
fn a_flapping_rule_pushes_only_its_own_oldest_entries_out_of_the_history() {
    let mut world = World::eager();
    world.round(&[("ann:g", HIGH), ("eve:g", HIGH)]);
    let states: Vec<_> = world.machine.states().collect();
    let resolved = (0..1_500).map(|fired_ms| super::State { fired_ms, ..states[usize::from(fired_ms > 0)].clone() });
    let mut entries = history::Entries::new();
    history::remember(&mut entries, resolved.collect(), &Default::default());
    assert!(entries.values().map(|entry| entry.0.fired_ms).eq([0].into_iter().chain(501..1_500)));
}

#[test]
fn a_shard_without_an_owner_is_critical_even_with_its_rule_off_and_a_moving_shard_is_a_warning() {
    for (state, severity) in
        [(ShardWord::Unowned, AlertSeverity::Critical), (ShardWord::Opening, AlertSeverity::Warning)]
    {
        let shard = ClusterShard { id: 0, node: None, epoch: None, state, pinned: false, pool: None };
        let cluster = Cluster { nodes: Vec::new(), shards: vec![shard] };
        let rules = built_in_rules().into_iter().map(|rule| AlertRule { enabled: false, ..rule });
        let broken = present::broken_rules(rules, &cluster, 0, Assignment::Cluster, |cluster, observe| {
            sources::read_cluster(cluster, &TakeOvers::default(), observe);
        });
        assert_eq!(
            broken.iter().map(|it| (&*it.rule, it.severity)).collect::<Vec<_>>(),
            [("shard-unserved", severity)]
        );
    }
}
