// SPDX-License-Identifier: Apache-2.0
//! Share groups against real shards: membership, sessions, acknowledgements, configs, offsets and bad input.

use super::client::{Client, batch_of, produce_request, text};
use crate::share_session::ledger_name;
use crate::wire::messages::share_acknowledge::*;
use crate::wire::messages::share_fetch::*;
use crate::wire::messages::share_group_describe::*;
use crate::wire::messages::share_group_heartbeat::*;
use crate::wire::messages::share_group_offsets::*;
use crate::wire::{ApiKey, Text, Uuid};
use contract::Stream as _;
use kafka_protocol::messages as oracle;
use kernel::api::lease::{LedgerAction, Manage, Start};
use model::batch::{HEADER_BYTES, Header, Records};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
const LOCK_MS: u64 = 30_000;

/// A member of the group `g`, with one connection.
struct Member {
    client: Client,
    id: Text,
    topic: Uuid,
    partition_count: i32,
    epoch: i32,
}

/// First offset, last offset and acknowledge types on partition 0.
type Batch<'a> = (i64, i64, &'a [i8]);

/// Creates the topics `t` and `dead`, and lets the members join a group that starts at the first record.
fn group<const N: usize>(shard_count: u32, partition_count: i32, configs: &[(&str, &str)]) -> [Member; N] {
    let mut clients = Client::several(shard_count, N as u64);
    clients[0].make_topic("t", partition_count);
    clients[0].make_topic("dead", 1);
    assert_eq!(configure(&mut clients[0], &[("share.auto.offset.reset", "earliest")]), 0);
    assert_eq!(configure(&mut clients[0], configs), 0);
    let mut clients = clients.into_iter();
    std::array::from_fn(|number| {
        let client = clients.next().unwrap();
        let id = Text::from(format!("m{number}"));
        let mut member = Member { client, id, topic: [0; 16], partition_count, epoch: 0 };
        member.topic = member.beat(0, Some(&["t"])).assignment.0.unwrap().topic_partitions[0].topic_id;
        member
    })
}

fn configure(client: &mut Client, configs: &[(&str, &str)]) -> i16 {
    use oracle::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let config =
        |(name, value): &(&str, &str)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default().with_resource_type(32).with_resource_name(text("g"));
    let resources = vec![resource.with_configs(configs.iter().map(config).collect())];
    client.send(1, &oracle::IncrementalAlterConfigsRequest::default().with_resources(resources));
    if client.output.is_empty() {
        client.advance_ms(1_100);
    }
    client.receive::<oracle::IncrementalAlterConfigsRequest>(1).unwrap().1.responses[0].error_code
}

fn pass_ms(members: &mut [&mut Member], ms: u64) {
    members.iter_mut().for_each(|member| member.client.advance_ms(ms));
}

/// Shows the acquired ranges as `first-last x deliveries`, after `partition:` for partitions other than 0.
fn show(response: &ShareFetchResponse) -> String {
    assert_eq!(response.error_code, 0, "{response:?}");
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let words = partitions.flat_map(|partition| {
        let place =
            if partition.partition_index == 0 { String::new() } else { format!("{}:", partition.partition_index) };
        let codes = [partition.error_code, partition.acknowledge_error_code].into_iter().filter(|code| *code != 0);
        let ranges = partition.acquired_records.iter();
        let ranges =
            ranges.map(move |of| format!("{place}{}-{}x{}", of.first_offset, of.last_offset, of.delivery_count));
        codes.map(|code| format!("!{code}")).chain(ranges)
    });
    words.collect::<Vec<_>>().join(" ")
}

impl Member {
    fn beat(&mut self, member_epoch: i32, topics: Option<&[&str]>) -> ShareGroupHeartbeatResponse {
        let subscribed_topic_names = topics.map(|topics| topics.iter().copied().map(Text::from).collect());
        let group_id = "g".into();
        let member_id = self.id.clone();
        let request =
            ShareGroupHeartbeatRequest { group_id, member_id, member_epoch, rack_id: None, subscribed_topic_names };
        self.client.call_own(ApiKey::ShareGroupHeartbeat, 1, &request)
    }

    fn describe(&mut self) -> DescribedShareGroup {
        let request = ShareGroupDescribeRequest { group_ids: vec!["g".into()], include_authorized_operations: true };
        self.client.call_own::<_, ShareGroupDescribeResponse>(ApiKey::ShareGroupDescribe, 1, &request).groups.remove(0)
    }

    fn produce(&mut self, values: &[&str]) {
        let response = self.client.call(9, &produce_request("t", 0, -1, Some(batch_of(values))));
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }

