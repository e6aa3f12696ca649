// SPDX-License-Identifier: Apache-2.0
//! OffsetFetch: returns committed offsets for one group, or for several from version 8.
//!
//! A missing commit, topic or partition yields offset -1 without an error. An unknown topic id yields UNKNOWN_TOPIC_ID.
//! With `require_stable`, a partition whose offset an open transaction will change yields UNSTABLE_OFFSET_COMMIT.

use super::asks::{GroupReply, GroupRequests};
use super::outcome::{Outcome, first_error};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, FetchOffsets, FetchedOffsets, OffsetOfPartition, PartitionsOfTopic};
use crate::wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use crate::wire::{ErrorCode, Text, Uuid};
use crate::{errors, map};
use kernel::auth::Action;
use model::TopicId;
use std::collections::VecDeque;

/// One group's request and result.
struct Group {
    id: Text,
    wanted: TopicSelection,
    error_code: i16,
    topics: Vec<OffsetFetchResponseTopics>,
}

enum TopicSelection {
    All,
    These(Vec<RequestedTopic>),
}

struct RequestedTopic {
    name: Text,
    topic_id: Uuid,
    /// `Ok` if the topic exists and went to the coordinator; otherwise the code for all its partitions.
    found: Result<(), i16>,
    partitions: Vec<i32>,
}

const NO_ID: Uuid = [0; 16];

pub async fn run(task: VerbTask, request: OffsetFetchRequest) -> Finish {
    let version = task.version;
    let requested = if version >= 8 {
        request.groups
    } else if version < 2 && request.topics.is_none() {
        return Box::new(|_| Outcome::Close("OffsetFetch version 1: its topics are null".to_owned()));
    } else {
        let topic = |topic: OffsetFetchRequestTopic| OffsetFetchRequestTopics {
            name: topic.name,
            topic_id: NO_ID,
            partition_indexes: topic.partition_indexes,
        };
        let topics = request.topics.map(|topics| topics.into_iter().map(topic).collect());
        vec![OffsetFetchRequestGroup { group_id: request.group_id, member_id: None, member_epoch: -1, topics }]
    };
    let was_detour = task.is_detour();
    let (mut groups, asks): (Vec<Group>, Vec<Ask>) =
        requested.into_iter().map(|group| ask(&task, group, request.require_stable)).unzip();
    let mut requests = GroupRequests::new(&task, asks, task.settings.group_answer_bytes_max);
    while let Some((at, reply)) = requests.next_reply().await {
        let group = &mut groups[at];
        // This node may have taken the shard over since it looked the names up.
        let is_detour = was_detour || task.is_detour();
        match reply {
            // This node's catalog may be old. The answer "no offset" would make the consumer reset its position.
            GroupReply::Answer(Answer::FetchedOffsets(fetched))
                if fetched.error_code == 0 && is_detour && group.has_unknown_topic(&task, &fetched) =>
            {
                group.refuse(ErrorCode::NotCoordinator.number())
            }
            GroupReply::Answer(Answer::FetchedOffsets(fetched)) if fetched.error_code == 0 => {
                group.fill(&task, fetched);
                // The coordinator's answer has only the ids of the topics, and a name can be fifteen times as long.
                requests.charge(group.topics.iter().map(|topic| size_of_val(topic) + topic.name.as_str().len()).sum());
            }
            GroupReply::Answer(Answer::FetchedOffsets(fetched)) => group.refuse(fetched.error_code),
            GroupReply::Failed(error) => group.refuse(errors::coordinator(&error).number()),
            _ => return task::unexpected_reply(),
        }
    }
    for at in requests.over_limit() {
        groups[at].refuse(ErrorCode::PolicyViolation.number());
    }
    answer(version, groups)
}

fn ask(task: &VerbTask, group: OffsetFetchRequestGroup, require_stable: bool) -> (Group, Ask) {
    let catalog = task.catalog();
    let who = task.who();
    let mut asked = Vec::new();
    let mut find = |topic: OffsetFetchRequestTopics| {
        let found = if task.version >= 10 {
            map::topic_with_id(&catalog, &who, topic.topic_id, Action::Describe)
        } else {
            map::topic_named(&catalog, &who, topic.name.as_str(), Action::Describe)
        };
        let reported = |code: ErrorCode| if code == ErrorCode::UnknownTopicOrPartition { 0 } else { code.number() };
        if let Ok(found) = found {
            asked.push(PartitionsOfTopic { topic_id: found.id.0, partitions: topic.partition_indexes.clone() });
        }
        RequestedTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            found: found.map(|_| ()).map_err(reported),
            partitions: topic.partition_indexes,
        }
    };
    let wanted = match group.topics {
        None => TopicSelection::All,
        Some(topics) => TopicSelection::These(topics.into_iter().map(&mut find).collect()),
    };
    let ask = Ask::FetchOffsets(FetchOffsets {
        group: group.group_id.clone(),
        topics: matches!(wanted, TopicSelection::These(_)).then_some(asked),
        member_id: group.member_id.unwrap_or_default(),
        member_epoch: group.member_epoch,
        require_stable,
    });
    (Group { id: group.group_id, wanted, error_code: 0, topics: Vec::new() }, ask)
}

