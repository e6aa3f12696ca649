// SPDX-License-Identifier: Apache-2.0
//! Two or three sites that all accept writes, and copy their topics to each other through crashes and broken links.
//!
//! ```text
//! each site:  topic orders --> queue fed, topic echo        topic table (compacted)
//! ```
//! Owns: the workload, and these guarantees:
//! 1. Each site holds every committed record of every site once, in the order of the record's first partition.
//! 2. No site holds a refused or aborted record.
//! 3. A copied record feeds the bound queue once, and makes no further round through the bound topic.
//! 4. A compacted topic has the same last record for each key at every site.

use super::drive::{Checked, Planned};
use super::run::{Outcome, Setup};
use super::sites::{self, Mishap, ORIGIN, SendOutcome, counted};
use crate::rng::Rng;
use crate::sites::client::{Seen, Stage, record};
use kernel::Command;
use kernel::api::command::{Origin, TopicSettings};
use kernel::api::provenance::{Provenance, SiteTag};
use kernel::api::queue::QueueSettings;
use model::TopicId;
use model::batch::{self, Marker};
use model::compression::Compression;
use service_links::definitions::{Copying, Direction, Kind, NamePair};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// Two sites and one link.
    Pair,
    /// Three sites, each linked to both others.
    Triangle,
    /// Three sites in a row, whose records cross two links.
    Chain,
}

#[derive(Clone, Debug)]
struct Options {
    shape: Shape,
    partition_count: u32,
    sites: sites::Options,
}

/// The kind of client that writes a batch.
#[derive(Clone, Copy, Debug)]
enum Writer {
    /// A head with small batches, which spills pack.
    Head,
    Compressing,
    /// A client that gives its batch the mark of a copy.
    Forger,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish {
        site: usize,
        index: usize,
        count: u64,
        bytes: usize,
        writer: Writer,
    },
    Transact {
        site: usize,
        count: u64,
        pause_ms: u64,
        marker: Option<Marker>,
    },
    /// Writes several keys of the compacted topic.
    Put {
        site: usize,
        first_key: u64,
        count: u64,
    },
    /// A site has no network while a day passes.
    DayOffline {
        site: usize,
    },
    Mishap(Mishap),
}

#[derive(Default)]
struct Book {
    /// The first site and the outcome of each record, by its number.
    records: Vec<(usize, SendOutcome)>,
    /// The records of the compacted topic, which later records may supersede.
    supersedable: BTreeSet<u64>,
}

#[derive(Clone)]
struct Run {
    stage: Stage,
    options: Rc<Options>,
    book: Rc<RefCell<Book>>,
}

pub fn run(setup: &Setup) -> Outcome {
    let rng = &mut Rng::of(setup.seed, 41);
    let shape = [Shape::Chain, Shape::Pair, Shape::Triangle][setup.seed as usize % 3];
    let sites = sites::Options::draw(setup, rng, if shape == Shape::Pair { 2 } else { 3 });
    let options = Rc::new(Options { shape, partition_count: rng.pick(&[1, 1, 3]), sites });
    let plan = (0..rng.within(50..100)).map(|_| Planned { gap_us: rng.magnitude(18), step: draw(rng, &options) });
    let plan = plan.collect();
    let shared = options.clone();
    sites::play(setup, (&options.sites, &options), plan, async move |stage, plan| {
        Run { stage, options: shared, book: Rc::default() }.whole(plan).await
    })
}

fn draw(rng: &mut Rng, options: &Options) -> Step {
    if let Some(mishap) = options.sites.mishap(rng) {
        return Step::Mishap(mishap);
    }
    let site = rng.below(options.sites.shard_counts.len() as u64) as usize;
    let count = rng.pick(&[1, 1, 2, 5]);
    match rng.below(100) {
        0..70 => {
            let index = rng.below(6) as usize;
            let bytes = options.sites.around.payload_bytes(rng) as usize;
            let writer = rng.pick(&[Writer::Head, Writer::Head, Writer::Head, Writer::Compressing, Writer::Forger]);
            Step::Publish { site, index, count, bytes, writer }
        }
        70..80 => {
            let marker = rng.pick(&[Some(Marker::Commit), Some(Marker::Commit), Some(Marker::Abort), None]);
            Step::Transact { site, count, pause_ms: rng.magnitude(9), marker }
        }
        80 if options.sites.cluster.is_none() => Step::DayOffline { site },
        _ => Step::Put { site, first_key: rng.below(6), count },
    }
}

