// SPDX-License-Identifier: Apache-2.0
//! Judges how traffic and data spread over nodes and partitions.

use super::{Code, Finding, Object, ObjectKind, Severity, command};
use crate::text::bytes;

/// Skew below this rate costs nothing.
pub const BYTES_PER_S_MIN: u64 = 1_000_000;
pub const PARTITION_BYTES_MAX: u64 = 100 << 30;
const NODE_PERCENT_OF_MEAN_MAX: u64 = 120;
const PARTITION_TIMES_OTHERS_MAX: u64 = 3;

/// An active node.
#[derive(Clone, Debug)]
pub struct NodeLoad {
    pub id: u32,
    /// The numbers of the node's shards, each with the bytes per second that its topics take and serve.
    pub shards: Vec<(u32, u64)>,
}

/// Finds the busiest node if it is 20 % above the mean, and if moving one of its shards lowers the peak.
pub fn node_skew(nodes: &[NodeLoad]) -> Option<Finding> {
    let load = |node: &&NodeLoad| node.shards.iter().map(|(_, rate)| rate).sum::<u64>();
    let busiest = nodes.iter().max_by_key(load)?;
    let idlest = nodes.iter().min_by_key(load)?;
    let peak = load(&busiest);
    let low = load(&idlest);
    let mean = nodes.iter().map(|node| load(&node)).sum::<u64>() / nodes.len() as u64;
    if peak <= BYTES_PER_S_MIN || peak * 100 <= mean * NODE_PERCENT_OF_MEAN_MAX {
        return None;
    }
    let moves = busiest.shards.iter().map(|&(shard, rate)| ((peak - rate).max(low + rate), shard));
    // A gain under a twentieth is within the noise of the rates.
    let (_, shard) = moves.min().filter(|(new_peak, _)| new_peak * 20 <= peak * 19)?;
    let evidence = format!("The node carries {}/s, and the mean of all nodes is {}/s.", bytes(peak), bytes(mean));
    let stats = [("bytes_per_s", peak), ("mean_bytes_per_s", mean)];
    let command = command::line("shard move", &[("to", Some(&idlest.id.to_string()))], &[&shard.to_string()]);
    let object = Object::global(ObjectKind::Node, busiest.id);
    let finding = Finding::new(Code::NodeSkew, Severity::Warning, object, &stats, evidence);
    Some(finding.mended("Move a shard to the idlest node.", command))
}

/// Finds a partition that gets over three times the mean of the other partitions.
///
/// `bytes_per_s` is the topic's intake, and `new_records` has each partition's growth over one period.
pub fn partition_skew(namespace: &str, topic: &str, bytes_per_s: u64, new_records: &[u64]) -> Option<Finding> {
    let (partition, &most) = new_records.iter().enumerate().max_by_key(|(_, count)| **count)?;
    let all = new_records.iter().sum::<u64>();
    let count = new_records.len() as u64;
    let rate = (u128::from(bytes_per_s) * u128::from(most) / u128::from(all.max(1))) as u64;
    if rate <= BYTES_PER_S_MIN || most * (count - 1) <= (all - most) * PARTITION_TIMES_OTHERS_MAX {
        return None;
    }
    let percent = most * 100 / all;
    let shown = bytes(rate);
    let evidence = format!("Partition {partition} of {count} gets {percent} % of the records, about {shown}/s.");
    let stats =
        [("bytes_per_s", rate), ("partition", partition as u64), ("partitions", count), ("share_percent", percent)];
    let object = Object::within(ObjectKind::Topic, namespace, topic);
    let command = doubling(&object, count);
    let remedy = "Give the records more distinct keys. More partitions help only if several busy keys share this one.";
    Some(Finding::new(Code::PartitionSkew, Severity::Warning, object, &stats, evidence).mended(remedy, command))
}

/// Finds the largest partition of a topic, if that partition holds 100 GiB.
pub fn oversize_partition(namespace: &str, topic: &str, stored_bytes: &[u64]) -> Option<Finding> {
    let (partition, &most) = stored_bytes.iter().enumerate().max_by_key(|(_, bytes)| **bytes)?;
    if most < PARTITION_BYTES_MAX {
        return None;
    }
    let evidence = format!("Partition {partition} holds {}, which one consumer must read alone.", bytes(most));
    let object = Object::within(ObjectKind::Topic, namespace, topic);
    let command = doubling(&object, stored_bytes.len() as u64);
    let stats = [("stored_bytes", most), ("partition", partition as u64)];
    let remedy = "Spread new records over more partitions, or shorten the retention. Keys may change their partition.";
    Some(Finding::new(Code::OversizePartition, Severity::Warning, object, &stats, evidence).mended(remedy, command))
}

fn doubling(topic: &Object, partition_count: u64) -> String {
    command::on(topic, "topic alter", &topic.name, &[("partitions", Some(&(2 * partition_count).to_string()))])
}
