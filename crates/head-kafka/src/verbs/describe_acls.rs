// SPDX-License-Identifier: Apache-2.0
//! DescribeAcls: the rules of the client's namespace, and the parts of permissions that ACLs can express.

use super::context::Cx;
use super::outcome::Outcome;
use crate::acl;
use crate::wire::messages::acls::{AclDescription, AclFilter, DescribeAclsResource, DescribeAclsResponse};
use kernel::auth::Action;
use std::collections::{BTreeMap, BTreeSet};

pub fn answer(cx: &Cx<'_>, filter: &AclFilter) -> Outcome {
    let checked = acl::require(cx.who, Action::Describe).and_then(|()| acl::check_filter(filter));
    let (error_code, error_message) = acl::status(&checked);
    let resources = if checked.is_ok() { resources(cx, filter) } else { Vec::new() };
    cx.answer(&DescribeAclsResponse { throttle_time_ms: 0, error_code, error_message, resources }, error_code)
}

fn resources(cx: &Cx<'_>, filter: &AclFilter) -> Vec<DescribeAclsResource> {
    let mut by_resource: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (acl, _) in acl::all(cx.catalog, cx.who).filter(|(acl, _)| acl::matches(filter, acl)) {
        let entries = by_resource.entry((acl.resource_type, acl.resource_name, acl.pattern_type)).or_default();
        entries.insert((acl.principal, acl.host, acl.operation, acl.permission_type));
    }
    let describe =
        |(principal, host, operation, permission_type)| AclDescription { principal, host, operation, permission_type };
    let resources = by_resource.into_iter().map(|((resource_type, resource_name, pattern_type), entries)| {
        let acls = entries.into_iter().map(describe).collect();
        DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
    });
    resources.collect()
}