    fn topics(&self, batches: &[Batch<'_>]) -> Vec<AcknowledgeTopic> {
        let batch = |&(first_offset, last_offset, types): &Batch<'_>| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        };
        let partition = |partition_index| AcknowledgePartition {
            partition_index,
            acknowledgement_batches: batches.iter().filter(|_| partition_index == 0).map(batch).collect(),
        };
        vec![AcknowledgeTopic { topic_id: self.topic, partitions: (0..self.partition_count).map(partition).collect() }]
    }

    fn request(&mut self, batches: &[Batch<'_>]) -> ShareFetchRequest {
        self.epoch += 1;
        ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some(self.id.clone()),
            share_session_epoch: self.epoch - 1,
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes: i32::MAX,
            max_records: 500,
            batch_size: 500,
            share_acquire_mode: 0,
            is_renew_ack: false,
            topics: self.topics(batches),
            forgotten_topics_data: Vec::new(),
        }
    }

    fn send(&mut self, batches: &[Batch<'_>], change: impl FnOnce(&mut ShareFetchRequest)) -> ShareFetchResponse {
        let mut request = self.request(batches);
        change(&mut request);
        self.client.call_own(ApiKey::ShareFetch, 2, &request)
    }

    fn fetch(&mut self, batches: &[Batch<'_>]) -> String {
        show(&self.send(batches, |_| {}))
    }

    /// Returns the request's error code, or else the partition's.
    fn acknowledge_as(&mut self, share_session_epoch: i32, batches: &[Batch<'_>]) -> i16 {
        let group_id = Some("g".into());
        let member_id = Some(self.id.clone());
        let topics = self.topics(batches);
        let is_renew_ack = batches.iter().any(|(.., types)| *types == [RENEW]);
        let request = ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, is_renew_ack, topics };
        let response: ShareAcknowledgeResponse = self.client.call_own(ApiKey::ShareAcknowledge, 2, &request);
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }

    fn acknowledge(&mut self, batches: &[Batch<'_>]) -> i16 {
        self.epoch += 1;
        self.acknowledge_as(self.epoch - 1, batches)
    }

    /// The start offset and the lag of each partition that has a ledger.
    fn offsets(&mut self) -> Vec<(i64, i64)> {
        let request =
            DescribeShareGroupOffsetsRequest { groups: vec![WantedGroup { group_id: "g".into(), topics: None }] };
        let response: DescribeShareGroupOffsetsResponse =
            self.client.call_own(ApiKey::DescribeShareGroupOffsets, 1, &request);
        let partitions = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| (partition.start_offset, partition.lag)).collect()
    }

    fn reset(&mut self, start_offset: i64) -> i16 {
        let partitions = vec![AlterPartition { partition_index: 0, start_offset }];
        let topics = vec![AlterTopic { topic_name: "t".into(), partitions }];
        let request = AlterShareGroupOffsetsRequest { group_id: "g".into(), topics };
        let response: AlterShareGroupOffsetsResponse =
            self.client.call_own(ApiKey::AlterShareGroupOffsets, 0, &request);
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }

    fn delete_offsets(&mut self) -> i16 {
        let topics = vec![DeleteTopic { topic_name: "t".into() }];
        let request = DeleteShareGroupOffsetsRequest { group_id: "g".into(), topics };
        let response: DeleteShareGroupOffsetsResponse =
            self.client.call_own(ApiKey::DeleteShareGroupOffsets, 0, &request);
        response.responses.first().map_or(response.error_code, |topic| topic.error_code)
    }

    fn delete_group(&mut self) -> i16 {
        let request = oracle::DeleteGroupsRequest::default().with_groups_names(vec![text("g").into()]);
        self.client.call(2, &request).results[0].error_code
    }

    fn delete_topic(&mut self, name: &str) {
        let request = oracle::DeleteTopicsRequest::default().with_topic_names(vec![text(name).into()]);
        assert_eq!(self.client.call(5, &request).responses[0].error_code, 0);
    }

    /// Each dead letter's value and headers.
    fn dead_letters(&mut self) -> Vec<String> {
        use oracle::fetch_request::{FetchPartition, FetchTopic};
        let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(text("dead").into()).with_partitions(vec![partition]);
        let mut response = self.client.call(12, &oracle::FetchRequest::default().with_topics(vec![topic]));
        let mut bytes = response.responses.remove(0).partitions.remove(0).records.unwrap();
        let mut letters = Vec::new();
        while let Some(header) = Header::read(&bytes) {
            let batch = bytes.split_to(header.bytes);
            for record in Records::of(&batch[HEADER_BYTES..], &header).map(Result::unwrap) {
                let words = [record.value].into_iter().chain(record.headers().map(|(_, value)| value));
                letters.push(words.map(|word| String::from_utf8_lossy(word.unwrap())).collect::<Vec<_>>().join(" "));
            }
        }
        letters
    }

    /// Crashes the shards, and opens a new connection.
    fn restart(&mut self) {
        self.client.kernel.restart(self.client.now);
        self.client.reconnect();
        self.epoch = 0;
    }
}

/// Everything that a member sees in a short life under these configs.
fn life(configs: &[(&str, &str)]) -> String {
    let [mut a] = group(1, 1, configs);
    a.produce(&["v"; 150]);
    let mut seen = vec![a.beat(1, None).heartbeat_interval_ms.to_string(), a.fetch(&[])];
    seen.push(a.acknowledge(&[(0, 0, &[RENEW])]).to_string());
    seen.extend([RELEASE, RELEASE, REJECT].map(|verdict| a.fetch(&[(0, 0, &[verdict])])));
    seen.extend(a.dead_letters());
    a.client.advance_ms(LOCK_MS);
    seen.push(a.fetch(&[]));
    a.client.advance_ms(20_000);
    // The test shard runs its timers after a request.
    a.describe();
    seen.push(a.describe().members.len().to_string());
    seen.join(", ")
}

#[test]
fn a_group_config_changes_a_members_life_exactly_if_its_table_says_so() {
    let usual = life(&[]);
    for definition in crate::config::group::TABLE {
        let value = match definition.name {
            // `a_groups_configs_act_and_outlast_a_restart` proves these three.
            "consumer.assignment.interval.ms" | "consumer.heartbeat.interval.ms" | "consumer.session.timeout.ms" => {
                continue;
            }
            // The conformance case `changed_isolation` proves this one, with a real transaction.
            "share.isolation.level" => continue,
            "errors.deadletterqueue.topic.name" => "dead",
            "share.auto.offset.reset" => "latest",
            "share.delivery.count.limit" | "streams.num.standby.replicas" => "2",
            "share.partition.max.record.locks" => "100",
            name if name.ends_with("heartbeat.interval.ms") => "7000",
            name if name.ends_with("session.timeout.ms") => "60000",
            _ => super::support::other_value(definition),
        };
        let changed = life(&[(definition.name, value)]);
        assert_eq!(changed != usual, definition.is_implemented(), "{}={value}: {changed}", definition.name);
    }
}

#[test]
fn members_share_the_records_of_one_partition_and_settle_each_record_on_its_own() {
    let [mut a, mut b] = group(1, 1, &[]);
    a.produce(&["0", "1", "2", "3"]);
    a.produce(&["4", "5"]);
    let first = a.send(&[], |request| request.max_records = 1);
    assert_eq!((show(&first).as_str(), first.acquisition_lock_timeout_ms), ("0-3x1", LOCK_MS as i32));
    assert_eq!(first.responses[0].partitions[0].records.0[0][21..], batch_of(&["0", "1", "2", "3"])[21..]);
    assert_eq!(show(&b.send(&[], |request| (request.max_records, request.share_acquire_mode) = (1, 1))), "4-4x1");
    assert_eq!(a.fetch(&[(0, 3, &[ACCEPT, RELEASE, REJECT, 0])]), "1-1x2 5-5x1");
    assert_eq!(a.offsets(), [(1, 3)]);
    assert_eq!([a.acknowledge(&[(1, 1, &[ACCEPT]), (5, 5, &[ACCEPT])]), b.acknowledge(&[(4, 4, &[ACCEPT])])], [0, 0]);
    assert_eq!(a.offsets(), [(6, 0)]);
}

#[test]
fn an_expired_lock_goes_to_another_member_and_its_late_acknowledgement_changes_nothing() {
    let [mut a, mut b] = group(1, 1, &[]);
    a.produce(&["0"]);
    assert_eq!(a.fetch(&[]), "0-0x1");
    pass_ms(&mut [&mut a, &mut b], LOCK_MS - 1);
    a.produce(&["1"]);
    assert_eq!([a.fetch(&[]), b.fetch(&[])], ["1-1x1", ""]);
    // Only the kernel knows that the lock has ended, because this session's clock stands still.
    b.client.advance_ms(1);
    assert_eq!(b.fetch(&[]), "0-0x2");
    assert_eq!(a.acknowledge(&[(0, 1, &[ACCEPT])]), 121);
    assert_eq!(a.offsets(), [(0, 2)]);
    a.client.advance_ms(1);
    assert_eq!([a.acknowledge(&[(0, 0, &[ACCEPT])]), a.acknowledge(&[(1, 1, &[ACCEPT])])], [121, 0]);
}

#[test]
fn a_renewal_restarts_the_lock_and_takes_no_records() {
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0", "1"]);
    assert_eq!(a.fetch(&[]), "0-1x1");
    a.produce(&["2"]);
    a.client.advance_ms(LOCK_MS - 1);
    let renew = |request: &mut ShareFetchRequest| {
        (request.is_renew_ack, request.max_bytes, request.min_bytes, request.max_records) = (true, 0, 0, 0);
    };
    assert_eq!(show(&a.send(&[(1, 1, &[RENEW])], renew)), "");
    a.client.advance_ms(LOCK_MS - 1);
    assert_eq!(a.fetch(&[]), "0-0x2 2-2x1");
    assert_eq!(a.fetch(&[(1, 1, &[RENEW])]), "!42");
    assert_eq!(a.acknowledge(&[(1, 1, &[RENEW])]), 0);
    configure(&mut a.client, &[("share.renew.acknowledge.enable", "false")]);
    assert_eq!([a.acknowledge(&[(1, 1, &[RENEW])]), a.acknowledge(&[(1, 1, &[ACCEPT])])], [121, 0]);
    assert_eq!(a.send(&[], |request| request.is_renew_ack = true).error_code, 42);
}

#[test]
fn bad_acknowledgements_change_nothing() {
    let [mut a, mut b] = group(1, 1, &[]);
    a.produce(&["0", "1", "2"]);
    a.produce(&["3"]);
    assert_eq!(show(&a.send(&[], |request| request.max_records = 3)), "0-2x1");
    assert_eq!(b.fetch(&[]), "3-3x1");
    let cases: [(&[Batch<'_>], i16); 11] = [
        (&[(0, 3, &[ACCEPT])], 121),
        (&[(0, i64::MAX, &[ACCEPT])], 121),
        (&[(0, 0, &[ACCEPT]), (i64::MAX, i64::MAX, &[REJECT])], 121),
        (&[(0, 1, &[ACCEPT]), (1, 2, &[ACCEPT])], 121),
        (&[(2, 2, &[ACCEPT]), (0, 0, &[ACCEPT])], 42),
        (&[(2, 1, &[ACCEPT])], 42),
        (&[(i64::MIN, 0, &[ACCEPT])], 42),
        (&[(0, 0, &[])], 42),
        (&[(0, 2, &[ACCEPT, ACCEPT])], 42),
        (&[(0, 1, &[ACCEPT, 5])], 42),
        (&[(0, 0, &[-1])], 42),
    ];
    for (batches, code) in cases {
        assert_eq!(a.acknowledge(batches), code, "{batches:?}");
        assert_eq!(a.fetch(batches), format!("!{code}"), "{batches:?}");
    }
    assert_eq!(a.offsets(), [(0, 4)]);
    assert_eq!([a.acknowledge(&[(0, 2, &[ACCEPT])]), a.acknowledge(&[(0, 2, &[ACCEPT])])], [0, 121]);
}

#[test]
fn a_session_needs_its_epoch_its_member_and_its_group() {
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0"]);
    assert_eq!([1, -1, 0].map(|epoch| a.acknowledge_as(epoch, &[])), [122, 122, 123]);
    type Change = fn(&mut ShareFetchRequest);
    let refusals: [(Change, i16); 6] = [
        (|request| request.share_session_epoch = 7, 122),
        (|request| request.group_id = None, 42),
        (|request| request.member_id = None, 42),
        (|request| request.member_id = Some("m".repeat(37).into()), 42),
        (|request| request.group_id = Some("other".into()), 122),
        (
            |request| {
                request.topics[0].partitions = (0..20_000)
                    .map(|partition_index| AcknowledgePartition {
                        partition_index,
                        acknowledgement_batches: Vec::new(),
                    })
                    .collect()
            },
            133,
        ),
    ];
    for (change, code) in refusals {
        a.epoch = 0;
        assert_eq!(a.send(&[], change).error_code, code);
    }
    a.epoch = 0;
    assert_eq!(a.send(&[(0, 0, &[ACCEPT])], |_| {}).error_code, 42);
    a.epoch = 0;
    assert_eq!(a.fetch(&[]), "0-0x1");
    assert_eq!([2, -2].map(|epoch| a.acknowledge_as(epoch, &[(0, 0, &[ACCEPT])])), [123, 123]);
    assert_eq!(show(&a.send(&[], |request| request.topics[0].topic_id = [7; 16])).matches("!100").count(), 1);
    assert_eq!(a.offsets(), [(0, 1)]);
}

#[test]
fn a_closed_session_and_a_closed_connection_free_their_records_at_once() {
    let [mut a, mut b, mut c] = group(4, 1, &[]);
    a.produce(&["0", "1", "2"]);
    assert_eq!(a.fetch(&[]), "0-2x1");
    assert_eq!(a.acknowledge_as(-1, &[(0, 0, &[ACCEPT])]), 0);
    assert_eq!(a.acknowledge(&[]), 122);
    assert_eq!(b.fetch(&[]), "1-2x2");
    b.client.kernel.leave(b.client.now);
    assert_eq!(c.fetch(&[]), "1-2x3");
}

#[test]
fn acknowledgements_counts_and_members_survive_a_crash() {
    let [mut a] = group(4, 1, &[]);
    a.produce(&["0", "1", "2"]);
    assert_eq!(a.fetch(&[]), "0-2x1");
    assert_eq!(a.acknowledge(&[(0, 1, &[ACCEPT, RELEASE])]), 0);
    a.restart();
    assert_eq!(a.beat(1, None).error_code, 0);
    assert_eq!(a.fetch(&[]), "1-1x2");
    // The restart has set the shards' clock back by a second.
    a.client.advance_ms(LOCK_MS + 1_000);
    assert_eq!(a.fetch(&[]), "1-1x3 2-2x2");
}

#[test]
fn a_poison_record_takes_no_other_record_to_the_dead_letter_topic() {
    for shard_count in [1, 4] {
        let [mut a] = group(shard_count, 1, &[("errors.deadletterqueue.topic.name", "dead")]);
        a.produce(&["poison", "fine", "unwanted"]);
        assert_eq!(a.fetch(&[]), "0-2x1");
        assert_eq!(a.fetch(&[(0, 2, &[RELEASE])]), "0-2x2");
        assert_eq!(a.fetch(&[(0, 2, &[RELEASE])]), "0-2x3");
        assert_eq!(a.fetch(&[(0, 2, &[RELEASE])]), "0-0x4");
        assert_eq!(a.fetch(&[(0, 0, &[RELEASE])]), "0-0x5");
        assert_eq!(a.fetch(&[(0, 0, &[RELEASE])]), "1-1x4");
        assert_eq!(a.fetch(&[(1, 1, &[ACCEPT])]), "2-2x4");
        assert_eq!(a.fetch(&[(2, 2, &[REJECT])]), "");
        assert_eq!(a.dead_letters(), ["poison t 0 0 g 5", "unwanted t 0 2 g 4"]);
        assert_eq!(a.offsets(), [(3, 0)]);
    }
}

#[test]
fn a_record_stays_while_the_dead_letter_topic_is_missing() {
    let [mut a] = group(1, 1, &[("errors.deadletterqueue.topic.name", "dead")]);
    assert_eq!(configure(&mut a.client, &[("errors.deadletterqueue.topic.name", "absent")]), 40);
    a.produce(&["0"]);
    a.delete_topic("dead");
    assert_eq!([a.fetch(&[]), a.fetch(&[(0, 0, &[REJECT])])], ["0-0x1", ""]);
    a.client.make_topic("dead", 1);
    a.client.advance_ms(LOCK_MS);
    assert_eq!([a.fetch(&[]), a.fetch(&[(0, 0, &[REJECT])])], ["0-0x2", ""]);
    assert_eq!(a.dead_letters(), ["0 t 0 0 g 2"]);
}

#[test]
fn a_compacted_topic_takes_no_dead_letters_and_its_poison_record_blocks_nothing() {
    use oracle::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    for shard_count in [1, 4] {
        let [mut a] = group(shard_count, 1, &[("errors.deadletterqueue.topic.name", "dead")]);
        let compact = AlterableConfig::default().with_name(text("cleanup.policy")).with_value(Some(text("compact")));
        let topic = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text("dead"));
        let resources = vec![topic.with_configs(vec![compact])];
        a.client.call(1, &oracle::IncrementalAlterConfigsRequest::default().with_resources(resources));
        assert_eq!(configure(&mut a.client, &[("errors.deadletterqueue.topic.name", "dead")]), 40);
        a.produce(&["0", "1", "2"]);
        assert_eq!([a.fetch(&[]), a.fetch(&[(0, 2, &[ACCEPT, REJECT, ACCEPT])])], ["0-2x1", ""]);
        assert_eq!((a.offsets(), a.dead_letters()), (vec![(1, 1)], Vec::new()));
    }
}

#[test]
fn a_group_that_reads_its_dead_letter_topic_writes_no_dead_letter() {
    let [mut a] = group(1, 1, &[("errors.deadletterqueue.topic.name", "t")]);
    a.produce(&["0"]);
    assert_eq!([a.fetch(&[]), a.fetch(&[(0, 0, &[REJECT])]), a.fetch(&[])], ["0-0x1", "", ""]);
    assert_eq!(a.offsets(), [(0, 1)]);
}

#[test]
fn a_reset_of_one_partition_leaves_the_others_at_their_ends() {
    let [mut a] = group(1, 4, &[("share.auto.offset.reset", "latest")]);
    (0..4).for_each(|index| a.client.produce("t", index, &["before"]));
    a.beat(-1, None);
    assert_eq!(a.reset(0), 0);
    a.beat(0, Some(&["t"]));
    assert_eq!([a.fetch(&[]), a.fetch(&[])], ["0-0x1", ""]);
}

#[test]
fn a_key_waits_for_its_earlier_record_through_the_retry_delay() {
    let [mut a, mut b] = group(1, 1, &[("share.order", "key"), ("share.retry.delay.ms", "700")]);
    a.produce(&["0", "1"]);
    assert_eq!([a.fetch(&[]), b.fetch(&[]), a.fetch(&[(0, 0, &[RELEASE])])], ["0-0x1", "", ""]);
    pass_ms(&mut [&mut a, &mut b], 699);
    assert_eq!(b.fetch(&[]), "");
    pass_ms(&mut [&mut a, &mut b], 1);
    assert_eq!([b.fetch(&[]), b.fetch(&[(0, 0, &[ACCEPT])])], ["0-0x2", "1-1x1"]);
}

#[test]
fn the_cap_on_locks_holds_until_a_member_acknowledges() {
    let [mut a, mut b] = group(1, 1, &[("share.partition.max.record.locks", "100")]);
    a.produce(&["v"; 150]);
    assert_eq!([a.fetch(&[]), b.fetch(&[])], ["0-99x1", ""]);
    assert_eq!(a.acknowledge(&[(10, 19, &[ACCEPT])]), 0);
    assert_eq!(b.fetch(&[]), "100-109x1");
}

#[test]
fn a_new_group_starts_where_its_config_says() {
    for (reset, expected) in [("latest", ""), ("by_duration:PT1M", ""), ("by_duration:PT1H0.5S", "0-0x1")] {
        let [mut a] = group(1, 1, &[("share.auto.offset.reset", reset)]);
        a.produce(&["0"]);
        a.client.now.wall_ms += 600_000;
        assert_eq!(a.fetch(&[]), expected, "{reset}");
        a.produce(&["1"]);
        assert_eq!(a.fetch(&[]), "1-1x1", "{reset}");
    }
}

#[test]
fn a_waiting_fetch_gets_the_next_record_of_any_shard_and_every_partition_gets_its_turn() {
    let [mut a, mut b] = group(4, 8, &[]);
    assert_eq!(a.fetch(&[]), "");
    let waiting =
        oracle::ShareFetchRequest::default().with_group_id(Some(text("g").into())).with_member_id(Some(text("m0")));
    let waiting = waiting.with_max_wait_ms(500).with_max_records(9);
    a.client.send(1, &waiting.with_share_session_epoch(1));
    assert!(a.client.output.is_empty());
    b.client.produce("t", 5, &["0"]);
    a.client.run();
    let (_, response) = a.client.receive::<oracle::ShareFetchRequest>(1).unwrap();
    assert_eq!(response.responses[0].partitions[0].partition_index, 5);
    (0..8).for_each(|index| b.client.produce("t", index, &["v"; 60]));
    let places = (0..60).map(|_| b.send(&[], |request| request.max_records = 1).responses.remove(0).partitions);
    let served = places.flatten().filter(|partition| !partition.acquired_records.is_empty());
    assert_eq!(served.map(|partition| partition.partition_index).collect::<std::collections::BTreeSet<_>>().len(), 8);
}

#[test]
fn a_recreated_topic_reaches_the_members_under_its_new_id() {
    let [mut a] = group(4, 1, &[]);
    a.produce(&["old"]);
    assert_eq!(a.fetch(&[]), "0-0x1");
    a.delete_topic("t");
    let gone = a.beat(1, None);
    assert_eq!((gone.assignment.0.unwrap().topic_partitions, gone.heartbeat_interval_ms), (vec![], 500));
    a.client.make_topic("t", 1);
    a.produce(&["new"]);
    assert_eq!(a.fetch(&[(0, 0, &[ACCEPT])]), "!100 !100");
    let old = ForgottenShareTopic { topic_id: a.topic, partitions: vec![0] };
    a.topic = a.beat(gone.member_epoch, None).assignment.0.unwrap().topic_partitions[0].topic_id;
    assert_eq!(show(&a.send(&[], |request| request.forgotten_topics_data = vec![old])), "0-0x1");
}

#[test]
fn heartbeats_repeat_a_lost_assignment_and_silent_members_expire() {
    let [mut a, mut b] = group(1, 2, &[]);
    let steady = a.beat(1, None);
    assert_eq!((steady.error_code, steady.member_epoch, steady.heartbeat_interval_ms), (0, 1, 5_000));
    assert_eq!(steady.assignment.0, None);
    let changed = a.beat(1, Some(&["t", "dead", "t"]));
    assert_eq!((changed.member_epoch, changed.assignment.0.as_ref().unwrap().topic_partitions.len()), (3, 2));
    assert_eq!(a.beat(1, None), changed);
    assert_eq!([2, 4, -2].map(|epoch| a.beat(epoch, None).error_code), [110, 110, 42]);
    assert_eq!([None, Some(&[][..])].map(|topics| a.beat(0, topics).error_code), [42, 42]);
    let described = a.describe();
    assert_eq!((described.group_state.as_str(), described.members.len()), ("Stable", 2));
    assert_eq!(described.members[1].assignment.topic_partitions[0].partitions, [0, 1]);
    for _ in 0..2 {
        pass_ms(&mut [&mut a, &mut b], 22_500);
        assert_eq!(a.beat(3, None).error_code, 0);
    }
    assert_eq!([b.beat(2, None).error_code, a.beat(-1, None).error_code], [25, 0]);
    assert_eq!(a.describe().group_state.as_str(), "Empty");
}

#[test]
fn share_groups_and_other_groups_refuse_each_other() {
    let [mut a] = group(1, 1, &[]);
    let join = oracle::JoinGroupRequest::default().with_group_id(text("g").into()).with_session_timeout_ms(10_000);
    assert_eq!(a.client.call(5, &join).error_code, 23);
    let listed = a.client.call(5, &oracle::ListGroupsRequest::default().with_types_filter(vec![text("share")])).groups;
    assert_eq!((listed[0].group_state.as_str(), listed[0].protocol_type.as_str()), ("Stable", "share"));
    assert_eq!(a.client.call(7, &oracle::OffsetFetchRequest::default().with_group_id(text("g").into())).error_code, 69);
    assert_eq!([a.beat(-1, None).error_code, a.delete_group()], [0, 0]);
    use oracle::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
    let topic = OffsetCommitRequestTopic::default().with_name(text("t").into());
    let topics = vec![topic.with_partitions(vec![OffsetCommitRequestPartition::default()])];
    a.client.call(8, &oracle::OffsetCommitRequest::default().with_group_id(text("g").into()).with_topics(topics));
    assert_eq!([a.beat(0, Some(&["t"])).error_code, a.describe().error_code, a.reset(0), a.delete_offsets()], [69; 4]);
}

#[test]
fn offsets_change_only_in_an_empty_group_and_end_with_the_group() {
    let [mut a] = group(4, 4, &[]);
    a.produce(&["0", "1", "2"]);
    while a.offsets().len() < 4 {
        a.fetch(&[]);
    }
    assert_eq!([a.reset(1), a.delete_offsets(), a.delete_group()], [68; 3]);
    a.beat(-1, None);
    assert_eq!([a.reset(-1), a.reset(2)], [42, 0]);
    assert_eq!(a.offsets(), [(2, 1), (0, 0), (0, 0), (0, 0)]);
    assert_eq!(a.fetch(&[(0, 0, &[ACCEPT])]), "!121 2-2x1");
    assert_eq!(
        [a.delete_offsets(), a.delete_offsets(), a.reset(1), a.delete_group(), a.delete_group()],
        [0, 3, 0, 0, 69]
    );
    a.restart();
    assert_eq!((a.offsets(), a.send(&[], |_| {}).error_code), (vec![], 122));
    assert_eq!((a.reset(1), a.describe().group_state.as_str(), a.offsets()), (0, "Empty", vec![(1, 2)]));
}

#[test]
fn a_session_pays_for_its_memory_and_is_refused_without_memory() {
    let [mut a] = group(1, 1, &[]);
    let open = |bytes_max| contract::memory::Budget::new("test", bytes_max).open([127, 0, 0, 1].into(), "kafka");
    a.client.reconnect_with(&open(0));
    assert_eq!(a.send(&[], |_| {}).error_code, 133);
    let memory = open(1 << 24);
    a.client.reconnect_with(&memory);
    a.epoch = 0;
    let before = memory.bytes();
    a.fetch(&[]);
    assert!(memory.bytes() > before);
    a.acknowledge_as(-1, &[]);
    assert_eq!(memory.bytes(), before);
}

/// KAFKA-20742.
#[test]
fn an_added_partition_starts_at_its_first_record_although_the_group_started_at_the_end() {
    use oracle::create_partitions_request::CreatePartitionsTopic;
    let [mut a, mut b] = group(4, 2, &[("share.auto.offset.reset", "latest")]);
    (0..2).for_each(|index| a.client.produce("t", index, &["before"]));
    a.partition_count = 1;
    assert_eq!([a.fetch(&[]), b.fetch(&[])], ["", ""]);
    let topics =
        vec![CreatePartitionsTopic::default().with_name(text("t").into()).with_count(4).with_assignments(None)];
    assert_eq!(
        a.client.call(3, &oracle::CreatePartitionsRequest::default().with_topics(topics)).results[0].error_code,
        0
    );
    (2..4).for_each(|index| a.client.produce("t", index, &["early"]));
    assert_eq!(show(&a.send(&[], |request| request.topics[0].partitions[0].partition_index = 3)), "3:0-0x1");
    b.partition_count = 4;
    assert_eq!(b.fetch(&[]), "2:0-0x1");
}

/// KAFKA-19476 and KAFKA-17541.
#[test]
fn the_delivery_limit_holds_when_the_last_lock_runs_out_or_its_session_closes() {
    let [mut a, mut b] = group(1, 1, &[("share.delivery.count.limit", "2")]);
    a.produce(&["expires"]);
    assert_eq!([a.fetch(&[]), a.fetch(&[(0, 0, &[RELEASE])])], ["0-0x1", "0-0x2"]);
    pass_ms(&mut [&mut a, &mut b], LOCK_MS);
    a.produce(&["closes"]);
    assert_eq!([a.fetch(&[]), a.fetch(&[(1, 1, &[RELEASE])])], ["1-1x1", "1-1x2"]);
    assert_eq!(a.acknowledge_as(-1, &[]), 0);
    assert_eq!((b.fetch(&[]).as_str(), b.offsets()), ("", vec![(2, 0)]));
}

/// KAFKA-18494.
#[test]
fn gaps_between_settled_records_return_after_a_crash() {
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0", "1", "2", "3", "4"]);
    assert_eq!([a.fetch(&[]), a.fetch(&[(1, 1, &[ACCEPT]), (3, 3, &[REJECT])])], ["0-4x1", ""]);
    a.restart();
    a.client.advance_ms(LOCK_MS + 1_000);
    assert_eq!((a.fetch(&[]).as_str(), a.offsets()), ("0-0x2 2-2x2 4-4x2", vec![(0, 3)]));
}

/// librdkafka 5414.
#[test]
fn records_that_are_deleted_while_a_member_holds_them_can_be_acknowledged() {
    use oracle::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0", "1", "2", "3"]);
    assert_eq!(a.fetch(&[]), "0-3x1");
    let topic = DeleteRecordsTopic::default().with_name(text("t").into());
    let topics = vec![topic.with_partitions(vec![DeleteRecordsPartition::default().with_offset(3)])];
    a.client.call(2, &oracle::DeleteRecordsRequest::default().with_topics(topics));
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]), 0);
    assert_eq!(a.fetch(&[]), "");
    assert_eq!(a.acknowledge(&[(1, 3, &[RELEASE, REJECT, ACCEPT])]), 0);
    assert_eq!((a.fetch(&[]).as_str(), a.offsets()), ("", vec![(4, 0)]));
}

/// librdkafka 5393.
#[test]
fn a_refused_opening_keeps_the_session_and_a_forgotten_partition_takes_acknowledgements() {
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0", "1"]);
    assert_eq!(a.fetch(&[]), "0-1x1");
    assert_eq!(a.send(&[(0, 0, &[ACCEPT])], |request| request.share_session_epoch = 0).error_code, 42);
    a.epoch -= 1;
    a.produce(&["2"]);
    let forgotten = vec![ForgottenShareTopic { topic_id: a.topic, partitions: vec![0] }];
    assert_eq!(show(&a.send(&[(0, 0, &[ACCEPT])], |request| request.forgotten_topics_data = forgotten)), "");
    assert_eq!(show(&a.send(&[(1, 1, &[ACCEPT])], |request| request.share_session_epoch = -1)), "");
    assert_eq!(a.offsets(), [(2, 1)]);
}

/// KAFKA-17218 and KAFKA-20034.
#[test]
fn descriptions_follow_resets_and_leave_a_deleted_topic_out() {
    let [mut a] = group(1, 1, &[]);
    a.produce(&["0", "1", "2"]);
    assert_eq!([a.fetch(&[]), a.fetch(&[(1, 2, &[ACCEPT])])], ["0-2x1", ""]);
    a.beat(-1, None);
    assert_eq!((a.reset(0), a.offsets()), (0, vec![(0, 3)]));
    a.beat(0, Some(&["t"]));
    a.delete_topic("t");
    let described = a.describe();
    assert_eq!((described.error_code, described.members[0].assignment.topic_partitions.len()), (0, 0));
    assert_eq!(a.offsets(), []);
}

#[test]
fn a_node_with_an_old_catalog_describes_the_offsets_on_every_shard() {
    use oracle::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as Wanted;
    let mut client = Client::several(4, 1).remove(0);
    let old = client.kernel.catalog();
    client.make_topic("t", 4);
    for at in (0..4).map(|index| client.placement("t", index)) {
        let group = Some(ledger_name("g"));
        let open = Manage { group, partitions: vec![at.partition], action: LedgerAction::Open(Start::First) };
        client.call_shard(at.shard, kernel::Command::Ledgers(Box::new(open)));
    }
    let wanted = Wanted::default().with_group_id(text("g").into()).with_topics(None);
    client.write(0, 0, &oracle::DescribeShareGroupOffsetsRequest::default().with_groups(vec![wanted]));
    client.session.handle_input(client.now, &old, &mut client.input);
    client.run();
    let (_, answer) = client.receive::<oracle::DescribeShareGroupOffsetsRequest>(0).unwrap();
    assert_eq!(answer.groups[0].topics[0].partitions.len(), 4);
}
