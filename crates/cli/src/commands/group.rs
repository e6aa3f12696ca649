// SPDX-License-Identifier: Apache-2.0
//! `polylog group`: lists, describes, resets and deletes consumer groups through `/v1`, and resends dead letters.

use super::topic;
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Api, NodeInNamespace, parse, table};
use crate::terminal::output::{Column, Output, Table, plain};
use clap::{Args, Subcommand};
use ops::admin::groups::{GroupAnswer, GroupSummary, RESEND_COUNT_MAX, Resent, Unfinished};
use ops::admin::loss::Loss;
use ops::admin::offsets::{Anchor, Move, Moves, Position};
use ops::text::moment::{read_duration_ms, read_time};
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Subcommand, Debug)]
pub enum GroupCommand {
    /// List consumer groups
    List(List),
    /// Show members, assignments, lag, leases, retries and dead letters
    Describe(Describe),
    /// Reset the offsets of a group without members; a dry run unless --execute is given
    #[command(override_usage = "polylog group reset [OPTIONS] <--to-earliest|--to-latest|...> <NAME>")]
    Reset(Box<Reset>),
    /// Send a RocketMQ group's dead letters back to that group, oldest first
    Resend(Resend),
    /// Delete groups without members, including their offsets
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct List {
    /// List only groups in these states, such as stable,empty
    #[arg(long, value_name = "STATES", value_delimiter = ',')]
    state: Vec<String>,
    /// List only the groups that read this topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    #[command(flatten)]
    protocol: Protocol,
    #[command(flatten)]
    node: NodeInNamespace,
}

#[derive(Args, Debug)]
pub struct Describe {
    /// One or more groups
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    protocol: Protocol,
    #[command(flatten)]
    node: NodeInNamespace,
}

#[derive(Args, Debug)]
pub struct Reset {
    /// The group
    #[arg(value_name = "NAME")]
    name: String,
    /// Topic or partitions to reset; repeatable [default: all with committed offsets]
    #[arg(long = "topic", short, value_name = "TOPIC[:0,1]")]
    topics: Vec<String>,
    #[command(flatten)]
    target: Target,
    /// Apply the new offsets
    #[arg(long)]
    execute: bool,
    /// Do not ask for confirmation if messages would be skipped
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    protocol: Protocol,
    #[command(flatten)]
    node: NodeInNamespace,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Target {
    /// Reset to the oldest record
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the end, skipping all existing records
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this time, such as 2026-11-25T08:00:00Z
    #[arg(long, value_name = "TIME")]
    to_time: Option<String>,
    /// Go back this far from now, such as 2h
    #[arg(long, value_name = "DURATION")]
    by_duration: Option<String>,
    /// Move forward by this many records, or back if negative
    #[arg(long, value_name = "RECORDS", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Skip one record of one partition, whose committed offset this is
    #[arg(long, value_name = "OFFSET")]
    skip_record: Option<i64>,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// One or more groups
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    protocol: Protocol,
    #[command(flatten)]
    node: NodeInNamespace,
}

#[derive(Args, Debug)]
pub struct Resend {
    /// The group
    #[arg(value_name = "NAME")]
    name: String,
    /// Stop after this many dead letters [default: all that wait now]
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    protocol: Protocol,
    #[command(flatten)]
    node: NodeInNamespace,
}

#[derive(Args, Debug)]
struct Protocol {
    /// kafka, rocketmq or web; needed if several have a group of that name
    #[arg(long, value_name = "PROTOCOL")]
    protocol: Option<String>,
}

impl GroupCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            GroupCommand::List(list) => list.run(),
            GroupCommand::Describe(describe) => describe.run(),
            GroupCommand::Reset(reset) => reset.run(),
            GroupCommand::Resend(resend) => resend.run(),
            GroupCommand::Delete(delete) => delete.run(),
        }
    }
}

