// SPDX-License-Identifier: Apache-2.0
//! Imports topics with their offsets and their groups' positions, from any broker that keeps logs.
//!
//! ```text
//! before the cut-over   lane --Append at the source's offsets--> a mirror topic, which clients can only read
//! the cut-over          note each lane's end as its *cut* -> promote the topics -> end the order
//! afterwards            lane, from its cut on --Copy--> the ordinary topic, until the operator deletes the link
//! ```
//! The copies bring late timers, and the records of producers that have not moved.
//!
//! | file | owns |
//! |---|---|
//! | `source.rs` | the other broker's interface |
//! | `topics.rs` | the local topic of each source topic, and the cut-over |
//! | `records.rs`, `batches.rs` | reading and storing records |
//! | `validation.rs` | the records that this broker cannot store, and their skips |
//! | `positions.rs` | the groups' positions |
//! | `history.rs` | whether the source has gone back in time |
//! | `status.rs` | lag, and the report |
//!
//! Owns: the order of these steps. Must not know: the source's protocol.
//!
//! Invariants:
//! 1. Below its cut, an offset names the same record here and at the source, or no record.
//! 2. Each committed record of the source is stored here once, unless an operator has skipped that record. The kernel
//!    holds the position of every lane.
//! 3. A group's position never lies beyond the records that have kept their offsets.
//! 4. A fault of one topic, lane or group stops nothing else, but the fault holds a planned cut-over back.

pub mod batches;
mod history;
mod positions;
mod records;
pub mod source;
mod status;
mod topics;
mod validation;

pub use positions::{Commit, Stored};
pub use records::WAVE_COMMANDS_MAX;

use kernel::api::command::TopicSettings;
use kernel::api::origin::Origin;
use model::compression::Codec;
use model::glob;
use node::links::{Local, Runner};
use service_links::definitions::{Kind, Order};
use service_links::report::Counts;
use source::{Inventory, Remote, Source, SourceGroup, SourceTopic};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use topics::Followed;

/// Bounds each request to the source, and each series of retries.
const TIMEOUT: Duration = Duration::from_secs(15);
/// An inventory of a small source finds a new topic or position within this time.
const INVENTORY_PAUSE_MIN: Duration = Duration::from_secs(1);
const INVENTORY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A pause lasts this many times as long as the inventory before it, which spares a large source.
const INVENTORY_PAUSE_RATIO: u32 = 10;
/// The longest wait for records, and so for a look at orders and inventories.
const ROUND_WAIT: Duration = Duration::from_millis(200);
const THREAD_FAILED: &str = "the link has met a bug; the node's log has the details";

/// The part of an import that depends on the source's protocol. Every error is a sentence for the operator.
pub trait Dialect {
    type Source: Source;
    const ORIGIN: Origin;

    fn source(&self) -> Self::Source;

    /// The settings of the local topic. `current` is `None` for a new topic.
    fn settings(&self, current: Option<&TopicSettings>, topic: &SourceTopic) -> Result<TopicSettings, String>;

    /// The codec in which a local topic stores the batches of this protocol. `None` keeps each batch's codec.
    fn codec(settings: &TopicSettings) -> Option<Codec>;

    /// A group's positions at this broker.
    async fn positions(&self, local: &mut Local, group: &str) -> Result<Stored, String>;