impl Run {
    fn links(&self) -> &'static [[usize; 2]] {
        match self.options.shape {
            Shape::Pair => &[[0, 1]],
            Shape::Triangle => &[[0, 1], [1, 2], [2, 0]],
            Shape::Chain => &[[0, 1], [2, 1]],
        }
    }

    async fn whole(self, plan: Vec<(usize, Planned<Step>)>) -> Checked {
        let stage = &self.stage;
        let is_chain = self.options.shape == Shape::Chain;
        for site in 0..stage.site_count() {
            let id = |number: u8| TopicId([1 + number + 10 * site as u8; 16]);
            let mut commands = vec![
                sites::topic(id(0), "orders", self.options.partition_count, TopicSettings::default()),
                sites::topic(id(1), "echo", 1, TopicSettings::default()),
                sites::topic(id(2), "table", 1, sites::compacted()),
                sites::queue("fed", QueueSettings::default()),
            ];
            commands.extend(sites::fan_out(id(3), "orders", &["fed", "echo"]));
            sites::declare(stage, site, commands).await?;
        }
        let names = if is_chain { &["orders", "table"][..] } else { &["orders", "table", "echo"] };
        let topics = names.iter().map(|name| NamePair { local: (*name).into(), remote: (*name).into() }).collect();
        let copying = Copying { direction: Direction::Both, topics, hops_max: if is_chain { 2 } else { 1 } };
        for (number, both) in self.links().iter().enumerate() {
            stage.create_link(&format!("copy-{number}"), Kind::Copy(copying.clone()), *both).await?;
        }
        sites::carry_out(stage, &plan, |step| stage.spawn(self.clone().step(step))).await?;
        stage.sleep(u64::from(sites::TRANSACTION_MS) * 1000).await;
        stage.insist(async || self.judge().await).await?;
        // The positions are durable, so nothing arrives a second time.
        sites::crash_all(stage).await;
        stage.insist(async || self.judge().await).await?;
        sites::verify_links(stage, |_| false).await
    }

    /// Numbers the next records of a site.
    fn take_numbers(&self, site: usize, count: u64) -> std::ops::Range<u64> {
        let records = &mut self.book.borrow_mut().records;
        records.extend((0..count).map(|_| (site, SendOutcome::Unknown)));
        records.len() as u64 - count..records.len() as u64
    }

    async fn step(self, step: Step) -> Checked {
        let stage = &self.stage;
        let now_ms = self.stage.now_ms();
        let (numbers, outcome) = match step {
            Step::Publish { site, index, count, bytes, writer } => {
                let numbers = self.take_numbers(site, count);
                let records: Vec<_> = numbers.clone().map(|number| record(number, "k", bytes, now_ms)).collect();
                (numbers, self.send(site, ("orders", index), &records, writer).await?)
            }
            Step::Put { site, first_key, count } => {
                let numbers = self.take_numbers(site, count);
                let key = |at| format!("{site}.{}", (first_key + at) % 6);
                let records = (0..count).map(|at| record(numbers.start + at, &key(at), 40, now_ms)).collect::<Vec<_>>();
                self.book.borrow_mut().supersedable.extend(numbers.clone());
                (numbers, self.send(site, ("table", 0), &records, Writer::Compressing).await?)
            }
            Step::Transact { site, count, pause_ms, marker } => {
                let numbers = self.take_numbers(site, count);
                let client = stage.connect(site);
                let placed =
                    |number| Some((client.placement("orders", number as usize)?.1, record(number, "k", 0, now_ms)));
                let Some(records) = numbers.clone().map(placed).collect() else { return Ok(()) };
                let name = format!("writer {}", numbers.start);
                (numbers, sites::transact(&client, &name, records, (stage, pause_ms * 1000), marker).await)
            }
            Step::DayOffline { site } => {
                stage.sites().isolate(site, 3_000_000);
                // Seven such days would reach the topics' retention.
                if stage.sites().clock.wall_jump_ms() < 3 * DAY_MS {
                    stage.sites().clock.jump_wall_ms(DAY_MS);
                }
                return Ok(());
            }
            Step::Mishap(mishap) => {
                sites::strike(stage, mishap);
                return Ok(());
            }
        };
        numbers.for_each(|number| self.book.borrow_mut().records[number as usize].1 = outcome);
        Ok(())
    }

    async fn send(
        &self,
        site: usize,
        (topic, index): (&str, usize),
        records: &[batch::NewRecord],
        writer: Writer,
    ) -> Result<SendOutcome, String> {
        let forged = Provenance { first_site: SiteTag::of(b"nowhere"), hops: 9 };
        let batch = match writer {
            Writer::Head => batch::build(records, ORIGIN.numbering()),
            Writer::Forger => batch::build(records, forged.numbering(Origin::VERBATIM)),
            Writer::Compressing => {
                let plain = batch::build(records, Origin::VERBATIM.numbering());
                batch::compressed(&plain, Compression::Lz4).map_err(|error| error.to_string())?
            }
        };
        let client = self.stage.connect(site);
        let Some((_, place)) = client.placement(topic, index) else { return Ok(SendOutcome::Void) };
        let reply = client.ask(place.shard, Command::Publish(sites::publish(place.partition, batch))).await;
        Ok(SendOutcome::of_publish(reply.as_ref()))
    }

    /// Fails while the links have work left, and for ever after a violation.
    async fn judge(&self) -> Checked {
        let stage = &self.stage;
        let mut contents = Vec::new();
        for site in 0..stage.site_count() {
            sites::level_links(stage, site, self.links().iter().filter(|both| both.contains(&site)).count()).await?;
        }
        for site in 0..stage.site_count() {
            let orders = stage.read_topic(site, "orders").await?;
            let table = stage.read_topic(site, "table").await?;
            let echo = stage.read_topic(site, "echo").await?;
            let fed = stage.read_queue(site, "fed").await?;
            contents.push(Contents { orders, table: table.concat(), echo: echo.concat(), fed });
        }
        let book = self.book.borrow();
        (0..contents.len()).try_for_each(|site| book.judge(site, &contents, self.options.shape))
    }
}

