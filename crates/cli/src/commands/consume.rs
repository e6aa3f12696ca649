// SPDX-License-Identifier: Apache-2.0
//! `polylog consume` prints a topic's records, either up to the end offsets at launch or indefinitely.
//!
//! Owns: each partition's start and end, the record limit, the output format, commits.
//! Invariant: a group member commits only records that were printed and flushed.
//!
//! JSON: one object per record, as `record_text.rs` defines it.

use super::record_decoding::RecordDecoder;
use super::record_text::{Format, JsonRecord, PLACEHOLDERS, unescape};
use crate::now_ms;
use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::api::Api;
use crate::remote::kafka::{Broker, find_topic};
use crate::terminal::interrupt;
use crate::terminal::output::{Output, Progress};
use clap::Args;
use kafka_client::fetcher::{Fetcher, Visit};
use kafka_client::member::{Member, Membership};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use model::batch::Record;
use ops::text::moment::{POSITION_FORMS, PositionArg, read_position};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Longest time that a fetch waits for new records.
const WAIT_MS: u64 = 500;
/// Commit interval of a group member. The member also commits on exit.
const COMMIT_MS: u64 = 5_000;

#[derive(Args, Debug)]
pub struct Consume {
    /// The topic to read
    topic: String,
    #[arg(long, short = 'o', value_name = "PLACE", allow_hyphen_values = true, help = format!("Start position: \
        {POSITION_FORMS} [default: earliest]"))]
    from: Option<String>,
    /// Stop before this position (same forms as --from), or at the current end of the topic if that comes first
    #[arg(long, short = 'u', value_name = "PLACE", allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<String>,
    /// Stop after this many records
    #[arg(long, short = 'c', value_name = "NUMBER")]
    count: Option<u64>,
    /// Keep waiting for new records
    #[arg(long, short = 'F')]
    follow: bool,
    /// Read this partition; repeatable [default: all]
    #[arg(long, short, value_name = "NUMBER")]
    partition: Vec<i32>,
    /// Join this consumer group, resume from its offsets (or --from if it has none), and commit printed records
    #[arg(long, short, value_name = "NAME", conflicts_with = "partition")]
    group: Option<String>,
    #[arg(long, short, value_name = "FORMAT", conflicts_with = "json", help = format!("Output format: {PLACEHOLDERS} \
        [default: %v\\n]"))]
    format: Option<String>,
    /// Print the key and this separator before each value
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with_all = ["format", "json"])]
    key_separator: Option<String>,
    /// Text to print for a null key or value
    #[arg(long, value_name = "TEXT", default_value = "")]
    null: String,
    /// Print keys and values that name a schema as JSON
    #[arg(long, short = 'd')]
    decode: bool,
    /// HTTP address of the node, for --decode [default: port 7070 of --server]
    #[arg(long, value_name = "ADDRESS", env = "POLYLOG_API", hide_env_values = true)]
    api: Option<String>,
    #[command(flatten)]
    broker: Broker,
}

/// Formats, prints and counts records.
struct Printer<'a> {
    topic: &'a str,
    format: Option<Format>,
    decoder: Option<RecordDecoder>,
    output: Output,
    text: Vec<u8>,
    left: u64,
    written: u64,
}

impl Printer<'_> {
    fn write(&mut self, partition: i32, offset: i64, record: &Record<'_>) -> Result<(), CommandError> {
        let decoded = self.decoder.as_mut().map(|decoder| decoder.decode(record, offset)).transpose()?;
        let [key, value] = decoded.unwrap_or_default();
        let key = key.as_deref().map(str::as_bytes);
        let value = value.as_deref().map(str::as_bytes);
        let record = &Record { key: key.or(record.key), value: value.or(record.value), ..*record };
        self.left -= 1;
        self.written += 1;
        match &self.format {
            None => self.output.line(&JsonRecord::new(self.topic, partition, offset, record)),
            Some(format) => {
                self.text.clear();
                format.write(&mut self.text, self.topic, partition, offset, record);
                self.output.bytes(&self.text)
            }
        }
    }
}

