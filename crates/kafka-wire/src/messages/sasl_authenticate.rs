// SPDX-License-Identifier: Apache-2.0
//! SaslAuthenticate.

use crate::Text;
use bytes::Bytes;

crate::field::messages! {
    /// Versions 0 to 2.
    SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<Text>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1.. => 0],
    }
}
