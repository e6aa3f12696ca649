// SPDX-License-Identifier: Apache-2.0
//! Exports metrics under the names of `rocketmq-exporter`, so existing dashboards and alerts need no exporter.
//!
//! Owns: the mapping to the exporter's names and labels. Must not know: how values are collected.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;

/// RocketMQ's topics and groups at one moment. The names use RocketMQ's alphabet, so no label needs escaping.
#[derive(Clone, Debug, Default)]
pub struct Census {
    pub cluster: &'static str,
    pub broker: &'static str,
    pub topics: BTreeMap<String, Flow>,
    /// By group and topic.
    pub readers: BTreeMap<(String, String), Reader>,
    pub groups: BTreeMap<String, Members>,
}

/// The purpose of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Plain,
    Retries,
    DeadLetters {
        group: String,
    },
}

/// The writes to a topic, or one group's reads of a topic.
#[derive(Clone, Debug, Default)]
pub struct Flow {
    pub role: Role,
    /// The sum over the topic's queues.
    pub offset: u64,
    /// The offset's growth since the previous census.
    pub per_second: f64,
}

#[derive(Clone, Debug, Default)]
pub struct Reader {
    pub flow: Flow,
    pub lag: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Members {
    pub count: u64,
    pub is_broadcast: bool,
}

const FAMILIES: [(&str, &str); 12] = [
    ("broker_tps", "The sum of rocketmq_producer_tps"),
    ("broker_qps", "The sum of rocketmq_consumer_tps"),
    ("producer_offset", "Messages ever written to a topic"),
    ("producer_tps", "Messages written in a second"),
    ("topic_retry_offset", "Messages ever written to a retry topic"),
    ("topic_dlq_offset", "Dead letters that a group ever caused"),
    ("consumer_offset", "The sum of a group's offsets in a topic"),
    ("consumer_tps", "Messages that a group finishes in a second"),
    ("group_diff", "Messages of a topic that a group has not finished"),
    ("group_retrydiff", "Due messages in a group's retry topic"),
    ("group_dlqdiff", "Dead letters that nobody has sent back"),
    ("group_count", "Connected consumers of a group"),
];

/// A family's name, the labels and the value.
type Sample = (&'static str, String, f64);

impl Census {
    /// Derives the rates. A new or rewound offset has the rate 0.
    pub fn compare(&mut self, earlier: &Census, interval: Duration) {
        let derive = |flow: &mut Flow, old: Option<&Flow>| {
            flow.per_second =
                old.map_or(0, |old| flow.offset.saturating_sub(old.offset)) as f64 / interval.as_secs_f64();
        };
        for (topic, flow) in &mut self.topics {
            derive(flow, earlier.topics.get(topic));
        }
        for (key, reader) in &mut self.readers {
            derive(&mut reader.flow, earlier.readers.get(key).map(|old| &old.flow));
        }
    }

    fn topic_samples(&self, node: &str, samples: &mut Vec<Sample>) {
        let mut total = 0.0;
        for (topic, flow) in &self.topics {
            let labels = format!(r#"{node},topic="{topic}""#);
            let offset = flow.offset as f64;
            match &flow.role {
                Role::Plain => {
                    total += flow.per_second;
                    samples.push(("producer_tps", labels.clone(), flow.per_second));
                    samples.push(("producer_offset", labels, offset));
                }
                Role::Retries => samples.push(("topic_retry_offset", labels, offset)),
                Role::DeadLetters { group } => {
                    samples.push(("topic_dlq_offset", format!(r#"{node},group="{group}""#), offset))
                }
            }
        }
        samples.push(("broker_tps", node.to_owned(), total));
    }

    fn group_samples(&self, node: &str, samples: &mut Vec<Sample>) {
        let mut total = 0.0;
        for ((group, topic), Reader { flow, lag }) in &self.readers {
            let pair = format!(r#"group="{group}",topic="{topic}""#);
            let Members { count, is_broadcast } = self.groups.get(group).copied().unwrap_or_default();
            // The label holds the ordinal of Apache's `MessageModel`.
            let labels = format!(r#"{pair},countOfOnlineConsumers="{count}",msgModel="{}""#, u8::from(!is_broadcast));
            let family = match flow.role {
                Role::Plain => "group_diff",
                Role::Retries => "group_retrydiff",
                Role::DeadLetters { .. } => "group_dlqdiff",
            };
            samples.push((family, labels, *lag as f64));
            if flow.role == Role::Plain {
                total += flow.per_second;
                samples.push(("consumer_offset", format!("{node},{pair}"), flow.offset as f64));
                samples.push(("consumer_tps", format!("{node},{pair}"), flow.per_second));
            }
        }
        for (group, members) in &self.groups {
            samples.push(("group_count", format!(r#"group="{group}""#), members.count as f64));
        }
        samples.push(("broker_qps", node.to_owned(), total));
    }
}

/// Lists every family. Without a census, the families have no samples.
pub fn text(census: Option<&Census>) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let mut samples = Vec::new();
    if let Some(census) = census {
        let node = format!(r#"cluster="{}",broker="{}""#, census.cluster, census.broker);
        census.topic_samples(&node, &mut samples);
        census.group_samples(&node, &mut samples);
    }
    for (name, help) in FAMILIES {
        writeln!(out, "# HELP rocketmq_{name} {help}\n# TYPE rocketmq_{name} gauge")?;
        for (_, labels, value) in samples.iter().filter(|sample| sample.0 == name) {
            writeln!(out, "rocketmq_{name}{{{labels}}} {value}")?;
        }
    }
    Ok(out)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A census with a sample for every family.
    pub fn census(offset: u64) -> Census {
        let mut census = Census { cluster: "c", broker: "b", ..Census::default() };
        for (topic, role) in [("t", Role::Plain), ("r", Role::Retries), ("d", Role::DeadLetters { group: "g".into() })]
        {
            let flow = Flow { role, offset, per_second: 0.0 };
            census.topics.insert(topic.into(), Flow { offset: 2 * offset, ..flow.clone() });
            census.readers.insert(("g".into(), topic.into()), Reader { flow, lag: offset });
        }
        census.groups.insert("g".into(), Members::default());
        census
    }

    #[test]
    fn rates_follow_the_offsets_of_plain_topics_and_are_never_negative() {
        for (earlier, rates) in [(census(5), ["5", "2.5"]), (census(99), ["0", "0"]), (Census::default(), ["0", "0"])] {
            let mut later = census(30);
            later.compare(&earlier, Duration::from_secs(10));
            let text = text(Some(&later)).unwrap();
            let totals = text.lines().filter(|line| line.starts_with("rocketmq_broker_"));
            assert_eq!(totals.filter_map(|line| line.rsplit(' ').next()).collect::<Vec<_>>(), rates);
        }
    }
}
