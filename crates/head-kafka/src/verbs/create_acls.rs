// SPDX-License-Identifier: Apache-2.0
//! CreateAcls. Invalid ACLs fail individually; the rest are stored atomically and apply before the response leaves.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::acl;
use crate::wire::messages::acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use kernel::Reply;
use kernel::auth::Action;

pub async fn run(task: VerbTask, request: CreateAclsRequest) -> Finish {
    let mut admitted = acl::require(&task.who(), Action::Alter);
    if admitted.is_ok() && request.creations.len() > acl::CHANGES_MAX {
        admitted = Err(acl::invalid("The request has too many ACLs."));
    }
    let mut checked = Vec::new();
    let mut changes = Vec::new();
    for creation in &request.creations {
        let rule = admitted.clone().and_then(|()| acl::rule(creation));
        changes.extend(rule.iter().map(|rule| rule.put(task.who().namespace)));
        checked.push(rule.map(drop));
    }
    let stored = if changes.is_empty() {
        Ok(())
    } else {
        let (shard, command) = acl::change(changes);
        let Reply::Coordinated(result) = task.ask(shard, command).await else { return task::unexpected_reply() };
        acl::changed(result)
    };
    let statuses = checked.iter().map(|checked| acl::status(if checked.is_ok() { &stored } else { checked }));
    let results: Vec<_> =
        statuses.map(|(error_code, error_message)| AclCreationResult { error_code, error_message }).collect();
    let error_code = first_error(results.iter().map(|result| result.error_code));
    task::answer(CreateAclsResponse { throttle_time_ms: 0, results }, error_code)
}
