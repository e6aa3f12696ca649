// SPDX-License-Identifier: Apache-2.0
//! Reads the parts of S3's documents that `object_store` does not expose, such as errors and lifecycle rules.
//!
//! Source: Amazon S3 API Reference, "Error responses" and "GetBucketLifecycleConfiguration".

use std::fmt;
use storage::bucket::store::StoreError;

/// The store's words go into logs and `/readyz`, so longer texts are cut.
const WORDS_CHARS_MAX: usize = 400;
/// Status 400 with one of these codes reports a request that was damaged or slow on its way.
const PASSING_CODES: [&str; 4] = ["RequestTimeout", "IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch"];
/// Objects in these storage classes stay readable without a restore.
const INSTANT_CLASSES: [&str; 4] = ["STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"];

/// A response other than 2xx. The rest of the body is dropped, because the body may repeat the session token.
#[derive(Debug)]
pub struct Rejection {
    pub status: u16,
    /// Empty if the response is not an S3 error, for example a load balancer's page.
    pub code: String,
    message: String,
}

impl Rejection {
    pub fn read(status: u16, body: &[u8]) -> Rejection {
        let body = String::from_utf8_lossy(body);
        let field = |name| printable(element(&body, name).unwrap_or_default().trim_end_matches('.'));
        Rejection { status, code: field("Code"), message: field("Message") }
    }

    /// Classifies a rejection that is no answer to its request.
    pub fn to_error(&self) -> StoreError {
        let advice = match (self.status, self.code.as_str()) {
            (409, _) => return StoreError::Conflict,
            (404, "") | (408 | 416 | 429 | 499 | 500 | 502.., _) => return StoreError::Unavailable(self.to_string()),
            (_, code) if PASSING_CODES.contains(&code) => return StoreError::Unavailable(self.to_string()),
            // The key service of an encrypted bucket throttles with status 400.
            (_, code) if code.ends_with("ThrottlingException") => return StoreError::Unavailable(self.to_string()),
            (_, "NoSuchBucket") => "Create the bucket, or correct bucket.url and bucket.endpoint",
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired") => {
                "Restart the node with new credentials, or give the node a role, which renews itself"
            }
            (_, "RequestTimeTooSkewed") => "Correct this machine's clock",
            (_, "InvalidObjectState") => "Restore the archived objects, and remove the lifecycle rule",
            (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => "Set bucket.region to the bucket's region",
            (401 | 403, _) => "Check the credentials, and allow them to get, put, list and delete under the prefix",
            _ => "Check that bucket.endpoint names an S3-compatible store with conditional puts",
        };
        StoreError::Refused(format!("{self}. {advice}"))
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code.as_str() {
            "" => write!(f, "the endpoint answered {} without an S3 error code", self.status),
            code => write!(f, "the store answered {} {code}: {}", self.status, self.message),
        }
    }
}

impl std::error::Error for Rejection {}

/// The ids of the enabled lifecycle rules that may delete or archive current objects under `prefix`.
pub fn harmful_rules(configuration: &str, prefix: &str) -> Vec<String> {
    let is_harmful = |rule: &&str| {
        let scope = element(rule, "Prefix").unwrap_or_default();
        // A rule that selects by tag never matches, because the node sets no tags.
        let applies = (prefix.starts_with(scope) || scope.starts_with(prefix)) && !rule.contains("<Tag>");
        // An expiration without a time removes only delete markers.
        let expires = |action: &str| action.contains("<Days>") || action.contains("<Date>");
        let archives = |action: &str| !INSTANT_CLASSES.contains(&element(action, "StorageClass").unwrap_or_default());
        let acts = sections(rule, "Expiration").into_iter().any(expires)
            || sections(rule, "Transition").into_iter().any(archives);
        element(rule, "Status") == Some("Enabled") && applies && acts
    };
    let rules = configuration.split("<Rule>").skip(1).filter(is_harmful);
    rules.map(|rule| printable(element(rule, "ID").unwrap_or("without an id"))).collect()
}

/// Whether the document ends as a page of keys ends. Stores name the root `ListBucketResult` or similarly.
pub fn is_whole_list(body: &[u8]) -> bool {
    let last_tag = body.trim_ascii_end().rsplit(|letter| *letter == b'<').next().unwrap_or_default();
    last_tag.starts_with(b"/List") && last_tag.ends_with(b">")
}

/// Cuts a stranger's text to one short line.
pub fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(WORDS_CHARS_MAX).collect()
}

/// The contents of all elements with this name, including their children.
fn sections<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    text.split(&start).skip(1).filter_map(|rest| Some(rest.split_once(&end)?.0)).collect()
}

fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttled_key_service_needs_no_operator() {
        let rejection = Rejection::read(400, b"<Error><Code>KMS.ThrottlingException</Code></Error>");
        assert!(matches!(rejection.to_error(), StoreError::Unavailable(_)));
    }

    #[test]
    fn only_rules_that_touch_our_current_objects_are_harmful() {
        let expire = "<Expiration><Days>7</Days></Expiration>";
        let cool = "<Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>";
        let rules = [
            ("cheaper", "Enabled", "", cool),
            ("everything", "Enabled", "", expire),
            ("inside", "Enabled", "prod/0000/", "<Transition><Date>2030-01-01</Date></Transition>"),
            ("neighbour", "Enabled", "production/", expire),
            ("off", "Disabled", "", expire),
            ("uploads", "Enabled", "", "<DaysAfterInitiation>1</DaysAfterInitiation>"),
            ("versions", "Enabled", "", "<NoncurrentDays>1</NoncurrentDays>"),
        ];
        let rules = rules.map(|(id, status, scope, action)| {
            format!("<Rule><ID>{id}</ID><Status>{status}</Status><Prefix>{scope}</Prefix>{action}</Rule>")
        });
        assert_eq!(harmful_rules(&rules.concat(), "prod/"), ["everything", "inside"]);
    }
}
