// SPDX-License-Identifier: Apache-2.0
//! `SyncLiteSubscription`: the lite topics that one client reads.
//!
//! The set lives in the connection, and clients repeat their whole set every 30 s.
//! In an exclusive group, a new subscriber evicts the earlier subscriber. In other groups, subscribers take turns.

use super::offsets::offset;
use super::{Caller, Outcome};
use crate::coordinator::Verb;
use crate::groups::GroupSettings;
use crate::grpc::codec::Response;
use crate::grpc::messages::{OffsetOption, SyncLiteSubscriptionRequest};
use crate::grpc::status::Code;
use crate::lease::lite::{self, Position};
use std::collections::BTreeSet;
use std::sync::Arc;

const PARTIAL_ADD: i32 = 0;
const PARTIAL_REMOVE: i32 = 1;
const COMPLETE_ADD: i32 = 2;
const COMPLETE_REMOVE: i32 = 3;

const POLICY_MIN: i32 = 1;
const POLICY_MAX: i32 = 2;

const USUAL_QUOTA: usize = 2000;
/// One request has room for this many names of the greatest length.
const QUOTA_MAX: usize = 3900;

type Names = BTreeSet<Arc<str>>;

impl Caller {
    pub(super) async fn sync_lite(&self, request: SyncLiteSubscriptionRequest) -> Outcome {
        let group = &request.group.name;
        let topic = self.consumed_topic(&request.group, &request.topic)?;
        Code::IllegalTopic.unless(topic.message_type() == "LITE", "the topic's message type is not LITE")?;
        let are_valid = request.lite_topic_set.iter().all(|name| lite::is_valid(name));
        Code::IllegalLiteTopic.unless(are_valid, "a lite topic has 1 to 64 characters of [a-zA-Z0-9_-]")?;
        let settings = self.broker.consuming_group(group, &topic).await?;
        let is_bound = settings.attributes.get("lite.bind.topic").is_none_or(|bound| bound == topic.name());
        Code::IllegalConsumerGroup.unless(is_bound, "the group is bound to another topic")?;
        let is_exclusive = settings.attributes.get("lite.sub.model").is_some_and(|model| model == "Exclusive");
        let position = request.offset_option.as_ref().map_or(Ok(None), position)?;
        let old = self.members.lock().enter(&self.broker, &self.metadata.client_id)?.lite.clone().unwrap_or_default();
        let added: Vec<_> = changed(&old, &request, &settings)?.difference(&old).cloned().collect();
        self.broker.lite_queues(&topic, &added).await?;
        for name in added {
            if is_exclusive {
                let group = group.clone();
                let client_id = self.metadata.client_id.to_string();
                self.broker.coordinate::<()>(Verb::ClaimLite { group, client_id, name: name.to_string() }).await?;
            }
            if let Some(position) = position {
                self.broker.seek_lite(group, &topic, &name, position).await?;
            }
        }
        self.apply(&request, &settings).map(|()| Response::ok())
    }

    /// Starts from the present set, which another call may have changed meanwhile.
    fn apply(&self, request: &SyncLiteSubscriptionRequest, settings: &GroupSettings) -> Outcome<()> {
        let mut members = self.members.lock();
        let member = members.enter(&self.broker, &self.metadata.client_id)?;
        let old = member.lite.get_or_insert_default();
        let new = changed(old, request, settings)?;
        if new != *old {
            let growth = new.len().saturating_sub(old.len());
            member.reserve(growth)?;
            member.lite = Some(new);
            self.broker.wake(member.watch);
        }
        Ok(())
    }
}

/// The number of lite topics that one client of the group may read.
pub fn quota(group: &GroupSettings) -> usize {
    let stated = group.attributes.get("lite.sub.client.quota").and_then(|quota| quota.parse().ok());
    stated.unwrap_or(USUAL_QUOTA).min(QUOTA_MAX)
}

fn changed(old: &Names, request: &SyncLiteSubscriptionRequest, group: &GroupSettings) -> Outcome<Names> {
    let named: Names = request.lite_topic_set.iter().map(|name| name.as_str().into()).collect();
    let new = match request.action {
        PARTIAL_ADD => old | &named,
        PARTIAL_REMOVE => old - &named,
        COMPLETE_ADD => named,
        COMPLETE_REMOVE => Names::new(),
        _ => return Err(Code::BadRequest.because("the action is unknown")),
    };
    let fits = new.len() <= quota(group).max(old.len());
    Code::LiteSubscriptionQuotaExceeded.unless(fits, "the client reads too many lite topics").map(|()| new)
}

/// `None` continues where the group stopped.
fn position(option: &OffsetOption) -> Outcome<Option<Position>> {
    Ok(match *option {
        OffsetOption { policy: Some(POLICY_MIN), .. } => Some(Position::Offset(0)),
        OffsetOption { policy: Some(POLICY_MAX), .. } => Some(Position::Tail(0)),
        OffsetOption { offset: Some(at), .. } => Some(Position::Offset(offset(at)?)),
        OffsetOption { tail_n: Some(count), .. } => Some(Position::Tail(offset(count)?)),
        OffsetOption { timestamp, .. } => timestamp.map(Position::TimeMs),
    })
}