impl Consume {
    pub fn run(&self) -> Result<(), CommandError> {
        let now_ms = now_ms();
        let place = |text: &Option<String>, otherwise| match text {
            None => Ok(otherwise),
            Some(text) => read_position(text, now_ms).map_err(CommandError::usage),
        };
        let from = place(&self.from, PositionArg::Earliest)?;
        let until = place(&self.until, PositionArg::Latest)?;
        let api = self.decode.then(|| Api::beside(&self.broker, self.api.clone())).transpose()?;
        let mut printer = Printer {
            decoder: api.map(RecordDecoder::new),
            topic: &self.topic,
            format: self.format()?,
            output: Output::new(self.broker.json),
            text: Vec::new(),
            left: self.count.unwrap_or(u64::MAX),
            written: 0,
        };
        let mut client = self.broker.connect()?;
        let topic = find_topic(&mut client, &self.topic)?;
        let chosen = chosen_partitions(&topic, &self.partition)?;
        interrupt::listen().map_err(|why| CommandError::failed(format!("cannot listen for signals: {why}")))?;

        let bounds = client.bounds(&topic)?;
        let mut ends =
            if self.follow { BTreeMap::new() } else { resolve(&mut client, &topic, &chosen, until, &bounds)? };
        // Only --follow waits for records that do not exist yet.
        for (partition, end) in &mut ends {
            *end = (*end).min(bounds.get(partition).map_or(0, |bounds| bounds.1));
        }
        if let Some(group) = &self.group {
            let reader =
                GroupConsumer { group, topic: &topic, from, bounds: &bounds, ends: &ends, follow: self.follow };
            let outcome = reader.run(&mut client, &mut printer);
            let flushed = printer.output.flush();
            return outcome.and(flushed);
        }
        let mut positions = resolve(&mut client, &topic, &chosen, from, &bounds)?;
        let asked = positions.clone();
        clamp(&mut positions, &bounds);
        for partition in positions.keys().filter(|partition| positions.get(*partition) != asked.get(*partition)) {
            let (first, end) = bounds.get(partition).copied().unwrap_or_default();
            tell!(
                "polylog: start position out of range: {}-{partition} has offsets {first} to {end} (exclusive)",
                topic.name
            );
        }
        let mut fetcher = Fetcher::new(topic, positions);
        let outcome = read_on(&mut client, &mut fetcher, &ends, self.follow, &mut printer);
        let is_cut_short = !self.follow && printer.left > 0 && drop_ended(&mut fetcher, &ends, false);
        let outcome = match outcome {
            Ok(()) if is_cut_short => Err(CommandError::failed("interrupted before the end of the topic")),
            outcome => outcome,
        };
        let flushed = printer.output.flush();
        outcome.and(flushed)
    }

    fn format(&self) -> Result<Option<Format>, CommandError> {
        if self.broker.json {
            return Ok(None);
        }
        let format = match (&self.format, &self.key_separator) {
            (Some(format), _) => format.clone(),
            (None, None) => "%v\\n".to_owned(),
            (None, Some(separator)) => {
                unescape(separator).map_err(CommandError::usage)?;
                format!("%k{}%v\\n", separator.replace('%', "%%"))
            }
        };
        Format::read(&format, &self.null).map(Some).map_err(CommandError::usage)
    }
}

/// Fetches and prints until every partition has reached its end.
fn read_on(
    client: &mut Client,
    fetcher: &mut Fetcher,
    ends: &BTreeMap<i32, i64>,
    follow: bool,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let mut progress = Progress::new(!std::io::stdout().is_terminal());
    while printer.left > 0 && !interrupt::happened() {
        if !drop_ended(fetcher, ends, follow) {
            break;
        }
        read_once(client, fetcher, ends, printer)?;
        let written = printer.written;
        progress.show(|| format!("{written} records"));
    }
    progress.end();
    Ok(())
}

/// Drops finished partitions and returns whether any remain. Only --follow reads partitions added after launch.
fn drop_ended(fetcher: &mut Fetcher, ends: &BTreeMap<i32, i64>, follow: bool) -> bool {
    for (partition, position) in fetcher.positions() {
        if ends.get(&partition).map_or(!follow, |end| position >= *end) {
            fetcher.drop_partition(partition);
        }
    }
    !fetcher.positions().is_empty()
}

