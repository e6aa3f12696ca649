// SPDX-License-Identifier: Apache-2.0
//! Gives each topic of the source its local topic, and makes the local topics writable at the cut-over.
//!
//! Owns: the progress entry of each topic. Must not know: records, or the source's protocol.
//!
//! Invariant: a progress entry is durable before its effect. A repeat after a crash therefore finds the topic that it
//! has created, and promotes the topics that have a cut.

use super::records::Cursor;
use super::source::{SourcePartition, SourceTopic};
use super::{Dialect, Import, progress_entry, progress_under, unexpected};
use kernel::Reply;
use kernel::catalog::Topic;
use kernel::mirror::logs::{self, MIRROR_SETTING, Request, gap_offsets};
use kernel::mirror::{Answer, MirrorError};
use model::TopicId;
use model::limits::PARTITIONS_PER_TOPIC_MAX;
use serde::{Deserialize, Serialize};
use service_links::definitions::Order;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The progress has this key from the cut-over on.
pub const CUT_KEY: &str = "cut";
const TOPIC_PREFIX: &str = "topic/";

/// The durable facts about one topic of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicProgress {
    /// The id of the local topic, which also names this source in the kernel's positions of copies.
    pub id: [u8; 16],
    pub source_id: [u8; 16],
    /// The lane of each local partition. The list only grows.
    pub lanes: Vec<SourcePartition>,
    /// Set from the cut-over on: for each lane, the first offset that arrives as a copy.
    pub cuts: Option<Vec<u64>>,
    /// The gap of a forced promotion.
    pub gap_offsets: Option<u32>,
}

/// A topic with a progress entry.
pub struct Followed {
    pub progress: TopicProgress,
    /// `None` if the last inventory lacks the topic, or found a problem.
    pub source: Option<Arc<SourceTopic>>,
    /// One for each lane, once the local partition has told its position.
    pub cursors: Vec<Cursor>,
    pub problem: Option<String>,
}

pub fn read_progress(progress: &BTreeMap<String, String>) -> Result<BTreeMap<String, Followed>, String> {
    Ok(progress_under(progress, TOPIC_PREFIX)?.into_iter().map(|(name, saved)| (name, Followed::new(saved))).collect())
}

impl Followed {
    fn new(progress: TopicProgress) -> Followed {
        Followed { progress, source: None, cursors: Vec::new(), problem: None }
    }

    /// The end of the records that have kept their offsets in one partition.
    pub fn mirrored_end(&self, index: usize) -> Option<u64> {
        match &self.progress.cuts {
            Some(cuts) => cuts.get(index).copied(),
            None => self.cursors.get(index).map(|cursor| cursor.next),
        }
    }
}

impl<D: Dialect> Import<D> {
    /// Creates and changes local topics after an inventory.
    pub(super) async fn follow(&mut self, topics: &[Arc<SourceTopic>]) -> Result<(), String> {
        self.refused.clear();
        self.topics.values_mut().for_each(|followed| (followed.source, followed.problem) = (None, None));
        let mut changed = Vec::new();
        let mut fit = Vec::new();
        for source in topics {
            match self.planned(source) {
                Ok(Some(progress)) => {
                    if self.topics.get(&source.name).is_none_or(|followed| followed.progress != progress) {
                        changed.push((source.name.clone(), progress));
                    }
                    fit.push(source);
                }
                Ok(None) => {}
                Err(why) => self.set_problem(&source.name, why),
            }
        }
        self.store_progress(changed, Vec::new()).await?;
        for source in fit {
            if let Err(why) = self.prepare(source).await {
                self.set_problem(&source.name, why);
            }
        }
        Ok(())
    }

