// SPDX-License-Identifier: Apache-2.0
//! ShareAcknowledge: accepts, releases, rejects or renews acquired records, and may close the share session.

use super::session::{self, Acknowledging, FINAL_EPOCH, GivenUp, INITIAL_EPOCH, NO_LEADER, Results, spelled};
use crate::map::Refusal;
use crate::share_session::ShareSession;
use crate::verbs::context::Cx;
use crate::verbs::outcome::{Outcome, Started, first_error};
use crate::verbs::task::{self, Finish, VerbTask};
use crate::wire::ErrorCode;
use crate::wire::messages::share_acknowledge::{
    AcknowledgedPartition, AcknowledgedTopic, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};

pub fn start(cx: &mut Cx<'_>, mut request: ShareAcknowledgeRequest) -> Started<task::Running> {
    let resumed =
        session::identify(cx, request.group_id.take(), request.member_id.take()).and_then(|ids| {
            match request.share_session_epoch {
                INITIAL_EPOCH => {
                    Err(Refusal::new(ErrorCode::InvalidShareSessionEpoch, "Only ShareFetch opens a session."))
                }
                epoch => session::resume(cx, &ids, epoch),
            }
        });
    match resumed {
        Ok(session) => task::start(cx, |task| run(task, session, request)),
        Err(refusal) => Started::Done(refuse(cx, refusal)),
    }
}

async fn run(task: VerbTask, mut session: Box<ShareSession>, request: ShareAcknowledgeRequest) -> Finish {
    let rules = match session::rules(&task, &mut session).await {
        Ok(rules) => rules,
        Err(refusal) => return Box::new(|cx| refuse(cx, refusal)),
    };
    let given_up = match GivenUp::of(&task, &session, &rules, &request.topics).await {
        Ok(given_up) => given_up,
        Err(refusal) => return Box::new(|cx| refuse(cx, refusal)),
    };
    // The response names every partition of the request, even one without acknowledgements.
    let named = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| ((topic.topic_id, partition.partition_index), Ok(())))
    });
    let mut results: Results = named.collect();
    let sent = Acknowledging::send(&task, &session, &rules, &given_up, request.topics, request.is_renew_ack);
    results.extend(sent.finish(&task, &mut session).await);
    let kept = if request.share_session_epoch == FINAL_EPOCH {
        session::close(&task, session).await;
        None
    } else {
        session.settle_charge();
        Some(session)
    };
    let partitions = results.into_iter().map(|(key @ (_, partition_index), result)| {
        let (error_code, error_message) = spelled(result);
        (key, AcknowledgedPartition { partition_index, error_code, error_message, current_leader: NO_LEADER })
    });
    let topics = session::by_topic(partitions).into_iter();
    let responses: Vec<_> = topics.map(|(topic_id, partitions)| AcknowledgedTopic { topic_id, partitions }).collect();
    let error_code = first_error(responses.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code));
    let response = ShareAcknowledgeResponse { acquisition_lock_timeout_ms: rules.lock_ms, responses, ..empty(Ok(())) };
    Box::new(move |cx| {
        *cx.share = kept;
        cx.answer(&response, error_code)
    })
}

fn empty(result: Result<(), Refusal>) -> ShareAcknowledgeResponse {
    let (error_code, error_message) = spelled(result);
    ShareAcknowledgeResponse {
        throttle_time_ms: Default::default(),
        error_code,
        error_message,
        acquisition_lock_timeout_ms: Default::default(),
        responses: Default::default(),
        node_endpoints: Default::default(),
    }
}

fn refuse(cx: &Cx<'_>, refusal: Refusal) -> Outcome {
    let response = empty(Err(refusal));
    cx.answer(&response, response.error_code)
}
