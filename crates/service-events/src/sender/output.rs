// SPDX-License-Identifier: Apache-2.0
//! Gathers the sender's commands and requests, so that many records share one command.
//!
//! Owns: the resolutions of one step, and the news for the coordinator. Must not know: any decision.
//! Bound: a command stands for leased records or for a webhook, and the shard grants no lease while it lags.
//!
//! The broker resolves in its own name: an answer that has arrived must count even after the owner has lost its rights.

use super::endpoint::Endpoint;
use crate::definitions::{Cause, Kind, Pause};
use crate::requests::{Report, Request, SetPause, WebhookReport};
use crate::watch::system_ctx;
use contract::service::HttpRequest;
use contract::tasks::Tasks;
use contract::{CallId, RequestIds, Submission};
use kernel::Command;
use kernel::api::lease::{DeadLetters, QUEUE_GROUP, Receipt, Resolution, Resolve};
use model::{ConnectionId, NamespaceId, PartitionId, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The console's stats are at most this old.
const REPORT_US: u64 = 250_000;
/// A report has at most about half a mebibyte: 16 webhooks with 100 attempts of 350 bytes.
const REPORTED_WEBHOOKS_MAX: usize = 16;

/// Gives a record back for which no request has started.
pub const UNTRIED: Resolution = Resolution::Release { delay_ms: 0, counts: false };

type Runs = Vec<(Resolution, Vec<Receipt>)>;

/// A record that the sender has given up.
pub struct DeadLetter {
    pub endpoint: Arc<Endpoint>,
    pub receipt: Receipt,
    pub letter: DeadLetters,
}

pub struct PendingOutput {
    shard: ShardId,
    connection: ConnectionId,
    pub group: Arc<str>,
    pub requests: VecDeque<(CallId, HttpRequest)>,
    /// The session starts a task for each of these records.
    pub dead_letters: Vec<DeadLetter>,
    /// One command for each queue, so that a deleted queue fails no other queue's receipts.
    resolutions: BTreeMap<(NamespaceId, PartitionId), Runs>,
    news: BTreeMap<NamespaceId, BTreeMap<Arc<str>, WebhookReport>>,
    report_us: u64,
}

/// The command that pauses one revision of a webhook.
pub fn pause(name: &str, revision: u64, reason: &str) -> Command {
    let pause = Pause { cause: Cause::Endpoint, reason: reason.to_owned() };
    SetPause { kind: Kind::Webhook, name: name.to_owned(), pause, revision: Some(revision) }.command()
}

impl PendingOutput {
    pub fn new(shard: ShardId, connection: ConnectionId) -> PendingOutput {
        PendingOutput {
            shard,
            connection,
            group: QUEUE_GROUP.into(),
            requests: VecDeque::new(),
            dead_letters: Vec::new(),
            resolutions: BTreeMap::new(),
            news: BTreeMap::new(),
            report_us: 0,
        }
    }

    /// A resolution that fails needs no care: the lease runs out, and the record gets another attempt.
    pub fn resolve(&mut self, namespace: NamespaceId, receipt: Receipt, how: Resolution) {
        let runs = self.resolutions.entry((namespace, receipt.partition)).or_default();
        match runs.last_mut() {
            Some((last, receipts)) if *last == how => receipts.push(receipt),
            _ => runs.push((how, vec![receipt])),
        }
    }

    pub fn reject(&mut self, endpoint: &Arc<Endpoint>, receipt: Receipt, letter: DeadLetters) {
        self.dead_letters.push(DeadLetter { endpoint: endpoint.clone(), receipt, letter });
    }

    /// The webhook's next report. The caller sets the streak of failures.
    pub fn news(&mut self, endpoint: &Endpoint) -> &mut WebhookReport {
        let news = self.news.entry(endpoint.namespace).or_default().entry(endpoint.queue.clone());
        news.or_insert_with(|| WebhookReport { name: endpoint.webhook.name.clone(), ..WebhookReport::default() })
    }

    /// The monotonic time of the next report.
    pub fn poll_timeout(&self) -> Option<u64> {
        (!self.news.is_empty()).then_some(self.report_us)
    }

    /// Reports the news, unless the last report is too young. `u64::MAX` reports in any case.
    pub fn report(&mut self, now_us: u64, tasks: &mut Tasks<()>) {
        if self.poll_timeout().is_none_or(|due_us| now_us < due_us) {
            return;
        }
        self.report_us = now_us.saturating_add(REPORT_US);
        for (namespace, news) in std::mem::take(&mut self.news) {
            let mut news = news.into_values().peekable();
            while news.peek().is_some() {
                let report = Report(news.by_ref().take(REPORTED_WEBHOOKS_MAX).collect());
                tasks.tell(self.shard, system_ctx(namespace, self.connection), report.command());
            }
        }
    }

    /// Resolutions leave first, so that the step's polls find the next records of their keys.
    pub fn poll_command(&mut self, tasks: &mut Tasks<()>) -> Option<Submission> {
        let Some(((namespace, _), runs)) = self.resolutions.pop_first() else { return tasks.poll_command() };
        let command = Command::Resolve(Box::new(Resolve { group: self.group.clone(), runs, is_whole: false }));
        let ctx = system_ctx(namespace, self.connection);
        let request_id = RequestIds::<()>::NONE;
        Some(Submission { shard: self.shard, ctx, request_id, command })
    }
}