    /// Stores positions, and creates the group if necessary.
    async fn commit(&self, local: &mut Local, group: &SourceGroup, commits: &[Commit<'_>]) -> Result<(), String>;
}

/// The way into the source.
#[derive(Clone)]
pub struct Access {
    pub addresses: Vec<String>,
    pub tls: Option<kafka_client::Tls>,
    /// The user and the password.
    pub login: Option<(String, String)>,
    pub timeout: Duration,
}

/// The patterns of a link. A pattern that begins with `!` leaves names out.
#[derive(Clone, Debug)]
pub struct Choice {
    pub topics: Vec<String>,
    pub groups: Vec<String>,
}

/// One attempt of a link.
struct Import<D> {
    dialect: D,
    runner: Runner,
    local: Local,
    /// By the source's name. Each topic has a progress entry.
    topics: BTreeMap<String, Followed>,
    /// The topics of the last inventory that have no progress entry, each with the reason.
    refused: BTreeMap<String, String>,
    groups: positions::Groups,
    /// By [`history::key`].
    last_records: BTreeMap<String, history::LastRecord>,
    /// The keys of the last records that have a progress entry.
    saved_keys: BTreeSet<String>,
    /// The log has said that the progress refuses those entries.
    has_warned_of_progress: bool,
    /// The progress entries that the end of this round stores.
    unsaved: Vec<(String, Option<String>)>,
    /// Every progress entry has its cuts.
    is_cut_over: bool,
    /// Every topic with cuts is writable.
    is_promoted: bool,
    /// The outcome of the last inventory. `None` before the first inventory's end.
    report: Option<Result<(), String>>,
    /// Every lane has been at its end once.
    has_caught_up: bool,
    /// The next read begins behind this topic and lane, so that busy lanes take turns.
    served_last: Option<(String, usize)>,
    counts: Counts,
}

/// Runs inventories beside the reads, so that a thousand groups do not delay any record.
struct InventoryThread<S> {
    remote: Remote<S>,
    open: Option<oneshot::Receiver<(Result<Inventory, String>, Duration)>>,
    due: Instant,
    /// The import was drained when the last inventory began. That inventory may therefore end in a cut-over.
    is_final: bool,
}

/// Runs one attempt of a link to Kafka or RocketMQ.
///
/// # Errors
/// The local session or the link's progress fails. The attempt outlives every fault of the source, and reports it.
pub async fn run<D: Dialect>(runner: Runner, dialect: D) -> Result<(), String> {
    let reader = Remote::start(dialect.source())?;
    let remote = Remote::start(dialect.source())?;
    let mut inventory_thread = InventoryThread { remote, open: None, due: Instant::now(), is_final: false };
    let mut import = Import::load(runner, dialect).await?;
    loop {
        import.local.ready().await?;
        import.drop_events().await?;
        if import.runner.order() == Some(Order::Promote) {
            import.cut_over(Order::Promote).await?;
        } else if let Some(inventory) = inventory_thread.poll(import.is_drained())? {
            import.take_inventory(inventory, inventory_thread.is_final).await?;
        }
        import.finish_cut_over().await?;
        import.read_round(&reader).await?;
        if !import.has_caught_up && import.is_level() {
            import.copy_positions().await?;
            import.has_caught_up = true;
        }
        import.report();
    }
}

impl<D: Dialect> Import<D> {
    async fn load(runner: Runner, dialect: D) -> Result<Import<D>, String> {
        let progress = runner.progress().await?;
        let last_records = progress_under(&progress, history::PREFIX)?;
        Ok(Import {
            dialect,
            local: runner.open()?,
            topics: topics::read_progress(&progress)?,
            refused: BTreeMap::new(),
            groups: positions::Groups::read_progress(&progress)?,
            saved_keys: last_records.keys().cloned().collect(),
            has_warned_of_progress: false,
            last_records,
            unsaved: Vec::new(),
            is_cut_over: progress.contains_key(topics::CUT_KEY),
            is_promoted: false,
            report: None,
            has_caught_up: false,
            served_last: None,
            counts: Counts::default(),
            runner,
        })
    }

    async fn take_inventory(&mut self, inventory: Result<Inventory, String>, is_final: bool) -> Result<(), String> {
        self.report = Some(inventory.as_ref().map(drop).map_err(String::clone));
        let Ok(Inventory { topics, groups }) = inventory else { return Ok(()) };
        self.groups.replace(groups);
        self.follow(&topics).await?;
        self.copy_positions().await?;
        if is_final && self.is_drained() && self.groups.problem().is_none() {
            self.cut_over(Order::CutOver).await?;
            // The groups' own topics begin at the positions of this same inventory.
            self.follow(&topics).await?;
        }
        Ok(())
    }

    /// A round awaits all its replies, so any other event only tells of a moved shard. The replies have told that too.
    async fn drop_events(&mut self) -> Result<(), String> {
        loop {
            tokio::select! {
                biased;
                event = self.local.next() => drop(event?),
                () = std::future::ready(()) => return Ok(()),
            }
        }
    }

    /// True while an operator waits for a planned cut-over.
    fn is_draining(&self) -> bool {
        !self.is_cut_over && self.runner.order() == Some(Order::CutOver)
    }
}

impl<S: Source> InventoryThread<S> {
    /// Starts an inventory if one is due, and returns an inventory that has ended.
    fn poll(&mut self, is_drained: bool) -> Result<Option<Result<Inventory, String>>, String> {
        let Some(open) = &mut self.open else {
            if Instant::now() >= self.due || (is_drained && !self.is_final) {
                let began = Instant::now();
                self.open = Some(self.remote.ask(move |source| (source.inventory(), began.elapsed())));
                self.is_final = is_drained;
            }
            return Ok(None);
        };
        let (inventory, took) = match open.try_recv() {
            Ok(ended) => ended,
            Err(oneshot::error::TryRecvError::Empty) => return Ok(None),
            Err(oneshot::error::TryRecvError::Closed) => return Err(THREAD_FAILED.to_owned()),
        };
        let pause = if inventory.is_ok() { took * INVENTORY_PAUSE_RATIO } else { Duration::ZERO };
        (self.open, self.due) = (None, Instant::now() + pause.clamp(INVENTORY_PAUSE_MIN, INVENTORY_PAUSE_MAX));
        Ok(Some(inventory))
    }
}

impl Access {
    pub fn of(runner: &Runner) -> Access {
        let remote = runner.remote();
        let login = remote.user.clone().map(|user| (user, runner.password().unwrap_or_default().to_owned()));
        let server_name = remote.tls.as_ref().and_then(|tls| tls.server_name.clone());
        let tls = runner.tls().map(|config| kafka_client::Tls::of_config(config, server_name));
        Access { addresses: remote.addresses.clone(), tls, login, timeout: TIMEOUT }
    }
}

impl Choice {
    /// # Errors
    /// The link is no import of logs.
    pub fn of(runner: &Runner) -> Result<Choice, String> {
        match &runner.definition().kind {
            Kind::Kafka(import) | Kind::RocketMq(import) => {
                Ok(Choice { topics: import.topics.clone(), groups: import.groups.clone() })
            }
            other => Err(format!("a link of the kind {} imports no logs", other.name())),
        }
    }

    pub fn has_topic(&self, name: &str) -> bool {
        selects(&self.topics, name)
    }

    pub fn has_group(&self, name: &str) -> bool {
        selects(&self.groups, name)
    }
}

fn selects(patterns: &[String], name: &str) -> bool {
    let mut left_out = patterns.iter().filter_map(|pattern| pattern.strip_prefix('!'));
    patterns.iter().any(|pattern| glob::matches(pattern, name)) && !left_out.any(|pattern| glob::matches(pattern, name))
}

/// The progress entries under `prefix`, by the rest of their keys.
fn progress_under<T: serde::de::DeserializeOwned>(
    progress: &BTreeMap<String, String>,
    prefix: &str,
) -> Result<BTreeMap<String, T>, String> {
    let named = progress.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
    let read = |(name, value): (&str, &String)| match serde_json::from_str(value) {
        Ok(saved) => Ok((name.to_owned(), saved)),
        Err(error) => Err(format!("the link's progress for {prefix}{name} is unreadable: {error}")),
    };
    named.map(read).collect()
}

/// One entry for [`Runner::saved`].
fn progress_entry(prefix: &str, name: &str, progress: &impl serde::Serialize) -> (String, Option<String>) {
    (format!("{prefix}{name}"), Some(serde_json::to_string(progress).expect("a note's maps have text or number keys")))
}

pub fn unexpected() -> String {
    "the shard has sent an unexpected reply".to_owned()
}
