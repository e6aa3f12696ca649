// SPDX-License-Identifier: Apache-2.0
//! Exports metrics under the names of `kafka_exporter`, so existing dashboards and alerts need no exporter.
//!
//! Owns: the mapping to the exporter's names. Must not know: how values are collected.

use crate::exporter::Scrape;
use ops::admin::groups::PartitionLag;
use ops::metrics::objects::{Family, Objects, PartitionRow};
use ops::metrics::page::write_family;
use std::fmt;

const PROTOCOL: &str = "kafka";
const PARTITIONS: [Family<PartitionRow>; 6] = [
    ("current_offset", "The offset of a partition's next record", |it| it.end_offset),
    ("oldest_offset", "The offset of a partition's first record", |it| it.start_offset),
    ("replicas", "Nodes that store a partition; 1 unless the storage is replicated", |it| it.replica_count),
    ("in_sync_replica", "Replicas that are current", |it| it.in_sync_count),
    ("under_replicated_partition", "1 while a replica is not current", |it| {
        (it.in_sync_count < it.replica_count).into()
    }),
    ("leader_is_preferred", "1 while a partition has a leader", |it| it.leader.is_some().into()),
];
const POSITIONS: [Family<PartitionLag>; 2] = [
    ("current_offset", "A group's committed offset", |it| it.committed_offset),
    ("lag", "Records that a group has not committed", |it| it.lag),
];

pub fn text(scrape: &Scrape<'_>) -> Result<String, fmt::Error> {
    let mut text = String::new();
    let out = &mut text;
    let none = Objects::default();
    let Objects { topics, groups, lags, .. } = scrape.objects.map_or(&none, |counted| &counted.stats);
    let running = scrape.levels.cluster.nodes.iter().filter(|node| node.is_running()).count() as u64;
    let bare = String::new();
    let brokers = scrape.levels.shards.contains_key(&0).then_some((&bare, running));
    write_family(out, "kafka_brokers", "Running nodes; only from the owner of shard 0", brokers)?;

    let counts = topics.iter().map(|it| (&it.labels, it.partitions.len() as u64));
    write_family(out, "kafka_topic_partitions", "Partitions of a topic", counts)?;
    let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
    for (name, help, stat) in PARTITIONS {
        write_family(
            out,
            &format!("kafka_topic_partition_{name}"),
            help,
            partitions().map(|it| (&it.labels, stat(it))),
        )?;
    }
    let leaders = partitions().filter_map(|it| Some((&it.labels, it.leader?.into())));
    write_family(out, "kafka_topic_partition_leader", "The node that serves a partition", leaders)?;

    let members = groups.iter().filter(|it| it.protocol == PROTOCOL).map(|it| (&it.labels, it.members));
    write_family(out, "kafka_consumergroup_members", "Members of a group", members)?;
    let lags = || lags.iter().filter(|it| it.protocol == PROTOCOL);
    for (name, help, stat) in POSITIONS {
        let each = lags().flat_map(|it| &it.partitions).map(|(labels, it)| (labels, stat(it)));
        write_family(out, &format!("kafka_consumergroup_{name}"), help, each)?;
        // A client can commit any offset.
        let sums =
            lags().map(|it| (&it.labels, it.partitions.iter().map(|it| stat(&it.1)).fold(0, u64::saturating_add)));
        write_family(out, &format!("kafka_consumergroup_{name}_sum"), &format!("{help}, over all partitions"), sums)?;
    }
    Ok(text)
}
