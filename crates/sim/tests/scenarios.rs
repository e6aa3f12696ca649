// SPDX-License-Identifier: Apache-2.0
//! Runs a few seeds of every scenario and checks determinism. `polylog-sim` runs many more.
//!
//! These tests stand outside `src/`, so that they use the optimised library. Unit tests compile without optimisation.

use model::planted::Bug;
use sim::scenarios::{Setup, kernel, meta, named, streams, suited};

#[track_caller]
fn clean(name: &str, seeds: std::ops::Range<u64>, shard_count: u32) {
    let run = named(name).expect("a scenario");
    for seed in seeds {
        let outcome = run(&Setup::of(seed, shard_count));
        if let Some(failure) = outcome.failure {
            panic!("polylog-sim {name} --seed {seed} --shards {shard_count}: {failure}\n{}", outcome.options);
        }
    }
}

#[test]
fn commands_on_a_failing_disk_keep_every_promise_on_one_shard() {
    clean("kernel", 1..41, 1);
}

#[test]
fn commands_on_a_failing_disk_keep_every_promise_on_two_shards() {
    clean("kernel", 1001..1041, 2);
}

#[test]
fn compacted_topics_keep_the_last_of_each_key_on_one_shard() {
    clean("compaction", 1..11, 1);
}

#[test]
fn compacted_topics_keep_the_last_of_each_key_on_two_shards() {
    clean("compaction", 101..109, 2);
}

#[test]
fn a_compaction_downloads_damaged_bytes_again() {
    clean("tiered", 1_798_806_827_707..1_798_806_827_708, 2);
    clean("transactions-bucket", 1_798_807_045_659..1_798_807_045_660, 1);
}

#[test]
fn the_late_appends_of_a_connection_from_before_an_upgrade_copy_nothing_twice() {
    clean("copies", 1_799_424_426_464..1_799_424_426_465, 1);
}

#[test]
fn a_copy_goes_on_after_its_source_shard_has_moved_during_a_read() {
    clean("copies", 1_798_813_021_744..1_798_813_021_745, 1);
}

#[test]
fn a_mirror_whose_first_round_is_interrupted_lists_no_orphans() {
    clean("mirrors", 1_798_807_905_057..1_798_807_905_058, 1);
}

#[test]
fn a_declaration_behind_a_failing_spill_is_answered_when_the_disk_recovers() {
    clean("tiered", 1_798_812_536_789..1_798_812_536_790, 2);
}

#[test]
fn a_mirror_that_is_promoted_while_it_copies_a_partition_anew_loses_no_record() {
    clean("partition-moves", 1_798_807_271_814..1_798_807_271_815, 2);
}

#[test]
fn a_read_that_awaits_a_moving_partition_is_refused_when_the_next_shard_fails() {
    clean("partition-moves", 1_798_857_331_245..1_798_857_331_246, 2);
}

#[test]
fn a_shard_that_hands_a_partition_over_wakes_its_readers_before_its_last_acknowledgements() {
    clean("partition-moves", 1_798_859_492_389..1_798_859_492_390, 2);
}

#[test]
fn a_producer_without_idempotence_may_overtake_the_sends_of_its_abandoned_connection() {
    clean("kafka", 1_798_871_397_299..1_798_871_397_300, 1);
}

#[test]
fn a_producer_without_idempotence_may_overtake_an_abandoned_send_that_needs_no_answer() {
    clean("kafka", 1_799_087_632_654..1_799_087_632_655, 1);
}

#[test]
fn two_compactions_in_a_row_may_remove_the_record_that_a_search_by_time_expects() {
    clean("compaction", 1_799_087_454_063..1_799_087_454_064, 2);
}

#[test]
fn a_waiting_declaration_may_replace_a_later_queue_that_has_expired() {
    clean("queues", 1_799_087_254_731..1_799_087_254_732, 1);
}

#[test]
fn a_commit_through_a_node_that_was_cut_off_is_not_stored_for_a_deleted_topic() {
    clean("cluster", 1_799_087_650_059..1_799_087_650_060, 1);
}

#[test]
fn a_second_mirror_gets_a_record_that_only_the_lost_primary_had_settled() {
    clean("mirrors", 11_628..11_629, 1);
}

#[test]
fn an_operator_ends_the_notice_of_a_link_that_was_overtaken_on_a_full_disk() {
    clean("mirrors", 11_524..11_525, 1);
}

#[test]
fn the_delayed_comparison_of_a_dead_connection_makes_no_orphans() {
    clean("mirrors", 631..632, 1);
}