impl List {
    fn run(&self) -> Result<(), CommandError> {
        let (api, _) = self.node.connect()?;
        // `PreparingRebalance` and `preparing-rebalance` name the same state.
        let normal = |state: &String| state.replace(['-', '_', ' '], "").to_ascii_lowercase();
        let wanted: Vec<String> = self.state.iter().map(normal).collect();
        let topic = self.topic.as_ref().map(|topic| format!("&topic={}", encoded(topic))).unwrap_or_default();
        let mut groups: Vec<GroupSummary> = api.rows("groups", &(self.protocol.parameter() + &topic))?;
        groups.retain(|group| wanted.is_empty() || wanted.contains(&normal(&group.state)));
        let mut rows = Vec::new();
        for GroupSummary { group_id, group_type, state, protocol_type, member_count, lag, .. } in groups {
            rows.push(json!({
                "group": group_id, "state": state, "type": group_type, "protocol_type": protocol_type,
                "members": member_count, "lag": lag,
            }));
        }
        let columns = [
            (Column::Text("GROUP"), "group"),
            (Column::Text("STATE"), "state"),
            (Column::Text("TYPE"), "type"),
            (Column::Number("MEMBERS"), "members"),
            (Column::Number("LAG"), "lag"),
        ];
        api.print(&json!({ "groups": rows }), &rows, &columns)
    }
}

impl Describe {
    fn run(&self) -> Result<(), CommandError> {
        let (api, _) = self.node.connect()?;
        let mut rows = Vec::new();
        let mut texts = Vec::new();
        for name in &self.names {
            let mut group = self.protocol.fetch(&api, name)?;
            group.members.sort_by(|one, other| one.member_id.cmp(&other.member_id));
            if !group.offsets_complete {
                tell!("polylog: group {name:?} has more committed offsets than one answer shows");
            }
            let offsets = offset_rows(&api, &group)?;
            texts.push(to_text(&group, &offsets));
            rows.push(to_json(&group, &offsets));
        }
        Output::new(api.json).document_or_texts(&json!({ "groups": rows }), texts.into_iter())
    }
}

impl Reset {
    fn run(&self) -> Result<(), CommandError> {
        let to = self.target.position()?;
        let name = &self.name;
        let mut topics: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for text in &self.topics {
            let (topic, partitions) = read_partitions(text)?;
            topics.entry(topic).or_default().extend(partitions);
        }
        let (api, _) = self.node.connect()?;
        let subject = format!("group {name:?}");
        match api.find::<GroupAnswer>(&subject, &self.protocol.path(name, ""))? {
            Some(_) => {}
            None if topics.is_empty() => return Err(api.missing("group", "group_id", name)),
            None => tell!("polylog: group {name:?} does not exist; --execute creates it"),
        }
        let body = json!({ "to": to, "topics": topics, "dry_run": !self.execute });
        let Moves { moves } = parse(api.call(&subject, "POST", &self.protocol.path(name, "/reset"), Some(&body))?)?;
        let loss = Loss { skipped: moves.iter().map(|step| step.records).sum(), ..Loss::default() };
        let mut rows = Vec::new();
        for Move { topic, partition, from_offset: from, to_offset: to, clamped, .. } in moves {
            if clamped {
                tell!("polylog: the position lies outside {topic}-{partition}; the nearest offset is {to}");
            }
            rows.push(json!({ "topic": topic, "partition": partition, "from_offset": from, "to_offset": to }));
        }
        let columns = [
            (Column::Text("TOPIC"), "topic"),
            (Column::Number("PARTITION"), "partition"),
            (Column::Number("FROM"), "from_offset"),
            (Column::Number("TO"), "to_offset"),
        ];
        api.print(&json!({ "group": name, "executed": self.execute, "offsets": rows }), &rows, &columns)?;
        if !self.execute && !api.json {
            if !loss.is_empty() {
                tell!("{loss}");
            }
            tell!("polylog: this was a dry run; add --execute to apply it");
        }
        Ok(())
    }
}

impl Target {
    fn position(&self) -> Result<Position, CommandError> {
        let (anchor, value) = match self {
            Target { to_earliest: true, .. } => (Anchor::Start, 0),
            Target { to_latest: true, .. } => (Anchor::End, 0),
            Target { to_offset: Some(offset), .. } => (Anchor::Offset, *offset),
            Target { to_time: Some(time), .. } => {
                (Anchor::Time, read_time(time, now_ms()).map_err(CommandError::usage)?)
            }
            Target { by_duration: Some(age), .. } => {
                (Anchor::Time, now_ms() - read_duration_ms(age).map_err(CommandError::usage)?)
            }
            Target { skip_record: Some(commit), .. } => (Anchor::Skip, *commit),
            Target { shift_by, .. } => (Anchor::Current, shift_by.unwrap_or(0)),
        };
        Ok(Position { anchor, value: Some(value) })
    }
}

