// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's dead letters: the messages in `%DLQ%group` from the group's offset on.
//!
//! Owns: the translation into administration's shapes. Must not know: rights, or the topics that take the copies.

use super::dialect::RocketMqDialect;
use head_rocketmq::dead_letters::Letter;
use head_rocketmq::ids::physical_offset;
use head_rocketmq::topics::DEAD_LETTER_PREFIX;
use kernel::auth::Action;
use kernel::catalog::Topic;
use model::PartitionId;
use ops::admin::dead_letters::shapes::{DeadLetter, JobOutcome, JobWarning};
use ops::admin::dialect::{LetterDialect, ReadLetters};
use ops::admin::host::Pending;
use ops::admin::{AdminError, Result, Scope};
use std::collections::BTreeMap;
use std::ops::Range;

fn group_of(topic: &Topic) -> String {
    topic.name.strip_prefix(DEAD_LETTER_PREFIX).unwrap_or_default().to_owned()
}

impl LetterDialect for RocketMqDialect {
    fn claims(&self, topic: &str) -> bool {
        topic.starts_with(DEAD_LETTER_PREFIX)
    }

    /// Every letter goes to the group in the name of its dead-letter topic.
    fn has_forgeable_destinations(&self) -> bool {
        false
    }

    /// The letter of a record without an id gets an id that ends with the record's physical offset.
    fn letter_search(&self, group: &str, place: (PartitionId, u64), id: Option<&str>) -> Option<(String, String)> {
        let by_place = || format!("text:{:016X}", physical_offset(place.0, place.1));
        Some((format!("{DEAD_LETTER_PREFIX}{group}"), id.map_or_else(by_place, |id| format!("id:{id}"))))
    }

    fn warnings(&self) -> &'static [JobWarning] {
        &[JobWarning::MayRepeat]
    }

    fn waiting<'a>(&'a self, scope: &'a Scope, topic: &'a Topic) -> Pending<'a, Result<Vec<Range<u64>>>> {
        let group = group_of(topic);
        Box::pin(self.run(scope, |broker| async move { Ok(vec![broker.waiting_dead_letters(&group).await?]) }))
    }

    fn read<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        partition: u32,
        offset: u64,
        count_max: u32,
    ) -> Pending<'a, Result<ReadLetters>> {
        let group = group_of(topic);
        Box::pin(self.run(scope, move |broker| async move {
            let (letters, pulled) = broker.read_letters(&group, offset, count_max).await?;
            let row = |letter: &Letter| DeadLetter {
                partition,
                offset: letter.offset,
                reason: "given_up".to_owned(),
                destination: broker.can_go_back(&group, &letter.message).then(|| group.clone()),
                died_at_ms: u64::try_from(letter.store_ms).unwrap_or(0),
                redrives: letter.redrives(),
                excerpt: match letter.message.codec {
                    None => DeadLetter::excerpt_of(&letter.message.body),
                    Some(_) => String::new(),
                },
            };
            // The group's offset passes an unreadable batch, as a consumer does.
            Ok(ReadLetters { letters: letters.iter().map(row).collect(), end: pulled.next, next: pulled.next })
        }))
    }

    /// Reading the letters has needed the right on the group, and the head creates the group's retry topics.
    fn probe(&self, _scope: &Scope, _group: &str) -> JobOutcome {
        JobOutcome::Sent
    }

    /// A discard moves the group's offset, so a discard needs the right of a commit.
    fn check_discard(&self, scope: &Scope, topic: &Topic) -> Result<()> {
        let group = group_of(topic);
        match scope.ctx.may_group(&group, Action::Read) {
            true => Ok(()),
            false => Err(AdminError::forbidden(format!("the user has no Read permission for group {group:?}"))),
        }
    }

    fn send_back<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        _partition: u32,
        offsets: &'a [u64],
    ) -> Pending<'a, Result<Vec<(u64, JobOutcome)>>> {
        let group = group_of(topic);
        let offsets = offsets.to_vec();
        Box::pin(self.run(scope, |broker| async move {
            let (Some(&first), Some(last)) = (offsets.first(), offsets.last()) else { return Ok(Vec::new()) };
            let count_max = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
            let (mut letters, pulled) = broker.read_letters(&group, first, count_max).await?;
            let passed = offsets.iter().take_while(|offset| **offset < pulled.next.max(first + 1));
            let mut outcomes: BTreeMap<u64, JobOutcome> = passed.map(|offset| (*offset, JobOutcome::Gone)).collect();
            letters.retain(|letter| outcomes.remove(&letter.offset).is_some());
            let (going, staying): (Vec<_>, Vec<_>) =
                letters.into_iter().partition(|letter| broker.can_go_back(&group, &letter.message));
            outcomes.extend(staying.iter().map(|letter| (letter.offset, JobOutcome::NoDestination)));
            let mut sent = Vec::new();
            let redriven = broker.redrive(&group, going, &mut sent).await;
            outcomes.extend(sent.into_iter().map(|offset| (offset, JobOutcome::Sent)));
            if outcomes.is_empty() {
                redriven?;
                // The first letter's topic was deleted in this very moment.
                outcomes.insert(first, JobOutcome::NoDestination);
            }
            Ok(outcomes.into_iter().collect())
        }))
    }

    fn pass<'a>(&'a self, scope: &'a Scope, topic: &'a Topic, offset: u64) -> Pending<'a, Result<bool>> {
        let group = group_of(topic);
        Box::pin(
            self.run(scope, move |broker| async move { broker.pass_dead_letters(&group, offset).await.map(|()| true) }),
        )
    }
}