/// Fetches once and prints the records.
fn read_once(
    client: &mut Client,
    fetcher: &mut Fetcher,
    ends: &BTreeMap<i32, i64>,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let chunks = fetcher.poll(client, Duration::from_millis(WAIT_MS), &mut |jump| tell!("polylog: {jump}"))?;
    for chunk in &chunks {
        let end = ends.get(&chunk.partition).copied().unwrap_or(i64::MAX);
        fetcher.walk::<CommandError>(chunk, |offset, record| {
            if offset >= end || printer.left == 0 || interrupt::happened() {
                return Ok(Visit::NotTaken);
            }
            printer.write(chunk.partition, offset, record)?;
            Ok(if printer.left == 0 { Visit::TakenLast } else { Visit::Taken })
        })?;
    }
    if !chunks.is_empty() {
        printer.output.flush()?;
    }
    Ok(())
}

/// Consumes as a group member, starting at the committed offsets.
struct GroupConsumer<'a> {
    group: &'a str,
    topic: &'a Topic,
    /// Start position for partitions without a committed offset.
    from: PositionArg,
    bounds: &'a BTreeMap<i32, (i64, i64)>,
    ends: &'a BTreeMap<i32, i64>,
    follow: bool,
}

impl GroupConsumer<'_> {
    fn run(&self, client: &mut Client, printer: &mut Printer<'_>) -> Result<(), CommandError> {
        let mut member = Member::new(self.group, &self.topic.name);
        let outcome = self.take_part(client, &mut member, printer);
        let left = member.leave(client).map_err(CommandError::from);
        outcome.and(left)
    }

    /// Joins and consumes, once per group generation.
    fn take_part(
        &self,
        client: &mut Client,
        member: &mut Member,
        printer: &mut Printer<'_>,
    ) -> Result<(), CommandError> {
        loop {
            let partitions = match member.join(client, interrupt::flag()) {
                Ok(partitions) => partitions,
                Err(ClientError::Cancelled) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            if partitions.is_empty() && !self.follow {
                tell!("polylog: all partitions are assigned to other members of group {:?}", self.group);
            }
            let committed = self.committed(client, &partitions)?;
            let mut read = resolve(client, self.topic, &partitions, self.from, self.bounds)?;
            clamp(&mut read, self.bounds);
            read.extend(&committed);
            let mut fetcher = Fetcher::new(self.topic.clone(), read.clone());
            let mut reading = GroupOffsets { committed, read };
            if self.read_generation(client, member, &mut fetcher, &mut reading, printer)? {
                return Ok(());
            }
        }
    }

    /// Returns `true` when finished, or `false` if the member must rejoin.
    fn read_generation(
        &self,
        client: &mut Client,
        member: &mut Member,
        fetcher: &mut Fetcher,
        reading: &mut GroupOffsets,
        printer: &mut Printer<'_>,
    ) -> Result<bool, CommandError> {
        let mut next_commit = Instant::now() + Duration::from_millis(COMMIT_MS);
        loop {
            let any = drop_ended(fetcher, self.ends, self.follow);
            if interrupt::happened() || printer.left == 0 || (!any && !self.follow) {
                return match self.commit(client, member, reading)? {
                    Membership::Member => Ok(true),
                    Membership::Rebalancing | Membership::Lost => Err(CommandError::failed(format!(
                        "cannot commit because group {:?} rebalanced; records since the last commit will be read again",
                        self.group
                    ))),
                };
            }
            let mut status = self.beat(client, member)?;
            if status == Membership::Rebalancing {
                self.commit(client, member, reading)?;
                return Ok(false);
            }
            if any {
                read_once(client, fetcher, self.ends, printer)?;
                reading.read.extend(fetcher.positions());
            } else {
                std::thread::sleep(Duration::from_millis(WAIT_MS));
            }
            if status == Membership::Member && Instant::now() >= next_commit {
                next_commit = Instant::now() + Duration::from_millis(COMMIT_MS);
                status = self.commit(client, member, reading)?;
            }
            match status {
                Membership::Member => {}
                Membership::Rebalancing => return Ok(false),
                Membership::Lost => {
                    tell!("polylog: removed from group {:?}; rejoining", self.group);
                    return Ok(false);
                }
            }
        }
    }

    fn beat(&self, client: &mut Client, member: &mut Member) -> Result<Membership, CommandError> {
        match member.beat(client) {
            // The broker may be restarting, and group membership survives a restart.
            Err(error) if error.is_lost_connection() => {
                client.reconnect()?;
                Ok(Membership::Member)
            }
            status => Ok(status?),
        }
    }

    fn commit(
        &self,
        client: &mut Client,
        member: &mut Member,
        reading: &mut GroupOffsets,
    ) -> Result<Membership, CommandError> {
        let moved = reading.moved();
        let status = match member.commit(client, &moved) {
            Err(error) if error.is_lost_connection() => {
                client.reconnect()?;
                member.commit(client, &moved)
            }
            status => status,
        }?;
        if status == Membership::Member {
            reading.committed.extend(moved);
        }
        Ok(status)
    }

    fn committed(&self, client: &mut Client, partitions: &[i32]) -> Result<BTreeMap<i32, i64>, CommandError> {
        let committed = client.committed(self.group)?;
        let of = |partition: &i32| {
            let found = committed.get(&(self.topic.name.clone(), *partition))?;
            Some((*partition, found.committed_offset))
        };
        Ok(partitions.iter().filter_map(of).collect())
    }
}

