// SPDX-License-Identifier: Apache-2.0
//! DeleteAcls: removes the rules that match any filter, atomically.
//!
//! An ACL that only shows a permission fails with POLICY_VIOLATION, so that nobody takes the right for withdrawn.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::acl;
use crate::map::Refusal;
use crate::wire::ErrorCode;
use crate::wire::messages::acls::{
    AclBinding, AclFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};
use kernel::Reply;
use kernel::auth::Action;
use kernel::auth::registry::Change;

/// A request fails beyond this many comparisons of a filter with an ACL, because comparing blocks other connections.
const COMPARISONS_MAX: usize = 10_000_000;
const PERMISSION: &str = "This ACL shows a permission. Change the permission with `polylog permission`.";

pub async fn run(task: VerbTask, request: DeleteAclsRequest) -> Finish {
    let mut results: Vec<_> = request.filters.iter().map(|filter| without_acls(&acl::check_filter(filter))).collect();
    let found = acl::require(&task.who(), Action::Alter).and_then(|()| find(&task, &request.filters, &mut results));
    let outcome = match found {
        Ok(changes) if !changes.is_empty() => {
            let (shard, command) = acl::change(changes);
            let Reply::Coordinated(result) = task.ask(shard, command).await else { return task::unexpected_reply() };
            acl::changed(result)
        }
        found => found.map(drop),
    };
    if outcome.is_err() {
        results.fill(without_acls(&outcome));
    }
    let error_code = first_error(results.iter().map(|result| result.error_code));
    task::answer(DeleteAclsResponse { throttle_time_ms: 0, filter_results: results }, error_code)
}

/// Lists the matching ACLs in the results, and returns their removals.
fn find(
    task: &VerbTask,
    filters: &[AclFilter],
    results: &mut [DeleteAclsFilterResult],
) -> Result<Vec<Change>, Refusal> {
    let mut changes = Vec::new();
    let mut match_count = 0;
    for (seen, (acl, rule)) in acl::all(&task.catalog(), &task.who()).enumerate() {
        for (_, result) in filters.iter().zip(&mut *results).filter(|(filter, _)| acl::matches(filter, &acl)) {
            let deletable = rule.ok_or_else(|| Refusal::new(ErrorCode::PolicyViolation, PERMISSION));
            result.matching_acls.push(matching(acl.clone(), &deletable));
            changes.extend(rule.map(|rule| rule.remove(task.who().namespace)));
            match_count += 1;
        }
        if match_count > acl::CHANGES_MAX || seen * filters.len() > COMPARISONS_MAX {
            return Err(acl::invalid("The request has too many filters, or matches too many ACLs."));
        }
    }
    Ok(changes)
}

fn without_acls(result: &Result<(), Refusal>) -> DeleteAclsFilterResult {
    let (error_code, error_message) = acl::status(result);
    DeleteAclsFilterResult { error_code, error_message, matching_acls: Vec::new() }
}

fn matching<T>(acl: AclBinding, result: &Result<T, Refusal>) -> DeleteAclsMatchingAcl {
    let (error_code, error_message) = acl::status(result);
    let AclBinding { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } = acl;
    DeleteAclsMatchingAcl {
        error_code,
        error_message,
        resource_type,
        resource_name,
        pattern_type,
        principal,
        host,
        operation,
        permission_type,
    }
}