/// The records of one site.
struct Contents {
    orders: Vec<Vec<Seen>>,
    table: Vec<Seen>,
    echo: Vec<Seen>,
    fed: Vec<u64>,
}

impl Book {
    fn first_site(&self, number: u64) -> usize {
        self.records[number as usize].0
    }

    fn judge(&self, site: usize, all: &[Contents], shape: Shape) -> Checked {
        let own = &all[site];
        for (first, source) in all.iter().enumerate() {
            let of_first = |records: &Vec<Seen>| {
                let numbers = records.iter().map(|seen| seen.number);
                numbers.filter(|number| self.first_site(*number) == first).collect::<Vec<_>>()
            };
            let [here, there] = [own, source].map(|it| it.orders.iter().map(of_first).collect::<Vec<_>>());
            if here != there {
                return Err(format!("a copy differs: site {site} has {here:?}, and the first site {first} {there:?}"));
            }
        }
        let stored = counted(own.orders.iter().flatten().map(|seen| seen.number));
        let fed = counted(own.fed.iter().copied());
        let echoed = counted(own.echo.iter().map(|seen| seen.number));
        let last_of_keys = |it: &Contents| it.table.iter().map(|seen| (seen.key.clone(), seen.number)).collect();
        let table: BTreeMap<_, _> = last_of_keys(own);
        let first_table: BTreeMap<_, _> = last_of_keys(&all[0]);
        if table != first_table {
            return Err(format!("a compacted copy differs: site {site} has {table:?}, and site 0 {first_table:?}"));
        }
        let put = counted(own.table.iter().map(|seen| seen.number));
        for (number, (first, outcome)) in (0..).zip(&self.records) {
            let count = |counts: &BTreeMap<u64, usize>| counts.get(&number).copied().unwrap_or(0);
            // The first site's own echo crosses the link too, unless the link leaves that topic alone.
            let echo_count = count(&stored) * if *first == site || shape == Shape::Chain { 1 } else { 2 };
            let wrong = match (outcome, count(&stored) + count(&put)) {
                (_, 2..) => "a record is stored twice",
                (SendOutcome::Void, 1) => "a refused or aborted record is visible",
                (SendOutcome::Acknowledged, 0) if !self.supersedable.contains(&number) => {
                    "an acknowledged record is lost"
                }
                _ if count(&fed) != count(&stored) => "a bound queue does not have a record once",
                _ if count(&echoed) != echo_count => "a record has taken a wrong way through a bound topic",
                _ => continue,
            };
            return Err(format!("{wrong}: record {number} of site {first}, at site {site}"));
        }
        Ok(())
    }
}
