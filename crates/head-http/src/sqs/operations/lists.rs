// SPDX-License-Identifier: Apache-2.0
//! `ListQueues` and `ListDeadLetterSourceQueues`. Both list only the queues that the caller may describe.
//!
//! A token is the last name of the previous page, so a queue that exists throughout appears exactly once.
//! Bound: a walk holds one chunk of the home shard's queues, and the names of one page.

use super::{Outcome, Service, invalid, within};
use crate::sqs::addresses::PublicEndpoint;
use crate::sqs::errors;
use crate::sqs::queue::{Queue, Use};
use crate::sqs::wire::{ListDeadLetterSourceQueues, ListQueues, Output};
use kernel::api::query::{QueueQuery, QueueReport};
use kernel::{Command, Reply};
use model::{PartitionId, base64};
use std::collections::BTreeSet;

const RESULTS_MAX: u64 = 1_000;

/// Collects the first names behind a token.
struct Page {
    after: String,
    /// As in AWS, only a request with `MaxResults` gets a token.
    count_max: Option<u64>,
    names: BTreeSet<String>,
    has_more: bool,
}

impl Page {
    fn new(token: Option<&str>, count_max: Option<i64>) -> Outcome<Page> {
        let read = |token| {
            let name = base64::read_id(token).and_then(|name| String::from_utf8(name).ok());
            name.ok_or_else(|| invalid("NextToken", token, "The token is not from an earlier answer."))
        };
        let after = token.map(read).transpose()?.unwrap_or_default();
        let count_max = within("MaxResults", count_max, &(1..=RESULTS_MAX))?;
        Ok(Page { after, count_max, names: BTreeSet::new(), has_more: false })
    }

    fn offer(&mut self, name: &str) {
        if name > self.after.as_str() {
            self.names.insert(name.to_owned());
        }
        if self.names.len() as u64 > self.count_max.unwrap_or(RESULTS_MAX) {
            self.names.pop_last();
            self.has_more = true;
        }
    }

    /// Returns the URLs and the next token.
    fn finish(self, endpoint: &PublicEndpoint) -> (Vec<String>, Option<String>) {
        let last = self.names.last().filter(|_| self.has_more && self.count_max.is_some());
        (self.names.iter().map(|name| endpoint.url(name)).collect(), last.map(|name| base64::write_id(name.as_bytes())))
    }
}

impl Service {
    pub(super) async fn list_queues(&self, request: ListQueues) -> Outcome<Output> {
        let mut page = Page::new(request.next_token.as_deref(), request.max_results)?;
        let prefix = request.queue_name_prefix.unwrap_or_default();
        let mut next = Some(PartitionId(0));
        while let Some(from) = next {
            let next_page = self.describe_queues(QueueQuery::QueueIndex { from, measure: None }).await?;
            next_page.index.iter().filter(|(name, _)| name.starts_with(&prefix)).for_each(|(name, _)| page.offer(name));
            next = next_page.next;
        }
        let (queue_urls, next_token) = page.finish(&self.endpoint);
        Ok(Output::Queues { queue_urls, next_token })
    }

    pub(super) async fn list_sources(&self, request: ListDeadLetterSourceQueues) -> Outcome<Output> {
        let mut page = Page::new(request.next_token.as_deref(), request.max_results)?;
        let target = self.queue_at(&request.queue_url, Use::See).await?.name().clone();
        let mut next = Some(PartitionId(0));
        while let Some(from) = next {
            let next_page = self.describe_queues(QueueQuery::Queues { from }).await?;
            for queue in next_page.queues.into_iter().map(|stats| Queue::of(&self.call, stats)) {
                if queue.attributes.redrive_policy().is_some_and(|policy| policy.target == *target) {
                    page.offer(queue.name());
                }
            }
            next = next_page.next;
        }
        let (queue_urls, next_token) = page.finish(&self.endpoint);
        Ok(Output::SourceQueues { queue_urls, next_token })
    }

    async fn describe_queues(&self, query: QueueQuery) -> Outcome<QueueReport> {
        match self.call.ask(self.call.home_shard(), Command::DescribeQueues(query)).await {
            Reply::QueuesDescribed(report) => report.map(|report| *report).map_err(errors::of),
            _ => Err(errors::wrong_reply()),
        }
    }
}