impl Resend {
    fn run(&self) -> Result<(), CommandError> {
        let (api, _) = self.node.connect()?;
        let name = &self.name;
        let subject = format!("group {name:?}");
        let path = self.protocol.path(name, "/resend");
        let Some(Unfinished { dead_letters, dead_letter_topic, .. }) = self.protocol.fetch(&api, name)?.unfinished
        else {
            return Err(CommandError::failed(format!("{subject}: the group's protocol has no dead letters")));
        };
        // A message that fails again returns as a new dead letter, so the count is fixed at the start.
        let wanted = dead_letters.min(self.count.unwrap_or(u64::MAX));
        let mut resent = 0;
        let mut skipped = 0;
        let mut remaining = dead_letters;
        while resent + skipped < wanted && remaining > 0 {
            let body = json!({ "count_max": u64::from(RESEND_COUNT_MAX).min(wanted - resent - skipped) });
            let step: Resent = parse(api.call(&subject, "POST", &path, Some(&body))?)?;
            (resent, skipped, remaining) = (resent + step.resent, skipped + step.skipped, step.remaining);
        }
        let mut lines = vec![format!("resent: {resent}, remaining: {remaining}")];
        if skipped > 0 {
            lines.push(format!("skipped: {skipped}, which have no way back and stay in {dead_letter_topic}"));
        }
        api.report(&json!(Resent { resent, skipped, remaining }), lines.into_iter())
    }
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let (api, _) = self.node.connect()?;
        // One wrong name stops the command before any deletion.
        self.names.iter().try_for_each(|name| self.protocol.fetch(&api, name).map(drop))?;
        api.confirm_each("Delete the committed offsets of", &self.names, |name| self.protocol.path(name, ""))?;
        api.delete_each("group", "deleted", &self.names, |name| self.protocol.path(name, ""))
    }
}

impl Protocol {
    fn parameter(&self) -> String {
        self.protocol.as_ref().map(|protocol| format!("protocol={}", encoded(protocol))).unwrap_or_default()
    }

    fn path(&self, name: &str, action: &str) -> String {
        format!("groups/{}{action}?{}", encoded(name), self.parameter())
    }

    fn fetch(&self, api: &Api, name: &str) -> Result<GroupAnswer, CommandError> {
        api.find(&format!("group {name:?}"), &self.path(name, ""))?
            .ok_or_else(|| api.missing("group", "group_id", name))
    }
}

/// Returns one row for each partition that the group has committed or that a member reads.
fn offset_rows(api: &Api, group: &GroupAnswer) -> Result<Vec<Value>, CommandError> {
    let commits: BTreeMap<_, _> =
        group.offsets.iter().map(|commit| ((&commit.topic, commit.partition), commit)).collect();
    let mut readers = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in &member.assigned {
            readers.extend(partitions.iter().map(|partition| ((topic, *partition as u32), &member.member_id)));
        }
    }
    let mut ends = BTreeMap::new();
    let uncommitted = readers.keys().filter(|key| !commits.contains_key(key));
    for name in uncommitted.map(|(topic, _)| *topic).collect::<BTreeSet<_>>() {
        ends.extend(
            topic::fetch(api, name)?.partitions.iter().map(|found| ((name, found.partition), found.end_offset)),
        );
    }
    let rows = commits.keys().chain(readers.keys()).collect::<BTreeSet<_>>().into_iter().map(|key| {
        let commit = commits.get(key);
        json!({
            "topic": key.0,
            "partition": key.1,
            "committed_offset": commit.map(|commit| commit.committed_offset),
            "end_offset": commit.map_or(ends.get(key).copied(), |commit| commit.end_offset),
            "lag": commit.and_then(|commit| commit.lag),
            "member": readers.get(key),
        })
    });
    Ok(rows.collect())
}

fn to_json(group: &GroupAnswer, offsets: &[Value]) -> Value {
    let members = group.members.iter().map(|member| {
        let assigned = member.assigned.iter().map(|(topic, numbers)| json!({ "topic": topic, "partitions": numbers }));
        json!({
            "member": member.member_id,
            "instance": member.group_instance_id,
            "client": member.client_id,
            "host": member.client_host,
            "assigned": assigned.collect::<Value>(),
        })
    });
    json!({
        "group": group.group_id,
        "state": group.state,
        "protocol_type": group.protocol_type,
        "protocol": group.protocol_name,
        "coordinator": group.coordinator,
        "members": members.collect::<Value>(),
        "offsets": offsets,
        "lag_seconds": group.lag_seconds,
        "type": group.group_type,
        "unfinished": group.unfinished,
        "lag_cause": group.lag_cause,
    })
}