    /// Notes the cut of every topic in one frame. [`Import::finish_cut_over`] does the rest.
    pub(super) async fn cut_over(&mut self, order: Order) -> Result<(), String> {
        if self.is_cut_over {
            return Ok(());
        }
        // Nobody knows how far a silent source has come.
        let gap = (order == Order::Promote).then(|| gap_offsets(u64::MAX));
        let mut changed = Vec::new();
        for name in Vec::from_iter(self.topics.keys().cloned()) {
            let followed = &self.topics[&name];
            let mut progress = TopicProgress { gap_offsets: gap, ..followed.progress.clone() };
            // A cursor trails its partition after an append whose reply was lost.
            let mut cuts = match self.local_topic(&progress) {
                Some(topic) => self.ends(&topic.partitions).await?,
                None => Vec::new(),
            };
            cuts.resize(progress.lanes.len(), 0);
            progress.cuts = Some(cuts);
            changed.push((name, progress));
        }
        self.store_progress(changed, vec![(CUT_KEY.to_owned(), Some(String::new()))]).await?;
        self.is_cut_over = true;
        for followed in self.topics.values_mut() {
            let cuts = followed.progress.cuts.iter().flatten();
            followed.cursors.iter_mut().zip(cuts).for_each(|(cursor, cut)| cursor.next = *cut);
        }
        Ok(())
    }

    /// Promotes the topics that have a cut, and ends the order. The order stays open until then, also through a crash.
    pub(super) async fn finish_cut_over(&mut self) -> Result<(), String> {
        if self.is_cut_over && !self.is_promoted {
            self.promote().await?;
            self.is_promoted = true;
            self.report();
        }
        match self.runner.order() {
            Some(order) if self.is_promoted => self.runner.end_order(order).await,
            _ => Ok(()),
        }
    }

    async fn promote(&mut self) -> Result<(), String> {
        let progress_entries = self.topics.values().map(|followed| &followed.progress);
        let mirrors =
            progress_entries.filter(|progress| self.local_topic(progress).is_some_and(|topic| topic.is_mirror()));
        let promote = |progress: &TopicProgress| Request::PromoteTopic {
            topic: TopicId(progress.id),
            gap_offsets: progress.gap_offsets,
        };
        let requests = Vec::from_iter(mirrors.map(promote));
        let home_shard = self.local.home_shard();
        for wave in requests.chunks(super::records::WAVE_COMMANDS_MAX) {
            let request_ids =
                Vec::from_iter(wave.iter().map(|request| self.local.submit(home_shard, request.clone().command())));
            for request_id in request_ids {
                let outcome = answer(self.local.reply(request_id).await?)?;
                outcome.map_err(|error| format!("cannot make a topic writable: {error}"))?;
            }
        }
        Ok(())
    }

    /// The local topic that a progress entry names.
    pub(super) fn local_topic(&self, progress: &TopicProgress) -> Option<Arc<Topic>> {
        // Unchecked: the kernel checks each command. A topic that a lost right hides must not pass for deleted.
        self.local.catalog().by_id(&self.local.ctx().as_system(), TopicId(progress.id)).cloned()
    }

    /// The progress entry that a source topic needs now. `None` if the link leaves the topic alone.
    fn planned(&self, source: &SourceTopic) -> Result<Option<TopicProgress>, String> {
        let catalog = self.local.catalog();
        let ctx = self.local.ctx();
        let known = self.topics.get(&source.name).map(|followed| &followed.progress);
        let alive = known.filter(|progress| source.backlog.is_some() || self.local_topic(progress).is_some());
        // Backlogs begin at the cut-over. No other topic begins later, so an operator may delete a local topic then.
        if alive.is_none() && source.backlog.is_some() != self.is_cut_over {
            return Ok(None);
        }
        if catalog.by_id(ctx, TopicId(source.id)).is_some() {
            return Err("the link's address leads to this broker itself; delete the link".to_owned());
        }
        let mut progress = match alive {
            Some(progress) if progress.source_id == source.id => progress.clone(),
            Some(_) if self.is_cut_over => {
                return Err("the source has a new topic of this name, which the link does not copy".to_owned());
            }
            Some(_) => {
                return Err("the source has a new topic of this name; delete the local topic to import it".to_owned());
            }
            None if source.backlog.is_none() && catalog.by_name(ctx, &source.name).is_some() => {
                let name = &source.name;
                return Err(format!("a local topic has this name; delete it, or leave it out with --topic '!{name}'"));
            }
            None => TopicProgress {
                id: new_id()?,
                source_id: source.id,
                lanes: Vec::new(),
                cuts: self.is_cut_over.then(Vec::new),
                gap_offsets: None,
            },
        };
        if let Some(problem) = &source.problem {
            return Err(problem.clone());
        }
        let old = BTreeSet::from_iter(&progress.lanes);
        for lane in Vec::from_iter(source.lanes.iter().filter(|lane| !old.contains(lane))) {
            progress.lanes.push(lane.clone());
            if let Some(cuts) = &mut progress.cuts {
                let group = source.backlog.as_ref().map(|backlog| &backlog.group);
                cuts.push(group.and_then(|group| self.groups.offset(group, &source.name, lane)).unwrap_or(0));
            }
        }
        if progress.lanes.len() > PARTITIONS_PER_TOPIC_MAX as usize {
            return Err(format!("the topic has more than {PARTITIONS_PER_TOPIC_MAX} partitions"));
        }
        Ok(Some(progress))
    }