/// The next offset to read in each partition.
struct GroupOffsets {
    /// Omits partitions without a committed offset, so their position gets committed even if it has not moved.
    committed: BTreeMap<i32, i64>,
    read: BTreeMap<i32, i64>,
}

impl GroupOffsets {
    fn moved(&self) -> BTreeMap<i32, i64> {
        let moved = |(partition, position): &(&i32, &i64)| self.committed.get(*partition) != Some(*position);
        self.read.iter().filter(moved).map(|(partition, position)| (*partition, *position)).collect()
    }
}

/// Clamps each offset to its partition's range.
fn clamp(offsets: &mut BTreeMap<i32, i64>, bounds: &BTreeMap<i32, (i64, i64)>) {
    for (partition, offset) in offsets {
        let (first, end) = bounds.get(partition).copied().unwrap_or_default();
        *offset = (*offset).clamp(first, end);
    }
}

/// Resolves a position to an offset in each chosen partition.
fn resolve(
    client: &mut Client,
    topic: &Topic,
    chosen: &[i32],
    place: PositionArg,
    bounds: &BTreeMap<i32, (i64, i64)>,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let each = |offset: &dyn Fn(i64, i64) -> i64| {
        let of = |index: &i32| {
            let (start, end) = bounds.get(index).copied().unwrap_or_default();
            (*index, offset(start, end))
        };
        chosen.iter().map(of).collect::<BTreeMap<i32, i64>>()
    };
    Ok(match place {
        PositionArg::Earliest => each(&|start, _| start),
        PositionArg::Latest => each(&|_, end| end),
        PositionArg::Offset(offset) => each(&|_, _| offset),
        PositionArg::BeforeEnd(count) => each(&|start, end| (end - count).max(start)),
        PositionArg::Time(time_ms) => {
            let asked: Vec<(i32, i64)> = chosen.iter().map(|index| (*index, time_ms.max(0))).collect();
            let found = client.offsets(topic, &asked)?;
            // A partition without such a recent record resolves to its end.
            let mut ends = each(&|_, end| end);
            for (index, offset) in found.into_iter().filter(|(_, offset)| *offset >= 0) {
                ends.insert(index, offset);
            }
            ends
        }
    })
}

/// Validates the chosen partitions. An empty choice selects all partitions.
fn chosen_partitions(topic: &Topic, chosen: &[i32]) -> Result<Vec<i32>, CommandError> {
    let known = topic.indexes();
    if chosen.is_empty() {
        return Ok(known);
    }
    match chosen.iter().find(|index| !known.contains(index)) {
        None => Ok(chosen.to_vec()),
        Some(index) => {
            let last = known.len().saturating_sub(1);
            let text = format!("there is no partition {index}; the topic has partitions 0 to {last}");
            Err(CommandError::new(NOT_FOUND, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_was_added_meanwhile_does_not_keep_the_command_from_ending() {
        let topic = Topic { name: "t".to_owned(), id: [1; 16], partitions: Vec::new() };
        let ends = BTreeMap::from([(0, 5), (1, 7)]);
        let mut fetcher = Fetcher::new(topic.clone(), [(0, 5), (1, 6), (2, 0)]);
        assert!(drop_ended(&mut fetcher, &ends, false));
        assert_eq!(fetcher.positions(), BTreeMap::from([(1, 6)]));
        let mut fetcher = Fetcher::new(topic, [(2, 0)]);
        assert!(drop_ended(&mut fetcher, &BTreeMap::new(), true));
        assert!(!drop_ended(&mut fetcher, &ends, false));
    }
}
