// SPDX-License-Identifier: Apache-2.0
//! The setting `bucket.log_url`, checked against the main bucket.
//!
//! Must not know: how a store is used.

use super::Settings;
use s3::LogAddress;

/// # Errors
/// The text does not repeat the value, which might hold a password.
pub(super) fn addresses(settings: &Settings) -> Result<Vec<LogAddress>, String> {
    let addresses = LogAddress::parse_all(&settings.bucket_log_url)?;
    let endpoints = ["", &settings.bucket_endpoint];
    let is_main =
        |address: &LogAddress| endpoints.iter().any(|endpoint| address.overlaps(&settings.bucket_url, endpoint));
    if !settings.bucket_url.is_empty() && addresses.iter().any(is_main) {
        return Err("must lie outside bucket.url, and bucket.url outside each log store".to_owned());
    }
    Ok(addresses)
}
