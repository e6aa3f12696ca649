// SPDX-License-Identifier: Apache-2.0
//! DescribeUserScramCredentials.

use crate::Text;

crate::field::messages! {
    /// Version 0.
    DescribeUserScramCredentialsRequest {
        users: Option<Vec<UserName>>,
    }

    UserName {
        name: Text,
    }

    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        results: Vec<DescribeUserScramCredentialsResult>,
    }

    DescribeUserScramCredentialsResult {
        user: Text,
        error_code: i16,
        error_message: Option<Text>,
        credential_infos: Vec<CredentialInfo>,
    }

    CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }
}
