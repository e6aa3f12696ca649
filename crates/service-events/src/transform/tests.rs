// SPDX-License-Identifier: Apache-2.0
//! The three transforms by example, their bounds, and the invariant that no value escapes its placeholder.

use super::*;
use proptest::prelude::*;
use serde_json::{Value, json};

const DATA: &str = r#"{"z":12345678901234567890123,"name":"A \"B\"","items":[{"n":1},{"n":2}],"a.b":true}"#;

fn apply(transform: Result<Transform, TransformError>, data: &str) -> Result<String, TransformError> {
    let event = format!(r#"{{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{data}}}"#);
    Ok(String::from_utf8(transform?.apply(&Event::sample(&event))?.body).unwrap())
}

fn template(text: &str) -> Result<Transform, TransformError> {
    let paths = [("name", "$.data.name"), ("item", "$.data.items[1]"), ("none", "$.data.none"), ("data", "$.data")];
    Transform::template(&paths.map(|(name, path)| (name.to_owned(), path.to_owned())), text)
}

#[test]
fn a_transform_keeps_the_text_of_values() {
    for (transform, expected) in [
        (Transform::constant(r#"{"a":"<name>"}"#), r#"{"a":"<name>"}"#),
        (Transform::path("$.data"), DATA),
        (Transform::path("$.data.z"), "12345678901234567890123"),
        (Transform::path("$['data']['a.b']"), "true"),
        (Transform::path("$.data.items[0].n"), "1"),
        (Transform::path("$.data.items[2]"), "null"),
        (Transform::path("$.data.items.n"), "null"),
        (Transform::path("$.type[0]"), "null"),
        (template(r#"{"a":<name>,"b":<item>,"c":<none>}"#), r#"{"a":"A \"B\"","b":{"n":2},"c":null}"#),
        (template(r#"["\"<name> <item><none> < 5>"]"#), r#"["\"A \"B\" {\"n\":2} < 5>"]"#),
        (template("\"Hello\"\n\"to <name>\"\n"), "\"Hello\"\n\"to A \\\"B\\\"\"\n"),
        (template("Hello <name><none>"), r#"Hello A "B""#),
    ] {
        assert_eq!(apply(transform, DATA).unwrap(), expected);
    }
    assert_eq!(apply(template("Hello <name>"), r#"{"name":"A\ud83d"}"#).unwrap(), "Hello A\u{FFFD}");
    let whole: Value = serde_json::from_str(&apply(template("[<aws.events.event.json>]"), "7").unwrap()).unwrap();
    assert_eq!((&whole[0]["type"], &whole[0]["data"]), (&json!("t"), &json!(7)));
}

#[test]
fn a_wrong_transform_is_refused_before_any_event() {
    assert!(matches!(Transform::constant("{"), Err(TransformError::NotJson(_))));
    for path in ["data", "$..a", "$.a[*]", "$.*", "$[1"] {
        assert_eq!(Transform::path(path), Err(TransformError::BadPath(path.to_owned())));
    }
    assert_eq!(template("{\"a\":<nmae>}"), Err(TransformError::UnknownName("nmae".to_owned())));
    for text in ["{<name>:1}", "[<name><name>]", "[1<name>]", r#"["\<name>"]"#, r#"["\u00<name>0"]"#] {
        assert!(matches!(template(text), Err(TransformError::NotJson(_))), "{text}");
    }
}

#[test]
fn output_and_work_are_bounded() {
    let large = format!(r#"{{"name":"{}"}}"#, "x".repeat(100_000));
    assert_eq!(apply(template(&"<name>".repeat(11)), &large), Err(TransformError::OutputTooLong));
    assert_eq!(apply(template(&"<none>".repeat(200)), &large), Err(TransformError::TooCostly));
}

proptest! {
    #[test]
    fn no_value_escapes_its_placeholder(name in r#"["\\,:{}<>a\n\u{0}é]{0,8}"#) {
        let output = apply(template(r#"{"a":"(<name>)","b":<name>}"#), &json!({"name": name}).to_string()).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), json!({"a": format!("({name})"), "b": name}));
    }
}
