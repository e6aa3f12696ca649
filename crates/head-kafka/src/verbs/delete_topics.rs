// SPDX-License-Identifier: Apache-2.0
//! DeleteTopics, by name or by id.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::errors;
use crate::map;
use crate::wire::messages::delete_topics::{DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse};
use crate::wire::{ErrorCode, Text, Uuid};
use contract::tasks::InFlight;
use kernel::Reply;
use kernel::auth::Action;
use std::collections::BTreeSet;

const NO_ID: Uuid = [0; 16];

pub async fn run(task: VerbTask, request: DeleteTopicsRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let mut responses = Vec::new();
    let mut in_flight = InFlight::new(&task);
    let named = request.topic_names.into_iter().map(|name| (Some(name), NO_ID));
    let stated = request.topics.into_iter().map(|topic| (topic.name, topic.topic_id));
    let mut deleted = BTreeSet::new();
    for (name, id) in named.chain(stated) {
        let found = match (&name, id) {
            (Some(name), NO_ID) => map::topic_named(&catalog, &who, name.as_str(), Action::Describe),
            (None, id) if id != NO_ID => map::topic_with_id(&catalog, &who, id, Action::Describe),
            // Exactly one of name and id must be set.
            (_, _) => Err(ErrorCode::InvalidRequest),
        };
        let result = match found {
            Ok(topic) if !deleted.insert(topic.id) => refused(name, id, ErrorCode::InvalidRequest),
            Ok(topic) => {
                let (shard, command) = map::delete(&catalog, &who, topic);
                in_flight.send(responses.len(), shard, command);
                DeletableTopicResult {
                    name: Some(Text::from(&*topic.name)),
                    topic_id: topic.id.0,
                    error_code: 0,
                    error_message: None,
                }
            }
            Err(code) => refused(name, id, code),
        };
        responses.push(result);
    }
    while let Some((at, reply)) = in_flight.next_reply().await {
        match reply {
            Reply::Deleted(Ok(())) => {}
            Reply::Deleted(Err(error)) => responses[at].error_code = errors::delete(&error).number(),
            _ => return task::unexpected_reply(),
        }
    }
    let error_code = first_error(responses.iter().map(|topic| topic.error_code));
    task::answer(DeleteTopicsResponse { throttle_time_ms: 0, responses }, error_code)
}

fn refused(name: Option<Text>, topic_id: Uuid, code: ErrorCode) -> DeletableTopicResult {
    let error_message = (code == ErrorCode::InvalidRequest)
        .then(|| Text::from("Each topic must be named once, by its name or by its id."));
    DeletableTopicResult { name, topic_id, error_code: code.number(), error_message }
}
