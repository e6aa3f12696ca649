// SPDX-License-Identifier: Apache-2.0
//! DeleteGroups: deletes empty groups and their offsets.

use super::asks::{GroupReply, GroupRequests, GroupResult};
use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::coordinator::messages::{Answer, Ask, Delete};
use crate::wire::Text;
use crate::wire::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use std::collections::BTreeSet;

/// A DeleteGroups request in flight.
pub struct Running {
    response: DeleteGroupsResponse,
    asks: GroupRequests,
}

pub fn start(cx: &mut Cx<'_>, request: DeleteGroupsRequest) -> Started<Running> {
    // A group that is named twice is deleted and answered once.
    let mut seen = BTreeSet::new();
    let named: Vec<Text> = request.groups_names.into_iter().filter(|group| seen.insert(group.clone())).collect();
    let asks = GroupRequests::new(named.iter().map(|group| Ask::Delete(Delete { group: group.clone() })));
    let result = |group_id| DeletableGroupResult { group_id, error_code: 0 };
    let results = named.into_iter().map(result).collect();
    let mut running = Running { response: DeleteGroupsResponse { throttle_time_ms: 0, results }, asks };
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, coordinated: GroupReply) -> Option<Outcome> {
        let error_code = match self.asks.take(coordinated) {
            GroupResult::Answer(Answer::Deleted(done)) => done.error_code,
            GroupResult::Answer(_) => return Some(unexpected_reply()),
            GroupResult::Refused(code) => code.number(),
        };
        self.response.results.get_mut(part as usize)?.error_code = error_code;
        self.advance(cx)
    }

    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        for (part, code) in self.asks.send(cx) {
            if let Some(result) = self.response.results.get_mut(part as usize) {
                result.error_code = code.number();
            }
        }
        let codes = self.response.results.iter().map(|result| result.error_code);
        self.asks.are_done().then(|| cx.answer(&self.response, first_error(codes)))
    }
}
