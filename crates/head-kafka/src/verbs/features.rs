// SPDX-License-Identifier: Apache-2.0
//! The features that ApiVersions announces, and UpdateFeatures (KIP-584).
//!
//! Each feature has one level, which never changes. UpdateFeatures accepts the present levels and refuses all others.

use super::context::Cx;
use super::outcome::Outcome;
use crate::map;
use crate::wire::messages::api_versions::{FinalizedFeature, SupportedFeature};
use crate::wire::messages::update_features::{
    FeatureResult, FeatureUpdate, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use crate::wire::{ErrorCode, Text};
use kernel::auth::Action;

/// Each feature with its level. Any other feature has level 0, which means "off".
const LEVELS: [(&str, i16); 4] = [
    // Consumer groups of KIP-848.
    ("group.version", 1),
    // Apache Kafka 4.4. Consoles derive the broker's version from this level.
    ("metadata.version", 33),
    // Share groups of KIP-932.
    ("share.version", 1),
    // The second version of KIP-890.
    ("transaction.version", 2),
];

/// The version of the levels. Clients ignore features under a negative epoch.
pub const EPOCH: i64 = 1;

pub fn supported() -> Vec<SupportedFeature> {
    let feature = |(name, level)| SupportedFeature { name: Text::from(name), min_version: level, max_version: level };
    LEVELS.map(feature).into()
}

pub fn finalized() -> Vec<FinalizedFeature> {
    let feature =
        |(name, level)| FinalizedFeature { name: Text::from(name), max_version_level: level, min_version_level: level };
    LEVELS.map(feature).into()
}

/// UpdateFeatures. One refused level fails the whole request, as in Apache Kafka 4.
pub fn update(cx: &Cx<'_>, request: UpdateFeaturesRequest) -> Outcome {
    let (code, error_message) = if !map::may_cluster(cx.who, Action::Alter) {
        (ErrorCode::ClusterAuthorizationFailed, None)
    } else if let Some(message) = request.feature_updates.iter().find_map(refusal) {
        (ErrorCode::InvalidUpdateVersion, Some(message))
    } else {
        (ErrorCode::None, None)
    };
    let error_code = code.number();
    let result = |update: FeatureUpdate| FeatureResult { feature: update.feature, error_code, error_message: None };
    let results = request.feature_updates.into_iter().map(result).collect();
    cx.answer(&UpdateFeaturesResponse { throttle_time_ms: 0, error_code, error_message, results }, error_code)
}

fn refusal(update: &FeatureUpdate) -> Option<Text> {
    let name = update.feature.as_str();
    let wanted = update.max_version_level;
    let level = LEVELS.iter().find(|(known, _)| *known == name).map_or(0, |(_, level)| *level);
    (wanted != level).then(|| {
        Text::from(format!("Invalid update version {wanted} for feature {name:.255}. The only level is {level}."))
    })
}
