// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's dead letters: the messages in `%DLQ%group` from the group's offset on.
//!
//! Owns: the translation into administration's shapes. Must not know: rights, or the topics that take the copies.

use super::dialect::RocketMqDialect;
use head_rocketmq::dead_letters::Letter;
use head_rocketmq::topics::DEAD_LETTER_PREFIX;
use kernel::catalog::Topic;
use ops::admin::dead_letters::shapes::{DeadLetter, JobOutcome, JobWarning};
use ops::admin::dialect::LetterDialect;
use ops::admin::host::Pending;
use ops::admin::{Result, Scope};
use std::ops::Range;

fn group_of(topic: &Topic) -> String {
    topic.name.strip_prefix(DEAD_LETTER_PREFIX).unwrap_or_default().to_owned()
}

impl LetterDialect for RocketMqDialect {
    fn claims(&self, topic: &str) -> bool {
        topic.starts_with(DEAD_LETTER_PREFIX)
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
    ) -> Pending<'a, Result<(Vec<DeadLetter>, u64)>> {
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
            Ok((letters.iter().map(row).collect(), pulled.next))
        }))
    }

    /// Reading the letters has needed the right on the group, and the head creates the group's retry topics.
    fn probe(&self, _scope: &Scope, _group: &str) -> JobOutcome {
        JobOutcome::Sent
    }

    fn send_back<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        _partition: u32,
        offsets: &'a [u64],
    ) -> Pending<'a, Result<Vec<JobOutcome>>> {
        let (group, offsets) = (group_of(topic), offsets.to_vec());
        Box::pin(self.run(scope, |broker| async move {
            let (mut outcomes, mut done_count) = (vec![JobOutcome::Gone; offsets.len()], 0);
            while let (Some(first), Some(last)) = (offsets.get(done_count), offsets.last()) {
                let count_max = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
                let (mut letters, pulled) = broker.read_letters(&group, *first, count_max).await?;
                letters.retain(|letter| {
                    let Ok(at) = offsets.binary_search(&letter.offset) else { return false };
                    let can_go = broker.can_go_back(&group, &letter.message);
                    outcomes[at] = if can_go { JobOutcome::Sent } else { JobOutcome::NoDestination };
                    can_go
                });
                broker.redrive(&group, letters).await?;
                done_count = offsets.partition_point(|offset| *offset < pulled.next).max(done_count + 1);
            }
            Ok(outcomes)
        }))
    }

    fn pass<'a>(&'a self, scope: &'a Scope, topic: &'a Topic, offset: u64) -> Pending<'a, Result<bool>> {
        let group = group_of(topic);
        Box::pin(
            self.run(scope, move |broker| async move { broker.pass_dead_letters(&group, offset).await.map(|()| true) }),
        )
    }
}
