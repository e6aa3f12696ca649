// SPDX-License-Identifier: Apache-2.0
//! AlterUserScramCredentials.

use crate::Text;
use bytes::Bytes;

crate::field::messages! {
    /// Version 0.
    AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    ScramCredentialDeletion {
        name: Text,
        mechanism: i8,
    }

    ScramCredentialUpsertion {
        name: Text,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }

    AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }

    AlterUserScramCredentialsResult {
        user: Text,
        error_code: i16,
        error_message: Option<Text>,
    }
}