fn to_text(group: &GroupAnswer, offsets: &[Value]) -> String {
    let mut text = format!("group        {}\nstate        {}\n", plain(&group.group_id), group.state);
    // Only Kafka's newer kinds of groups need the line.
    if group.group_type != "classic" && group.group_type != group.protocol {
        text += &format!("type         {}\n", plain(&group.group_type));
    }
    let mut protocol = vec![group.protocol_type.as_str(), group.protocol_name.as_str()];
    protocol.retain(|word| !word.is_empty());
    if !protocol.is_empty() {
        text += &format!("protocol     {}\n", plain(&protocol.join(", ")));
    }
    text += &format!("coordinator  {}\n", group.coordinator.map_or("-".to_owned(), |id| id.to_string()));
    text.extend(group.lag_cause.as_ref().map(|cause| format!("lag          {}\n", plain(&cause.sentence()))));
    // A smaller age is within the error of the estimate.
    if group.lag_seconds >= 60 {
        text += &format!("behind       {}\n", crate::terminal::output::age(group.lag_seconds * 1000));
    }
    text.extend(group.unfinished.as_ref().map(unfinished_text));
    if !group.members.is_empty() {
        let mut table = Table::new(&["MEMBER", "CLIENT", "HOST", "ASSIGNED"].map(Column::Text));
        for member in &group.members {
            let topics = member.assigned.iter().map(|(topic, partitions)| {
                format!("{topic}:{}", partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
            });
            let assigned = topics.collect::<Vec<_>>().join(" ");
            table.row([member.member_id.clone(), member.client_id.clone(), member.client_host.clone(), assigned]);
        }
        text += &format!("\n{}", table.to_text());
    }
    if !offsets.is_empty() {
        let columns = [
            (Column::Text("TOPIC"), "topic"),
            (Column::Number("PARTITION"), "partition"),
            (Column::Number("COMMITTED"), "committed_offset"),
            (Column::Number("END"), "end_offset"),
            (Column::Number("LAG"), "lag"),
            (Column::Text("MEMBER"), "member"),
        ];
        text += &format!("\n{}", table(offsets, &columns));
    }
    text
}

fn unfinished_text(unfinished: &Unfinished) -> String {
    let Unfinished { leased, retrying, dead_letters, dead_letter_topic, leases, .. } = unfinished;
    let mut text = format!("leased       {leased}\nretrying     {retrying}\n");
    text += &match dead_letter_topic.as_str() {
        "" => format!("given up     {dead_letters}\n"),
        topic => format!("dead letters {dead_letters} in {}\n", plain(topic)),
    };
    if !leases.is_empty() {
        let numbers = ["PARTITION", "OFFSET", "DELIVERIES", "SECONDS-LEFT"].map(Column::Number);
        let mut table = Table::new(&[&[Column::Text("LEASED-FROM")], &numbers[..]].concat());
        for lease in leases {
            let left_s = lease.until_ms.saturating_sub(now_ms() as u64).div_ceil(1000);
            let numbers = [lease.partition.into(), lease.offset, lease.deliveries.into(), left_s];
            table.add(std::iter::once(lease.topic.clone()).chain(numbers.iter().map(u64::to_string)));
        }
        text += &format!("\n{}", table.to_text());
    }
    text
}

/// Reads `TOPIC` or `TOPIC:0,1`.
fn read_partitions(text: &str) -> Result<(String, Vec<u32>), CommandError> {
    let Some((topic, numbers)) = text.split_once(':') else { return Ok((text.to_owned(), Vec::new())) };
    match numbers.split(',').map(str::parse).collect() {
        Ok(numbers) => Ok((topic.to_owned(), numbers)),
        Err(_) => Err(CommandError::usage(format!("{text:?} is not TOPIC or TOPIC:0,1"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_their_partitions_are_read() {
        assert_eq!(read_partitions("t"), Ok(("t".to_owned(), Vec::new())));
        assert_eq!(read_partitions("t:0,12"), Ok(("t".to_owned(), vec![0, 12])));
        assert!(read_partitions("t:").is_err());
        assert!(read_partitions("t:a").is_err());
    }
}
