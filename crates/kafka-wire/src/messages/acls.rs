// SPDX-License-Identifier: Apache-2.0
//! DescribeAcls, CreateAcls and DeleteAcls, each in versions 1 to 3.

use crate::Text;

crate::field::messages! {
    /// A null text matches every value. One filter is also the whole DescribeAcls request.
    AclFilter {
        resource_type: i8,
        resource_name: Option<Text>,
        pattern_type: i8,
        principal: Option<Text>,
        host: Option<Text>,
        operation: i8,
        permission_type: i8,
    }

    AclBinding {
        resource_type: i8,
        resource_name: Text,
        pattern_type: i8,
        principal: Text,
        host: Text,
        operation: i8,
        permission_type: i8,
    }

    DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        resources: Vec<DescribeAclsResource>,
    }

    DescribeAclsResource {
        resource_type: i8,
        resource_name: Text,
        pattern_type: i8,
        acls: Vec<AclDescription>,
    }

    AclDescription {
        principal: Text,
        host: Text,
        operation: i8,
        permission_type: i8,
    }

    CreateAclsRequest {
        creations: Vec<AclBinding>,
    }

    CreateAclsResponse {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }

    AclCreationResult {
        error_code: i16,
        error_message: Option<Text>,
    }

    DeleteAclsRequest {
        filters: Vec<AclFilter>,
    }

    DeleteAclsResponse {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }

    DeleteAclsFilterResult {
        error_code: i16,
        error_message: Option<Text>,
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    DeleteAclsMatchingAcl {
        error_code: i16,
        error_message: Option<Text>,
        resource_type: i8,
        resource_name: Text,
        pattern_type: i8,
        principal: Text,
        host: Text,
        operation: i8,
        permission_type: i8,
    }
}

pub type DescribeAclsRequest = AclFilter;