    async fn store_progress(
        &mut self,
        progress_entries: Vec<(String, TopicProgress)>,
        mut more: Vec<(String, Option<String>)>,
    ) -> Result<(), String> {
        more.extend(progress_entries.iter().map(|(name, progress)| progress_entry(TOPIC_PREFIX, name, progress)));
        if !more.is_empty() {
            self.runner.save_progress(more).await?;
        }
        for (name, progress) in progress_entries {
            match self.topics.get_mut(&name) {
                Some(followed) if followed.progress.id == progress.id => followed.progress = progress,
                _ => drop(self.topics.insert(name, Followed::new(progress))),
            }
        }
        Ok(())
    }

    /// Makes the local topic fit its progress entry and its source, and finds the position of each new lane.
    async fn prepare(&mut self, source: &Arc<SourceTopic>) -> Result<(), String> {
        let progress = self.topics[&source.name].progress.clone();
        if progress.cuts.is_none() {
            self.put_mirror(source, &progress).await?;
        }
        let cursors = self.new_cursors(source, &progress).await?;
        let followed = self.topics.get_mut(&source.name).ok_or_else(unexpected)?;
        followed.cursors.extend(cursors);
        let listed = BTreeSet::from_iter(&source.lanes);
        for (cursor, lane) in followed.cursors.iter_mut().zip(&progress.lanes) {
            // The lanes of a missing broker stay, and fail, because their records are still due.
            cursor.is_retired = !listed.contains(lane) && source.addresses.contains_key(&lane.broker);
        }
        followed.source = Some(source.clone());
        Ok(())
    }

    async fn put_mirror(&mut self, source: &SourceTopic, progress: &TopicProgress) -> Result<(), String> {
        let current = self.local_topic(progress);
        let partition_count = progress.lanes.len() as u32;
        let mut settings = self.dialect.settings(current.as_ref().map(|topic| &topic.settings), source)?;
        let mut stored = BTreeMap::from_iter(settings.stored.iter().cloned());
        stored.entry(MIRROR_SETTING.into()).or_insert_with(|| self.runner.definition().name.as_str().into());
        settings.stored = stored.into_iter().collect();
        if current.is_some_and(|topic| topic.settings == settings && topic.partitions.len() == progress.lanes.len()) {
            return Ok(());
        }
        let put = Request::PutTopic {
            topic: TopicId(progress.id),
            name: source.name.as_str().into(),
            partition_count,
            settings,
        };
        answer(self.local.ask(self.local.home_shard(), put.command()).await?)?
            .map(drop)
            .map_err(|error| error.to_string())
    }

    fn set_problem(&mut self, name: &str, why: String) {
        match self.topics.get_mut(name) {
            Some(followed) => followed.problem = Some(why),
            None => drop(self.refused.insert(name.to_owned(), why)),
        }
    }
}

/// Unwraps the reply to a [`Request`]. The outer error means that the shard has not looked at the request.
pub fn answer(reply: Reply) -> Result<Result<logs::Answer, logs::Error>, String> {
    let Reply::Mirror(reply) = reply else { return Err(unexpected()) };
    let explain = |error: MirrorError| match error {
        MirrorError::Denied => "the link's local user needs create, write and alter_settings on the topic".to_owned(),
        other => other.to_string(),
    };
    match *reply.map_err(explain)? {
        Answer::Logs(answer) => Ok(answer),
        _ => Err(unexpected()),
    }
}

pub fn new_id() -> Result<[u8; 16], String> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(TopicId::from_random(random.map_err(|_| "the system has no random bytes")?.expose()).0)
}
