// SPDX-License-Identifier: Apache-2.0
//! CreateAcls. Invalid ACLs fail individually; the rest are stored atomically and apply before the response leaves.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use crate::acl;
use crate::map::Refusal;
use crate::wire::messages::acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use bytes::Bytes;
use kernel::api::error::CoordinatorError;
use kernel::auth::Action;

/// A CreateAcls request in flight.
pub struct Running {
    checked: Vec<Result<(), Refusal>>,
}

pub fn start(cx: &mut Cx<'_>, request: &CreateAclsRequest) -> Started<Running> {
    let mut admitted = acl::require(cx.who, Action::Alter);
    if admitted.is_ok() && request.creations.len() > acl::CHANGES_MAX {
        admitted = Err(acl::invalid("The request has too many ACLs."));
    }
    let mut running = Running { checked: Vec::new() };
    let mut changes = Vec::new();
    for creation in &request.creations {
        let rule = admitted.clone().and_then(|()| acl::rule(creation));
        changes.extend(rule.iter().map(|rule| rule.put(cx.who.namespace)));
        running.checked.push(rule.map(drop));
    }
    if changes.is_empty() {
        return Started::Done(running.answer(cx, &Ok(())));
    }
    cx.send(0, acl::change(&changes));
    Started::Running(running)
}

impl Running {
    pub fn reply(&self, cx: &Cx<'_>, result: Result<Bytes, CoordinatorError>) -> Outcome {
        self.answer(cx, &acl::changed(result))
    }

    fn answer(&self, cx: &Cx<'_>, stored: &Result<(), Refusal>) -> Outcome {
        let statuses = self.checked.iter().map(|checked| acl::status(if checked.is_ok() { stored } else { checked }));
        let results = statuses.map(|(error_code, error_message)| AclCreationResult { error_code, error_message });
        let response = CreateAclsResponse { throttle_time_ms: 0, results: results.collect() };
        cx.answer(&response, first_error(response.results.iter().map(|result| result.error_code)))
    }
}
