// SPDX-License-Identifier: Apache-2.0
//! ApiVersions, with the features of KIP-584.

use crate::Text;

crate::field::messages! {
    /// Versions 0 to 5.
    ApiVersionsRequest {
        client_software_name: Text [3.. => Text::EMPTY],
        client_software_version: Text [3.. => Text::EMPTY],
        /// The cluster and the broker that the client has meant to reach, or neither (KIP-1242).
        cluster_id: Option<Text> [5.. => None],
        node_id: i32 [5.. => -1],
    }

    ApiVersionsResponse {
        error_code: i16,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [1.. => 0],
    }
    + 0 => supported_features: Vec<SupportedFeature> [3..]
    + 1 => finalized_features_epoch: i64 [3..]
    + 2 => finalized_features: Vec<FinalizedFeature> [3..]

    SupportedFeature {
        name: Text,
        min_version: i16,
        max_version: i16,
    }

    FinalizedFeature {
        name: Text,
        max_version_level: i16,
        min_version_level: i16,
    }

    ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }
}
