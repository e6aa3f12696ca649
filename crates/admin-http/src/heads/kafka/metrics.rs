// SPDX-License-Identifier: Apache-2.0
//! The states, the members and the lag of Kafka's consumer groups on `/metrics`.
//!
//! Owns: the names of these metrics and the bound on their series. Must not know: how lag is counted.

use crate::exporter::{Counted, Exporter, Scrape};
use ops::admin::groups::Lags;
use ops::admin::host::Pending;
use ops::metrics::objects::LABEL_BYTES_MAX;
use ops::metrics::page::{Measure, Samples, one, render};
use std::collections::BTreeMap;
use std::fmt;

pub struct KafkaExporter;

impl Exporter for KafkaExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async {
            let groups = scrape.objects.and_then(|Counted { stats, age }| {
                Some(Counted { stats: Groups::of(stats.default_lags.as_ref()?, scrape.series_max).into(), age: *age })
            });
            Ok(text(groups)? + &super::exporter_names::text(scrape)?)
        })
    }
}

/// One count, within the bound on series.
struct Groups {
    /// Groups by state and type.
    states: Samples<u64>,
    /// Members by group, within the same bound as `lags`.
    members: Samples<u64>,
    /// Records by group and topic.
    lags: Samples<u64>,
    /// Pairs of group and topic that `lags` omits because of the bound or a long name.
    left_out: u64,
    /// The largest lag of any group on any topic, including omitted pairs.
    largest_lag: u64,
}

impl Groups {
    fn of(lags: &Lags, series_max: usize) -> Groups {
        let shown = lags.records.iter().filter(|((group, _), _)| group.len() <= LABEL_BYTES_MAX).take(series_max);
        let shown: Samples<u64> = shown
            .map(|((group, topic), &records)| {
                (vec![("group", group.to_string()), ("topic", topic.to_string())], records)
            })
            .collect();
        let mut states: BTreeMap<(&str, &str), u64> = BTreeMap::new();
        lags.groups.iter().for_each(|group| *states.entry((&group.state, &group.group_type)).or_default() += 1);
        let states = states.into_iter();
        let states = states.map(|((state, kind), count)| (vec![("state", state.into()), ("type", kind.into())], count));
        let members = lags.groups.iter().filter(|group| group.group_id.len() <= LABEL_BYTES_MAX).take(series_max);
        let members = members.map(|group| {
            (vec![("group", group.group_id.clone()), ("type", group.group_type.clone())], group.member_count.into())
        });
        Groups {
            states: states.collect(),
            members: members.collect(),
            left_out: (lags.records.len() - shown.len()) as u64 + lags.incomplete,
            largest_lag: lags.records.values().copied().max().unwrap_or(0),
            lags: shown,
        }
    }
}

fn text(counted: Option<Counted<Groups>>) -> Result<String, fmt::Error> {
    render(move |page| {
        let mut family = |name: &str, of: Measure, help: &str, samples: fn(&Counted<Groups>) -> Samples<u64>| {
            page.levels(name, of, help, counted.as_ref().map(samples).unwrap_or_default())
        };
        let help = "Consumer groups, by state and type";
        family("kafka_groups", Measure::Count, help, |counted| counted.stats.states.clone())?;
        family("kafka_group_members", Measure::Count, "Members of a group", |counted| counted.stats.members.clone())?;
        let help = "Records that a group has not committed yet, by topic";
        family("kafka_group_lag", Measure::Count, help, |counted| counted.stats.lags.clone())?;
        let help = "The largest lag of any group on any topic, including omitted series";
        family("kafka_group_lag_largest", Measure::Count, help, |counted| one(counted.stats.largest_lag))?;
        let help = "Lag series omitted because of metrics.group_lag_series_max or a long name";
        family("kafka_group_lag_left_out", Measure::Count, help, |counted| one(counted.stats.left_out))?;
        family("kafka_group_lag_age", Measure::Seconds, "Age of the group metrics", |counted| {
            one(counted.age.as_secs())
        })
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use ops::admin::groups::GroupSummary;
    use std::time::Duration;

    /// A page with a sample for every family.
    pub fn example() -> Result<String, fmt::Error> {
        let records = [(("a \"group\"".into(), "t".into()), 7), (("b".into(), "t".into()), 9)].into();
        let [group_id, protocol, protocol_type, state, group_type] =
            ["b", "kafka", "consumer", "Stable", "consumer"].map(String::from);
        let group = GroupSummary {
            group_id,
            protocol,
            protocol_type,
            state,
            group_type,
            member_count: 2,
            ..GroupSummary::default()
        };
        let lags = Lags { groups: vec![group], records, incomplete: 0 };
        text(Some(Counted { stats: Groups::of(&lags, 1).into(), age: Duration::ZERO }))
    }

    #[test]
    fn labels_are_escaped_and_omitted_series_still_count() {
        let text = example().unwrap();
        for line in [
            r#"polylog_kafka_group_lag{group="a \"group\"",topic="t"} 7"#,
            "polylog_kafka_group_lag_left_out 1",
            "polylog_kafka_group_lag_largest 9",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }
}