fn answer(version: i16, groups: Vec<Group>) -> Finish {
    let error_code = first_error(groups.iter().map(Group::first_error));
    let mut response =
        OffsetFetchResponse { throttle_time_ms: 0, topics: Vec::new(), error_code: 0, groups: Vec::new() };
    if version >= 8 {
        let group = |group: Group| OffsetFetchResponseGroup {
            group_id: group.id,
            topics: group.topics,
            error_code: group.error_code,
        };
        response.groups = groups.into_iter().map(group).collect();
    } else if let Some(mut group) = groups.into_iter().next() {
        if version < 2 && group.error_code != 0 {
            // Version 1 has no top-level error field.
            group.topics = group.without_offsets(group.error_code);
        }
        response.error_code = group.error_code;
        let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
            name: topic.name,
            partitions: topic.partitions,
        };
        response.topics = group.topics.into_iter().map(topic).collect();
    }
    task::answer(response, error_code)
}

impl Group {
    fn refuse(&mut self, error_code: i16) {
        self.error_code = error_code;
    }

    fn first_error(&self) -> i16 {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        first_error([self.error_code].into_iter().chain(partitions.map(|partition| partition.error_code)))
    }

    /// Whether this node lacks a topic that the client has named, or that the coordinator has listed.
    fn has_unknown_topic(&self, task: &VerbTask, fetched: &FetchedOffsets) -> bool {
        if let TopicSelection::These(wanted) = &self.wanted {
            return wanted.iter().any(|topic| topic.found == Err(0));
        }
        let catalog = task.catalog();
        // Unchecked: the answer names no topic.
        let system = task.who().as_system();
        fetched.topics.iter().any(|topic| catalog.by_id(&system, TopicId(topic.topic_id)).is_none())
    }

    /// Fills in the coordinator's offsets.
    fn fill(&mut self, task: &VerbTask, mut fetched: FetchedOffsets) {
        skip_gaps(task, &mut fetched);
        match &self.wanted {
            TopicSelection::All => {
                let catalog = task.catalog();
                let who = task.who();
                let topics = fetched.topics.into_iter().filter_map(|topic| {
                    // Skip a topic that was deleted after the coordinator answered.
                    let found = catalog.by_id(&who, TopicId(topic.topic_id))?;
                    Some(OffsetFetchResponseTopics {
                        name: Text::from(&*found.name),
                        topic_id: topic.topic_id,
                        partitions: topic.partitions.into_iter().map(partition).collect(),
                    })
                });
                self.topics = topics.collect();
            }
            TopicSelection::These(wanted) => {
                let mut fetched: VecDeque<_> = fetched.topics.into();
                let topic = |topic: &RequestedTopic| {
                    let offsets = topic.found.is_ok().then(|| fetched.pop_front()).flatten();
                    let partitions = match offsets {
                        Some(offsets) => offsets.partitions.into_iter().map(partition).collect(),
                        None => topic.without_offsets(topic.found.err().unwrap_or_default()),
                    };
                    OffsetFetchResponseTopics { name: topic.name.clone(), topic_id: topic.topic_id, partitions }
                };
                self.topics = wanted.iter().map(topic).collect();
            }
        }
    }

    /// Every requested partition, with no offset and the same error.
    fn without_offsets(&self, error_code: i16) -> Vec<OffsetFetchResponseTopics> {
        let TopicSelection::These(wanted) = &self.wanted else { return Vec::new() };
        let topic = |topic: &RequestedTopic| OffsetFetchResponseTopics {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: topic.without_offsets(error_code),
        };
        wanted.iter().map(topic).collect()
    }
}

impl RequestedTopic {
    fn without_offsets(&self, error_code: i16) -> Vec<OffsetFetchResponsePartition> {
        let partition = |index: &i32| OffsetFetchResponsePartition {
            partition_index: *index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(Text::EMPTY),
            error_code,
        };
        self.partitions.iter().map(partition).collect()
    }
}

/// A group that had read everything before a forced promotion stands at the start of the gap. Tools subtract the commit
/// from the end offset, and would show the whole gap as lag.
fn skip_gaps(task: &VerbTask, fetched: &mut FetchedOffsets) {
    let catalog = task.catalog();
    let who = task.who();
    for topic in &mut fetched.topics {
        let Some(found) = catalog.by_id(&who, TopicId(topic.topic_id)) else { continue };
        for commit in topic.partitions.iter_mut().filter(|commit| commit.offset >= 0) {
            commit.offset = catalog.gaps_at(found, commit.partition as u32).skip(commit.offset as u64) as i64;
        }
    }
}

fn partition(offset: OffsetOfPartition) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index: offset.partition,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch,
        metadata: Some(offset.metadata),
        error_code: offset.error_code,
    }
}