#[test]
fn the_late_join_of_a_closed_connection_may_take_its_member_into_the_next_generation() {
    clean("groups", 1_799_097_884_696..1_799_097_884_697, 2);
}

#[test]
fn a_leave_whose_answer_a_restart_has_lost_may_end_the_generation() {
    clean("cluster", 1_799_564_965_942..1_799_564_965_943, 1);
}

#[test]
fn a_history_that_a_full_log_could_not_store_makes_no_orphans_after_a_trim() {
    clean("mirrors", 1_799_098_097_732..1_799_098_097_733, 1);
}

#[test]
fn the_late_users_of_a_dead_connection_bring_no_old_password_back() {
    for seed in [2_002_368, 2_006_278, 2_007_977] {
        clean("mirrors", seed..seed + 1, 2);
    }
}

#[test]
fn a_promotion_in_the_middle_of_a_failback_may_leave_a_position_ahead_of_the_records() {
    for seed in [1_505_464, 1_505_874] {
        clean("mirrors", seed..seed + 1, 1);
    }
}

#[test]
fn the_late_inventory_of_a_dead_connection_makes_no_queue_cross_again() {
    clean("mirrors", 4_002_397..4_002_398, 2);
}

#[test]
fn a_site_with_orphans_may_keep_trimmed_records_that_another_site_never_got() {
    clean("mirrors", 4_005_974..4_005_975, 2);
    clean("mirrors", 5_502_344..5_502_345, 1);
}

#[test]
fn a_wide_publish_under_format_3_reaches_its_log_and_its_queues_together() {
    clean("mirrors", 6_007_312..6_007_313, 2);
}

#[test]
fn a_lagging_mirror_follows_a_new_primary_that_a_trim_had_overtaken() {
    clean("mirrors", 33..34, 2);
}

#[test]
fn a_batch_is_accepted_after_the_clock_has_stepped_back_by_an_hour() {
    clean("kafka", 1_798_916_612_155..1_798_916_612_156, 1);
}

#[test]
fn an_offset_committed_into_an_empty_group_outlives_the_older_offsets() {
    clean("groups", 1_799_072_387_900..1_799_072_387_901, 2);
}

#[test]
fn a_declaration_may_overtake_the_waiting_deletion_of_another_connection() {
    clean("queues", 1_798_873_725_355..1_798_873_725_356, 1);
}

#[test]
fn a_replaced_mqtt_connection_behind_a_half_open_link_closes_in_the_end() {
    clean("cluster", 1_798_918_635_255..1_798_918_635_256, 1);
}

#[test]
fn a_fetch_is_answered_while_two_of_its_shards_have_no_owner() {
    clean("cluster", 1_798_923_603_902..1_798_923_603_903, 1);
}

#[test]
fn a_fetch_is_answered_while_its_shard_loses_two_owners_in_a_row() {
    clean("cluster", 1_798_990_254_992..1_798_990_254_993, 1);
}

#[test]
fn a_new_topic_is_answered_after_its_home_shard_and_another_shard_have_stood_still() {
    clean("cluster", 1_798_976_269_889..1_798_976_269_890, 1);
}

#[test]
fn the_late_join_of_a_vanished_static_member_may_fence_the_join_of_its_successor() {
    clean("cluster", 1_798_976_269_372..1_798_976_269_373, 1);
}

#[test]
fn a_rejected_record_that_returns_may_overtake_the_answer_to_its_rejection() {
    clean("cluster", 1_798_985_395_492..1_798_985_395_493, 1);
}

#[test]
fn a_request_to_a_paused_node_is_answered_in_time_after_the_pause() {
    clean("cluster", 1_798_987_331_038..1_798_987_331_039, 1);
}

#[test]
fn a_request_is_answered_after_two_outages_of_the_bucket_in_a_row() {
    clean("cluster", 1_798_871_449_525..1_798_871_449_526, 1);
}

#[test]
fn a_fifo_queue_knows_a_retry_through_a_node_that_lags_behind_an_upgrade() {
    clean("sqs", 1_798_807_596_496..1_798_807_596_497, 1);
}

#[test]
fn a_crash_in_a_wide_fan_out_repeats_no_message_at_qos_0() {
    clean("mqtt", 1_798_807_775_737..1_798_807_775_738, 1);
}

#[test]
fn timed_leases_keep_their_guarantees_on_one_shard_and_on_four() {
    clean("leases", 1..6, 1);
    clean("leases", 101..104, 4);
}

#[test]
fn kafka_clients_lose_nothing_on_one_shard() {
    clean("kafka", 1..6, 1);
}

#[test]
fn kafka_clients_lose_nothing_on_two_shards() {
    clean("kafka", 101..106, 2);
}

