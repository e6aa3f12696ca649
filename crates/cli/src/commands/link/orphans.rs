// SPDX-License-Identifier: Apache-2.0
//! `polylog link orphans`: the records that a former home accepted, and that the new home lacks.
//!
//! An export has one JSON object on each line. Invariant: `republish` releases orphans only after storing all of them.

use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{Shown, parse};
use crate::terminal::output::{Column, Output, plain};
use crate::terminal::prompt::{confirm, set_confirmed};
use clap::{Args, Subcommand};
use ops::admin::links::shapes::Site;
use ops::admin::links::{OrphanRecord, OrphanRecords, OrphanSet, OrphansPublished};
use ops::text::counted;
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

const COLUMNS: &[Shown] = &[
    (Column::Text("KIND"), "kind"),
    (Column::Text("TOPIC"), "topic"),
    (Column::Number("PARTITION"), "partition"),
    (Column::Text("QUEUE"), "queue"),
    (Column::Number("RECORDS"), "record_count"),
];
/// A request ends before the line that would cross one of these bounds.
const REQUEST_RECORDS_MAX: usize = 1_000;
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

#[derive(Subcommand, Debug)]
pub enum OrphansCommand {
    /// List the partitions and queues that hold orphans
    List(InNamespace),
    /// Print the orphans, one JSON object on each line
    Export(Chosen),
    /// Publish an export at the home site, or this site's own orphans
    Republish(Republish),
    /// Delete orphans, so that no consumer gets them
    Discard(Discard),
}

#[derive(Args, Debug)]
pub struct Chosen {
    /// Only the orphans of this topic or queue [default: all]
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Republish {
    /// An export, or - for standard input [default: this site's orphans]
    #[arg(conflicts_with = "only")]
    file: Option<PathBuf>,
    /// Publish only definitions, with the old home's changes of users, rights, policies and retained messages
    #[arg(long, conflicts_with = "only")]
    apply_changes: bool,
    #[command(flatten)]
    chosen: Chosen,
}

#[derive(Args, Debug)]
pub struct Discard {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    chosen: Chosen,
}

/// Publishes records, and prints those that the broker refuses, so that a second run can take them.
struct Publisher<'a> {
    place: &'a InNamespace,
    /// Such a run leaves the records out, so that it can follow a plain run without storing them twice.
    applies_changes: bool,
    published: u64,
    failed: u64,
    conflicts: u64,
    first_error: Option<String>,
}

impl OrphansCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            OrphansCommand::List(place) => place.api.list("orphans", &place.parameter(), COLUMNS),
            OrphansCommand::Export(chosen) => {
                let path = format!("site?{}", chosen.place.parameter());
                let site: Site = parse(chosen.place.api.call("the site", "GET", &path, None)?)?;
                for user in site.local_users {
                    tell!("only this site has the user {}", plain(&user));
                }
                let mut out = Output::new(true);
                chosen.read(&chosen.sets()?, |records| records.iter().try_for_each(|record| out.line(record)))?;
                out.flush()
            }
            OrphansCommand::Republish(Republish { file, apply_changes, chosen }) => {
                let mut publisher = Publisher {
                    place: &chosen.place,
                    applies_changes: *apply_changes,
                    published: 0,
                    failed: 0,
                    conflicts: 0,
                    first_error: None,
                };
                if let Some(file) = file {
                    publisher.publish_file(file)?;
                } else {
                    let sets = chosen.sets()?;
                    chosen.read(&sets, |records| publisher.publish(records))?;
                    if publisher.failed == 0 && publisher.conflicts == 0 && !apply_changes {
                        // The home site has every record now, so the release loses nothing.
                        set_confirmed();
                        chosen.release(&sets)?;
                    }
                }
                publisher.finish()
            }
            OrphansCommand::Discard(Discard { yes, chosen }) => {
                let sets = chosen.sets()?;
                let count: u64 = sets.iter().map(|set| set.record_count).sum();
                if !yes && count > 0 {
                    confirm(&format!("Delete {} for good?", counted(count, "orphan")))?;
                }
                chosen.release(&sets)?;
                let line = format!("discarded: {}", counted(count, "orphan"));
                chosen.place.api.report(&json!({ "discarded": count }), std::iter::once(line))
            }
        }
    }
}

