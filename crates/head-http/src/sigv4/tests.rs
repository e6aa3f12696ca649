// SPDX-License-Identifier: Apache-2.0
//! A request that botocore signed, and its alterations.

use super::*;
use proptest::prelude::*;

const SIGNED_MS: u64 = 1_769_860_800_000;
/// botocore's string to sign for [`signed`].
const TEXT: &str = "AWS4-HMAC-SHA256\n20260131T120000Z\n20260131/cn-north-1/sqs/aws4_request\n\
                    ccd220ac1a13159099400f8d8990a1d4b33149642ce2a25183308683a51db583";

fn signed() -> Request {
    let authorization = format!(
        "{ALGORITHM} Credential=/:ann/20260131/cn-north-1/sqs/aws4_request, \
         SignedHeaders=ce-id;content-type;host;x-amz-date, Signature={}",
        "0f".repeat(32)
    );
    let headers = [
        ("authorization", &*authorization),
        ("host", "broker:7080"),
        ("content-type", "text/plain"),
        ("ce-id", "one   two"),
        ("x-amz-date", "20260131T120000Z"),
    ];
    Request {
        method: "POST".into(),
        path: "/queues/a%20b".into(),
        query: "subject=a+b%2F%C3%A9&key=&a-b=1&a=2".into(),
        headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        body: "hello".into(),
    }
}

fn read_at(request: &Request, wall_ms: u64) -> Result<SigV4, SignatureError> {
    let Proof::SigV4(proof) = proof(request, Now { wall_ms, mono_us: 0 })? else { panic!("another kind of proof") };
    Ok(*proof)
}

fn replacing(old: &str, new: &str) -> Request {
    let mut request = signed();
    let values = request.headers.iter_mut().map(|(_, value)| value);
    for text in values.chain([&mut request.method, &mut request.path, &mut request.query]) {
        *text = text.replace(old, new);
    }
    request
}

fn adding(headers: &[(&str, &str)]) -> Request {
    let mut request = signed();
    request.headers.extend(headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    request
}

#[test]
fn the_text_to_sign_is_botocores() {
    let proof = read_at(&signed(), SIGNED_MS).unwrap();
    assert_eq!((&*proof.user, &*proof.signed, &*proof.signature.0), ("/:ann", TEXT, &[15; 32][..]));
    assert_eq!((&*proof.scope, proof.attempt), ("20260131/cn-north-1/sqs/aws4_request", None));
    assert_eq!(region(&signed()), Some("cn-north-1"));
    assert_eq!(region(&replacing("cn-north-1", "a:b")), None);
}

#[test]
fn unsigned_tokens_claims_and_headers_of_proxies_leave_the_text_alone() {
    let request = adding(&[
        ("x-amz-security-token", "t"),
        ("x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
        ("x-forwarded-for", "10.0.0.1"),
        ("amz-sdk-invocation-id", "i"),
        ("amz-sdk-request", "attempt=1"),
    ]);
    let proof = read_at(&request, SIGNED_MS).unwrap();
    assert_eq!((&*proof.signed, proof.attempt), (TEXT, Some(b"i\nattempt=1".into())));
}

#[test]
fn every_alteration_changes_the_text() {
    let edits = [("POST", "PUT"), ("/queues", "/x/../queues"), ("a=2", "a=3"), ("7080", "7081"), ("one", "1")];
    let altered =
        edits.into_iter().chain([("120000Z", "120001Z"), ("cn-", "us-")]).map(|(old, new)| replacing(old, new));
    for request in altered.chain([Request { body: "hellO".into(), ..signed() }]) {
        assert_ne!(read_at(&request, SIGNED_MS).unwrap().signed, TEXT);
    }
}

#[test]
fn a_signature_that_covers_too_little_is_refused() {
    use SignatureError::*;
    for (request, error) in [
        (adding(&[("x-amz-target", "AmazonSQS.PurgeQueue")]), Unsigned("x-amz-target".into())),
        (adding(&[("ce-type", "t")]), Unsigned("ce-type".into())),
        (adding(&[("polylog-header-a", "1")]), Unsigned("polylog-header-a".into())),
        (replacing("content-type;", ""), Unsigned("content-type".into())),
        (replacing("host;", ""), Unsigned("host".into())),
        (adding(&[("ce-id", "three")]), Repeated("ce-id".into())),
        (replacing("a-b=1", "a=1"), Repeated("a".into())),
        (replacing("host;", "host;x-a;"), Removed("x-a".into())),
        (replacing("/sqs/", "/s3/"), Scope),
        (replacing("20260131/", "20260130/"), Scope),
    ] {
        assert_eq!(read_at(&request, SIGNED_MS), Err(error));
    }
    for (old, new) in
        [("host;", "host;host;"), ("=0f", "=0"), ("=0f", "=+f"), ("/aws4_", "/"), ("0Z", "0"), ("%C3", "%")]
    {
        assert!(matches!(read_at(&replacing(old, new), SIGNED_MS), Err(Malformed(_))), "{old}");
    }
}

#[test]
fn a_signature_is_valid_for_15_minutes_in_both_directions() {
    let message = |now_ms| read_at(&signed(), now_ms).err().map(|error| SqsError::from(&error).message);
    assert_eq!([SIGNED_MS - SKEW_MS_MAX, SIGNED_MS + SKEW_MS_MAX].map(message), [None, None]);
    assert_eq!(
        message(SIGNED_MS + 901_000).unwrap(),
        "Signature expired: 20260131T120000Z is now earlier than 20260131T120001Z (20260131T121501Z - 15 min.)"
    );
    assert!(message(SIGNED_MS - 901_000).unwrap().starts_with("Signature not yet current"));
}

proptest! {
    #[test]
    fn no_edit_causes_a_panic(header in 0..5usize, at in 0..200usize, cut in 0..9usize, new in "[/;,= é0]{0,4}") {
        let mut request = signed();
        let value = &mut request.headers[header].1;
        value.replace_range(at.min(value.len())..(at + cut).min(value.len()), &new);
        drop((read_at(&request, SIGNED_MS).map_err(|error| error.to_string()), region(&request)));
    }
}
