// SPDX-License-Identifier: Apache-2.0
//! DeleteAcls: removes the rules that match any filter, atomically.
//!
//! An ACL that only shows a permission fails with POLICY_VIOLATION, so that nobody takes the right for withdrawn.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use crate::acl;
use crate::map::Refusal;
use crate::wire::ErrorCode;
use crate::wire::messages::acls::{
    AclBinding, AclFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};
use bytes::Bytes;
use kernel::api::error::CoordinatorError;
use kernel::auth::Action;
use kernel::auth::registry::Change;

/// A request fails beyond this many comparisons of a filter with an ACL, because comparing blocks other connections.
const COMPARISONS_MAX: usize = 10_000_000;
const PERMISSION: &str = "This ACL shows a permission. Change the permission with `polylog permission`.";

/// A DeleteAcls request in flight.
pub struct Running {
    results: Vec<DeleteAclsFilterResult>,
}

pub fn start(cx: &mut Cx<'_>, request: &DeleteAclsRequest) -> Started<Running> {
    let results = request.filters.iter().map(|filter| without_acls(&acl::check_filter(filter))).collect();
    let mut running = Running { results };
    match acl::require(cx.who, Action::Alter).and_then(|()| running.find(cx, &request.filters)) {
        Ok(changes) if !changes.is_empty() => {
            cx.send(0, acl::change(&changes));
            Started::Running(running)
        }
        found => Started::Done(running.answer(cx, &found.map(drop))),
    }
}

impl Running {
    /// Lists the matching ACLs in the results, and returns their removals.
    fn find(&mut self, cx: &Cx<'_>, filters: &[AclFilter]) -> Result<Vec<Change>, Refusal> {
        let mut changes = Vec::new();
        let mut match_count = 0;
        for (seen, (acl, rule)) in acl::all(cx.catalog, cx.who).enumerate() {
            for (_, result) in filters.iter().zip(&mut self.results).filter(|(filter, _)| acl::matches(filter, &acl)) {
                let deletable = rule.ok_or_else(|| Refusal::new(ErrorCode::PolicyViolation, PERMISSION));
                result.matching_acls.push(matching(acl.clone(), &deletable));
                changes.extend(rule.map(|rule| rule.remove(cx.who.namespace)));
                match_count += 1;
            }
            if match_count > acl::CHANGES_MAX || seen * filters.len() > COMPARISONS_MAX {
                return Err(acl::invalid("The request has too many filters, or matches too many ACLs."));
            }
        }
        Ok(changes)
    }

    pub fn reply(&mut self, cx: &Cx<'_>, result: Result<Bytes, CoordinatorError>) -> Outcome {
        self.answer(cx, &acl::changed(result))
    }

    fn answer(&mut self, cx: &Cx<'_>, outcome: &Result<(), Refusal>) -> Outcome {
        let mut filter_results = std::mem::take(&mut self.results);
        if outcome.is_err() {
            filter_results.fill(without_acls(outcome));
        }
        let error_code = first_error(filter_results.iter().map(|result| result.error_code));
        cx.answer(&DeleteAclsResponse { throttle_time_ms: 0, filter_results }, error_code)
    }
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