#[test]
fn group_guarantees_hold_on_one_shard() {
    clean("groups", 1..4, 1);
    clean("groups", 6..7, 1);
}

#[test]
fn group_guarantees_hold_on_two_shards() {
    clean("groups", 101..103, 2);
}

#[test]
fn amqp_clients_lose_nothing_and_nobody_has_what_another_holds() {
    clean("amqp", 1..4, 1);
    clean("amqp", 101..104, 2);
}

#[test]
fn transactions_are_all_or_nothing_for_every_reader() {
    clean("transactions", 1..2, 1);
    clean("transactions-bucket", 1..2, 1);
}

#[test]
fn rocketmq_keeps_leases_order_timers_and_transactions_over_both_protocols() {
    clean("rocketmq", 1..3, 2);
}

#[test]
fn a_share_group_settles_every_record_once_or_makes_a_dead_letter() {
    clean("share", 1..3, 2);
}

#[test]
fn mqtt_keeps_qos_order_sessions_and_wills() {
    clean("mqtt", 1..3, 2);
}

#[test]
fn triggers_copy_each_event_once_and_webhooks_get_each_event() {
    clean("events", 1..2, 2);
}

#[test]
fn a_fifo_queue_stores_each_message_once_and_keeps_the_order_of_its_groups() {
    clean("sqs", 1..2, 1);
}

#[test]
fn queues_keep_what_they_took_on_one_shard() {
    clean("queues", 1..11, 1);
}

#[test]
fn queues_keep_what_they_took_on_two_shards() {
    clean("queues", 1001..1011, 2);
}

#[test]
fn rivals_on_a_faulty_bucket_lose_nothing_and_serve_no_stale_read() {
    clean("bucket", 1..6, 1);
}

#[test]
fn every_workload_keeps_its_guarantees_across_owners() {
    clean("owners", 1..11, 1);
}

#[test]
fn clients_of_any_node_lose_nothing_and_the_cluster_comes_to_rest() {
    clean("cluster", 1..5, 1);
}

#[test]
fn a_mirror_loses_no_record_in_silence_and_a_copy_arrives_once() {
    clean("mirrors", 1..3, 1);
    clean("copies", 2..3, 1);
}

#[test]
fn no_client_notices_a_planned_move() {
    clean("moves", 1..3, 1);
}

#[test]
fn overload_pauses_the_producers_of_every_protocol_on_every_node_and_keeps_their_order() {
    clean("overload", 0..2 * streams::PROTOCOL_COUNT + 1, 1);
}

#[test]
fn a_consumer_of_every_protocol_goes_on_while_its_node_is_cut_off() {
    clean("cut", 0..streams::PROTOCOL_COUNT, 1);
}

#[test]
fn damage_at_rest_is_found_or_harmless() {
    clean("rot", 1..21, 1);
    clean("rot", 61..81, 2);
}

#[test]
fn a_seed_does_the_same_things_at_the_same_times_every_time() {
    for (seed, shard_count) in [(1, 1), (2, 2)] {
        assert_eq!(meta::run(&Setup::of(seed, shard_count)).failure, None, "seed {seed}, {shard_count} shards");
    }
}

#[test]
fn a_run_without_some_operations_is_the_same_run_without_them() {
    let setup = Setup { keep: Some(vec![0, 1, 2]), trace: true, ..Setup::of(5, 1) };
    let first = kernel::run(&setup);
    let second = kernel::run(&setup);
    assert_eq!(first.trace_hash, second.trace_hash);
    assert!(!first.trace.is_empty());
    assert_ne!(first.trace_hash, kernel::run(&Setup { keep: None, ..setup }).trace_hash);
}

#[test]
fn the_page_on_reliability_has_a_row_for_every_planted_bug_and_no_other() {
    let page = include_str!("../../../docs/reliability.md");
    let (_, table) = page.split_once("<!-- planted -->").expect("the table begins");
    let (table, _) = table.split_once("<!-- /planted -->").expect("the table ends");
    let rows: Vec<String> =
        table.lines().filter(|line| line.starts_with("| A") || line.starts_with("| ours")).map(Into::into).collect();
    for bug in Bug::ALL {
        let begin = format!("| {} | {} | {} | ", bug.anomaly().unwrap_or("ours"), bug.name(), suited(bug));
        assert!(
            rows.iter().any(|row| row.starts_with(&begin)),
            "no row begins with {begin:?}: cargo xtask sim --planted"
        );
    }
    assert_eq!(rows.len(), Bug::ALL.len(), "a row for something that is not planted");
}
