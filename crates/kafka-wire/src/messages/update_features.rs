// SPDX-License-Identifier: Apache-2.0
//! UpdateFeatures.

use crate::Text;

crate::field::messages! {
    /// Versions 0 to 2.
    UpdateFeaturesRequest {
        timeout_ms: i32,
        feature_updates: Vec<FeatureUpdate>,
        validate_only: bool [1.. => false],
    }

    FeatureUpdate {
        feature: Text,
        max_version_level: i16,
        allow_downgrade: bool [..1 => false],
        upgrade_type: i8 [1.. => 1],
    }

    UpdateFeaturesResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        results: Vec<FeatureResult> [..2 => Vec::new()],
    }

    FeatureResult {
        feature: Text,
        error_code: i16,
        error_message: Option<Text>,
    }
}