impl Chosen {
    fn sets(&self) -> Result<Vec<OrphanSet>, CommandError> {
        let mut sets: Vec<OrphanSet> = self.place.api.rows("orphans", &self.place.parameter())?;
        let is_named = |set: &OrphanSet| set.topic.iter().chain(&set.queue).any(|name| self.only.contains(name));
        sets.retain(|set| self.only.is_empty() || is_named(set));
        Ok(sets)
    }

    fn read(
        &self,
        sets: &[OrphanSet],
        mut take: impl FnMut(&[OrphanRecord]) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        for set in sets {
            let mut next = Some(0);
            while let Some(offset) = next {
                let path = format!("{}&offset={offset}", self.place.path("orphan", &set.id, "/records"));
                let page: OrphanRecords = parse(self.place.api.call("the orphans", "GET", &path, None)?)?;
                take(&page.records)?;
                next = page.next_offset;
            }
        }
        Ok(())
    }

    fn release(&self, sets: &[OrphanSet]) -> Result<(), CommandError> {
        let body = json!({ "ids": sets.iter().map(|set| &set.id).collect::<Vec<_>>() });
        self.place
            .api
            .call("the orphans", "POST", &format!("orphans/release?{}", self.place.parameter()), Some(&body))
            .map(drop)
    }
}

impl Publisher<'_> {
    fn publish_file(&mut self, file: &Path) -> Result<(), CommandError> {
        let wrong = |why: String| CommandError::usage(format!("{}: {why}", file.display()));
        let lines: Box<dyn BufRead> = match file.to_str() {
            Some("-") => Box::new(std::io::stdin().lock()),
            _ => Box::new(BufReader::new(std::fs::File::open(file).map_err(|error| wrong(error.to_string()))?)),
        };
        let mut records = Vec::new();
        let mut bytes = 0;
        for (number, line) in (1u64..).zip(lines.lines()) {
            let line = line.map_err(|error| wrong(error.to_string()))?;
            if records.len() == REQUEST_RECORDS_MAX || bytes + line.len() > REQUEST_BYTES_MAX {
                self.publish(&std::mem::take(&mut records))?;
                bytes = 0;
            }
            bytes += line.len();
            let record = serde_json::from_str(&line);
            records.push(record.map_err(|error| wrong(format!("line {number}: {error}; {}", self.tally())))?);
        }
        self.publish(&records)
    }

    fn publish(&mut self, records: &[OrphanRecord]) -> Result<(), CommandError> {
        let records: Vec<_> = records.iter().filter(|it| !self.applies_changes || it.definition.is_some()).collect();
        if records.is_empty() {
            return Ok(());
        }
        let path = format!("orphans/publish?{}", self.place.parameter());
        let subject = self.tally();
        let mut body = json!({ "records": records });
        // A site of release 0.2 rejects the field.
        if self.applies_changes {
            body["apply_changes"] = true.into();
        }
        let answer = self.place.api.call(&subject, "POST", &path, Some(&body))?;
        let OrphansPublished { published, failures, conflicts } = parse(answer)?;
        let mut out = Output::new(true);
        self.published += published;
        for conflict in conflicts {
            self.conflicts += 1;
            tell!("conflict: {}", plain(&conflict.error));
        }
        for failure in failures {
            self.failed += 1;
            self.first_error.get_or_insert(failure.error);
            out.line(&records.get(failure.index as usize))?;
        }
        out.flush()
    }

    fn tally(&self) -> String {
        let published = format!("published {}", counted(self.published, "orphan"));
        match self.conflicts {
            0 => published,
            count => format!("{published}, and left out {}", counted(count, "conflict")),
        }
    }

    fn finish(self) -> Result<(), CommandError> {
        let Some(why) = &self.first_error else {
            return self.place.api.report(
                &json!({ "published": self.published, "conflicts": self.conflicts }),
                std::iter::once(self.tally()),
            );
        };
        let tally = self.tally();
        let failed = self.failed;
        Err(CommandError::failed(format!(
            "{tally}; standard output has the other {failed}. The first reason: {}",
            plain(why)
        )))
    }
}
