// SPDX-License-Identifier: Apache-2.0
//! SaslHandshake.

use crate::Text;

crate::field::messages! {
    /// Versions 0 and 1.
    SaslHandshakeRequest {
        mechanism: Text,
    }

    SaslHandshakeResponse {
        error_code: i16,
        mechanisms: Vec<Text>,
    }
}
