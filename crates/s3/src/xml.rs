// SPDX-License-Identifier: Apache-2.0
//! Reads the parts of S3's documents that `object_store` does not expose, such as errors and lifecycle rules.
//!
//! Source: Amazon S3 API Reference, "Error responses" and "GetBucketLifecycleConfiguration".

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use serde::Deserialize;
use serde::de::IgnoredAny;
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

const THROTTLING: &str = "The store throttles, so the node slows its retries";

impl Rejection {
    pub fn read(status: u16, body: &[u8]) -> Rejection {
        let field = |name| printable(text_of(body, name).unwrap_or_default().trim_end_matches('.'));
        Rejection { status, code: field("Code"), message: field("Message") }
    }

    /// Classifies a rejection that is no answer to its request.
    pub fn to_error(&self) -> StoreError {
        // The key service of an encrypted bucket throttles with status 400.
        if self.status == 429 || self.code.starts_with("SlowDown") || self.code.ends_with("ThrottlingException") {
            return StoreError::Unavailable(format!("{self}. {THROTTLING}"));
        }
        let advice = match (self.status, self.code.as_str()) {
            (409, _) => return StoreError::Conflict,
            (404, "") | (408 | 416 | 499 | 500 | 502.., _) => return StoreError::Unavailable(self.to_string()),
            (_, code) if PASSING_CODES.contains(&code) => return StoreError::Unavailable(self.to_string()),
            (_, "NoSuchBucket") => "Create the bucket, or correct bucket.url and bucket.endpoint",
            // For an unknown access key, versitygw sends a code of its own, with status 404.
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "XAdminUserNotFound") => {
                "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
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

/// True for the error of a rejection that asks for fewer requests.
pub fn is_throttling(error: &StoreError) -> bool {
    matches!(error, StoreError::Unavailable(why) if why.ends_with(THROTTLING))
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

#[derive(Deserialize)]
struct Lifecycle {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    #[serde(rename = "ID")]
    id: Option<String>,
    status: String,
    /// Older rules have no filter.
    prefix: String,
    filter: Filter,
    expiration: Vec<Action>,
    transition: Vec<Action>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: String,
    tag: Vec<IgnoredAny>,
    and: Conditions,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Conditions {
    prefix: String,
    tag: Vec<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Action {
    days: Option<String>,
    date: Option<String>,
    storage_class: String,
}

impl Rule {
    fn harms(&self, prefix: &str) -> bool {
        let Filter { and, tag, .. } = &self.filter;
        let overlaps = |scope: &String| prefix.starts_with(scope) || scope.starts_with(prefix);
        // A rule that selects by tag never matches, because the node sets no tags.
        let has_tags = !tag.is_empty() || !and.tag.is_empty();
        let applies = !has_tags && [&self.prefix, &self.filter.prefix, &and.prefix].into_iter().all(overlaps);
        // An expiration without a time removes only delete markers.
        let expires = self.expiration.iter().any(|action| action.days.is_some() || action.date.is_some());
        let archives = self.transition.iter().any(|action| !INSTANT_CLASSES.contains(&action.storage_class.as_str()));
        self.status == "Enabled" && applies && (expires || archives)
    }
}

/// The ids of the enabled lifecycle rules that may delete or archive current objects under `prefix`.
///
/// `None` means that the document is no lifecycle configuration.
pub fn harmful_rules(configuration: &str, prefix: &str) -> Option<Vec<String>> {
    let lifecycle: Lifecycle = quick_xml::de::from_str(configuration).ok()?;
    let harmful = lifecycle.rules.iter().filter(|rule| rule.harms(prefix));
    Some(harmful.map(|rule| printable(rule.id.as_deref().unwrap_or("without an id"))).collect())
}

/// Whether the document is a whole page of keys. Stores name the root `ListBucketResult` or similarly.
pub fn is_whole_list(body: &[u8]) -> bool {
    let mut reader = Reader::from_reader(body);
    let root = next_element(&mut reader).filter(|root| root.local_name().as_ref().starts_with("List"));
    root.is_some_and(|root| reader.read_to_end(root.name()).is_ok())
}

/// Cuts an unauthenticated client's text to one short line.
pub fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(WORDS_CHARS_MAX).collect()
}

/// The text of the first element with this name, at any depth. The document may break off after that element.
fn text_of(body: &[u8], name: &str) -> Option<String> {
    let mut reader = Reader::from_reader(body);
    let found = std::iter::from_fn(|| next_element(&mut reader)).find(|element| element.name().as_ref() == name)?;
    let text = reader.read_text(found.name()).ok()?;
    Some(unescape(&text).ok()?.into_owned())
}

fn next_element<'a>(reader: &mut Reader<&'a [u8]>) -> Option<BytesStart<'a>> {
    loop {
        match reader.read_event().ok()? {
            Event::Start(element) => return Some(element),
            Event::Eof => return None,
            _ => {}
        }
    }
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
    fn each_code_for_an_unknown_access_key_gets_the_advice_to_check_the_key() {
        for (status, code) in [(403, "InvalidAccessKeyId"), (404, "XAdminUserNotFound")] {
            let error = Rejection::read(status, format!("<Error><Code>{code}</Code></Error>").as_bytes()).to_error();
            assert!(matches!(&error, StoreError::Refused(why) if why.contains("Check AWS_ACCESS_KEY_ID")), "{error:?}");
        }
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
        assert_eq!(harmful(&rules.concat()), ["everything", "inside"]);
    }

    #[test]
    fn a_filter_limits_a_rule_by_prefix_and_by_tag() {
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        let filters = [
            ("all", "<Filter/>".to_owned()),
            ("ours &amp; more", "<Filter><Prefix>pro</Prefix></Filter>".to_owned()),
            ("other", "<Filter><Prefix>logs/</Prefix></Filter>".to_owned()),
            ("tagged", format!("<Filter>{tag}</Filter>")),
            ("both", format!("<Filter><And><Prefix>prod/</Prefix>{tag}{tag}</And></Filter>")),
            (
                "large",
                "<Filter><And><Prefix>prod/</Prefix><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></And></Filter>"
                    .to_owned(),
            ),
        ];
        let rules = filters.map(|(id, filter)| {
            format!("<Rule><ID>{id}</ID>{filter}<Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>")
        });
        assert_eq!(harmful(&rules.concat()), ["all", "ours & more", "large"]);
    }

    #[test]
    fn an_error_is_read_at_any_depth_and_before_a_break() {
        let body = b"<?xml version=\"1.0\"?><Response><Error><Code>Odd</Code><Message>It&#39;s odd.</Message><Tok";
        assert_eq!(Rejection::read(403, body).to_string(), "the store answered 403 Odd: It's odd");
        assert_eq!(Rejection::read(502, b"<html><body>Bad gateway<hr></body></html>").code, "");
    }

    #[test]
    fn only_a_complete_list_is_whole() {
        let list = b"<?xml version=\"1.0\"?>\n<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>";
        assert!(is_whole_list(list));
        assert!((0..list.len()).all(|end| !is_whole_list(&list[..end])));
        assert!(!is_whole_list(b"<html></html>"));
    }

    fn harmful(rules: &str) -> Vec<String> {
        harmful_rules(&format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>"), "prod/").unwrap()
    }
}
