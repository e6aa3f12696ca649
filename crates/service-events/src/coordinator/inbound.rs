// SPDX-License-Identifier: Apache-2.0
//! Saves and shows inbound webhooks, and gives the broker their secrets.
//!
//! Must not know: a request or its signature. No body passes the coordinator, so a forged request costs the shard only
//! one lookup and one count.

use super::changes::require_rights;
use super::queries::status;
use super::store::{Body, Definition, Entry, Id};
use super::{Call, Decided, Events};
use crate::definitions::{Kind, Sealed, Secrets};
use crate::requests::{CountInbound, DescribeInbound, EventsError, FindInbound, FoundInbound, InboundStatus};
use crate::requests::{ListInbound, PutInbound};
use kernel::api::coordinator::Decision;

const KIND: Kind = Kind::InboundWebhook;

/// The secret before the latest rotation with the end of its overlap, until that end.
fn previous<'a>(call: &Call, secrets: &'a Secrets) -> Option<&'a (Sealed, u64)> {
    secrets.previous.as_ref().filter(|(_, until_ms)| call.now.wall_ms < *until_ms)
}

fn inbound_status(call: &Call, entry: &Entry) -> Option<InboundStatus> {
    let (webhook, secrets) = entry.definition.inbound()?;
    Some(InboundStatus {
        webhook: webhook.clone(),
        status: status(entry),
        previous_secret_until_ms: previous(call, secrets).map(|(_, until_ms)| *until_ms),
        stats: entry.inbound_stats,
    })
}

impl Events {
    pub(super) fn put_inbound(&mut self, call: &Call, request: PutInbound) -> Decided {
        let PutInbound { webhook, secret, overlap_ms, may_change } = request;
        let id = Id { namespace: call.ctx.namespace, kind: KIND, name: webhook.name.clone() };
        let before = self.admit(call, &id, may_change)?;
        require_rights(call, &id, webhook.missing_right(&call.ctx))?;
        self.topic(call, &webhook.topic)?;
        let former = before.as_ref().and_then(Definition::inbound);
        let secrets = match (secret, former) {
            (Some(current), _) => {
                let until_ms = call.now.wall_ms.saturating_add(overlap_ms);
                let previous = former.filter(|_| overlap_ms > 0).map(|(_, kept)| (kept.current.clone(), until_ms));
                Secrets { current, previous, headers: Vec::new(), headers_giver: None }
            }
            (None, Some((former, kept))) if former.provider == webhook.provider => kept.clone(),
            (None, _) => return Err(EventsError::Invalid(format!("the {id} needs a secret for this provider"))),
        };
        self.begin_saving(call, id, before, Body::Inbound(webhook, secrets))
    }

    pub(super) fn list_inbound(&self, call: &Call, ListInbound(after): ListInbound) -> Decision {
        let page = self.page(call, KIND, after.as_deref(), |_, entry| inbound_status(call, entry));
        call.answer::<ListInbound>(page, Decision::default())
    }

    pub(super) fn describe_inbound(&self, call: &Call, DescribeInbound(name): DescribeInbound) -> Decided {
        let status = self.describe(call, KIND, name, |_, entry| inbound_status(call, entry))?;
        Ok(call.answer::<DescribeInbound>(status, Decision::default()))
    }

    pub(super) fn find_inbound(&self, call: &Call, FindInbound(name): FindInbound) -> Decided {
        let found = self.describe(call, KIND, name, |_, entry| {
            let (webhook, secrets) = entry.definition.inbound()?;
            let previous = previous(call, secrets).map(|(secret, _)| secret);
            Some(FoundInbound {
                webhook: webhook.clone(),
                secrets: [&secrets.current].into_iter().chain(previous).cloned().collect(),
                owner: entry.working_ctx().map(|_| entry.definition.owner.clone()),
            })
        })?;
        Ok(call.answer::<FindInbound>(found, Decision::default()))
    }

    pub(super) fn count_inbound(&mut self, call: &Call, CountInbound(name, checked): CountInbound) -> Decision {
        let id = Id { namespace: call.ctx.namespace, kind: KIND, name };
        if let Some(Entry { inbound_stats: stats, .. }) = self.store.entries.get_mut(&id) {
            let now_ms = call.now.wall_ms;
            match checked {
                Ok(()) => (stats.verified, stats.verified_ms) = (stats.verified + 1, Some(now_ms)),
                Err(why) => (stats.refused, stats.last_refusal) = (stats.refused + 1, Some((now_ms, why))),
            }
        }
        call.answer::<CountInbound>((), Decision::default())
    }
}
