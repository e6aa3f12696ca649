// SPDX-License-Identifier: Apache-2.0
//! Each operator by example, the bounds, and two properties against plain models.

use super::*;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::sync::Arc;

fn verdict(pattern: &str, data: &str) -> Result<bool, Undecided> {
    let event = format!(r#"{{"specversion":"1.0","id":"1","source":"/s","type":"t","level":"5","data":{data}}}"#);
    Pattern::parse(pattern).unwrap().matches(&Event::sample(&event))
}

#[test]
fn each_comparison_accepts_and_refuses() {
    let table: &[(&str, &[&str], &[&str])] = &[
        (r#""a""#, &[r#""a""#, r#"["b",["a"]]"#, r#""\u0061""#], &[r#""A""#, "null", "[]", r#"{"a":"a"}"#]),
        ("5", &["5", "5.0", "0.5e1"], &[r#""5""#, "6"]),
        ("9007199254740993", &["9007199254740993"], &["9007199254740992"]),
        ("null", &["null"], &[r#""""#, r#""null""#]),
        ("false", &["false"], &["true", r#""false""#, "0"]),
        (r#"{"prefix":"us-"}"#, &[r#""us-east""#, r#""us-""#], &[r#""US-east""#, "5"]),
        (r#"{"suffix":".png"}"#, &[r#""a.png""#], &[r#""a.PNG""#]),
        (r#"{"prefix":{"equals-ignore-case":"Us-"}}"#, &[r#""uS-east""#], &[r#""us""#]),
        (r#"{"suffix":{"equals-ignore-case":".PnG"}}"#, &[r#""a.pNg""#], &[r#""png""#]),
        (r#"{"equals-ignore-case":"ΟΔΟΣ"}"#, &[r#""οδος""#], &[r#""οδοςς""#]),
        (r#"{"wildcard":"a*b\\*c*a"}"#, &[r#""ab*ca""#, r#""a-b*c-a""#], &[r#""abxca""#, r#""ab*c""#]),
        (r#"{"numeric":[">",0,"<=",5]}"#, &["5", "0.001"], &["0", "5.1", r#""3""#]),
        (r#"{"numeric":["=",3.018e2]}"#, &["301.8"], &["301"]),
        (r#"{"cidr":"10.0.0.0/24"}"#, &[r#""10.0.0.255""#], &[r#""10.0.1.0""#, r#""::1""#, r#""x""#]),
        (r#"{"cidr":"2001:db8::/32"}"#, &[r#""2001:DB8::1""#], &[r#""2001:db9::1""#]),
        (r#"{"exists":true}"#, &["null", "[0]"], &["[]", r#"{"a":1}"#]),
        (r#"{"exists":false}"#, &["[]", r#"{"a":1}"#], &["null", "[0]"]),
        (r#"{"anything-but":"a"}"#, &[r#""b""#, "5", r#"["a","b"]"#], &[r#""a""#, "[]", "{}"]),
        (r#"{"anything-but":[1,2]}"#, &["3"], &["2", "[1,2]"]),
        (r#"{"anything-but":{"prefix":["a","b"]}}"#, &[r#""c""#], &[r#""ax""#, r#""bx""#]),
        (r#"{"anything-but":{"suffix":".txt"}}"#, &[r#""a.md""#], &[r#""a.txt""#]),
        (r#"{"anything-but":{"equals-ignore-case":["a"]}}"#, &[r#""b""#], &[r#""A""#]),
        (r#"{"anything-but":{"wildcard":"*/lib/*"}}"#, &[r#""/bin/x""#], &[r#""/usr/lib/x""#]),
    ];
    for (comparison, accepted, refused) in table {
        let pattern = format!(r#"{{"data":{{"x":[{comparison}]}}}}"#);
        for (values, expected) in [(accepted, true), (refused, false)] {
            for value in *values {
                assert_eq!(verdict(&pattern, &format!(r#"{{"x":{value}}}"#)), Ok(expected), "{comparison} on {value}");
            }
        }
        assert_eq!(verdict(&pattern, "{}"), Ok(*comparison == r#"{"exists":false}"#), "{comparison} on no field");
    }
}

#[test]
fn half_an_emoji_hides_no_field() {
    let data = r#"{"kind":"post","text":"\udc00 \\ud83d \ud83d\ude00 \ud83d"}"#;
    assert_eq!(verdict(r#"{"data":{"kind":["post"],"text":["\ufffd \\ud83d 😀 \ufffd"]}}"#, data), Ok(true));
}

#[test]
fn fields_combine_by_and_or_dots_and_elements() {
    let people = r#"{"people":[{"first":"Ann","last":"Lee"},{"first":"Bo","last":"Ek"}]}"#;
    for (pattern, data, expected) in [
        ("{}", "1", true),
        (r#"{"type":["t"],"source":["/other"]}"#, "1", false),
        (r#"{"level":[5],"data":[1]}"#, "1", true),
        (r#"{"level":[{"numeric":[">",4]}]}"#, "1", true),
        (r#"{"$or":[{"type":["u"]},{"data":{"$or":[{"a":[1]},{"b":[2]}]}}]}"#, r#"{"b":2}"#, true),
        (r#"{"$or":[{"type":["u"]},{"data":{"a":[1],"b":[2]}}]}"#, r#"{"b":2}"#, false),
        (r#"{"data.a.b":[1]}"#, r#"{"a":{"b":1}}"#, true),
        (r#"{"data":{"a":{"b":[1],"c":[2]}}}"#, r#"{"a.b":1,"a-":0,"a":{"c":2}}"#, true),
        (r#"{"data":{"people":{"first":["Ann"],"last":["Lee"]}}}"#, people, true),
        (r#"{"data":{"people":{"first":["Ann"],"last":["Ek"]}}}"#, people, false),
        (r#"{"data.people.first":["Ann"],"data.people.last":["Ek"]}"#, people, false),
        (r#"{"data":{"a":{"b":[{"exists":false}]}}}"#, "{}", true),
    ] {
        assert_eq!(verdict(pattern, data), Ok(expected), "{pattern} on {data}");
    }
}

#[test]
fn a_refusal_names_the_field_and_the_remedy() {
    let deep = format!(r#"{{"{}":[1]}}"#, ["a"; 33].join("."));
    for (pattern, words) in [
        ("[]", "a pattern is a JSON object"),
        ("{", "no JSON"),
        (r#"{"data":{"a":"x"}}"#, r#"at data.a: values stand in an array: write ["x"]"#),
        (r#"{"a":[]}"#, "would never match"),
        (r#"{"a":[{"regex":"x"}]}"#, "regex is no operator"),
        (r#"{"a":[{"prefix":"x","suffix":"y"}]}"#, "an object of its own"),
        (r#"{"a":[{"numeric":[">",5,"<",1]}]}"#, "numeric takes"),
        (r#"{"a":[{"wildcard":"a**"}]}"#, "two * in a row"),
        (r#"{"a":[{"anything-but":{"anything-but":1}}]}"#, "anything-but takes"),
        (r#"{"$or":[{"a":[1]}]}"#, "at least two"),
        (&deep, "32 levels"),
        (&" ".repeat(4097), "4096 bytes"),
    ] {
        let refusal = Pattern::parse(pattern).unwrap_err().to_string();
        assert!(refusal.contains(words), "{pattern}: {refusal}");
    }
}

#[test]
fn hostile_events_and_patterns_end_undecided_and_spare_other_patterns() {
    let nested = "[".repeat(200_000) + &"]".repeat(200_000);
    let long = format!("[{}0]", "0,".repeat(70_000));
    for data in [nested, long] {
        let event = Event::sample(&data);
        let verdict = |pattern| Pattern::parse(pattern).unwrap().matches(&event);
        assert_eq!(verdict(r#"{"data":[1]}"#), Err(Undecided::TooComplex));
        assert_eq!(verdict(r#"{"data":[1],"type":["u"]}"#), Ok(false));
        assert_eq!(verdict(r#"{"$or":[{"data":[1]},{"type":["polylog.message"]}]}"#), Ok(true));
    }
    assert_eq!(verdict(r#"{"data":{"a":[1]}}"#, r#"{"a":1,"b":1e999}"#), Err(Undecided::BadValue));
    let wildcards = format!(r#"{{"data":[{}]}}"#, [r#"{"wildcard":"*a*b*"}"#; 100].join(","));
    assert_eq!(verdict(&wildcards, &format!("{:?}", "a".repeat(200_000))), Err(Undecided::TooCostly));
    assert_eq!(verdict(r#"{"data.a":[1]}"#, &format!(r#"{{"{}":1}}"#, "a.".repeat(100_000))), Ok(false));
    let alternatives = (0..40).map(|at| format!(r#""f{at}":{{"$or":[{{"a":[{{"exists":false}}]}},{{"b":[1]}}]}}"#));
    assert_eq!(verdict(&format!("{{{}}}", alternatives.collect::<Vec<_>>().join(",")), "1"), Ok(true));
}

fn fits_by_trying(wildcard: &[u8], text: &[u8]) -> bool {
    match wildcard.split_first() {
        None => text.is_empty(),
        Some((b'*', rest)) => (0..=text.len()).any(|skip| fits_by_trying(rest, &text[skip..])),
        Some((first, rest)) => text.first() == Some(first) && fits_by_trying(rest, &text[1..]),
    }
}

fn small_pattern() -> impl Strategy<Value = Value> {
    let comparison = prop_oneof!["[ab]".prop_map(Value::from), "[ab]".prop_map(|text| json!({"anything-but": text}))];
    let list = prop::collection::vec(comparison, 1..3);
    prop::collection::btree_map("type|source|id", list, 0..3).prop_map(|members| json!(members))
}

proptest! {
    #[test]
    fn a_wildcard_agrees_with_a_search_of_every_split(wildcard in r"\*?([ab]{1,2}\*?){0,4}", text in "[ab]{0,8}") {
        let pattern = json!({"data": [{"wildcard": wildcard}]}).to_string();
        let expected = fits_by_trying(wildcard.as_bytes(), text.as_bytes());
        prop_assert_eq!(verdict(&pattern, &format!("{text:?}")), Ok(expected));
    }

    #[test]
    fn the_index_finds_what_a_scan_finds(patterns in prop::collection::vec(small_pattern(), 0..8), of in "[abc]{3}") {
        let event = json!({"specversion": "1.0", "type": of[..1], "source": of[1..2], "id": of[2..]}).to_string();
        let event = Event::sample(&event);
        let parsed = |json: &Value| Arc::new(Pattern::parse(&json.to_string()).unwrap());
        let patterns: Vec<_> = patterns.iter().map(parsed).collect();
        let expected: Vec<_> = (0..patterns.len()).filter(|at| patterns[*at].matches(&event) == Ok(true)).collect();
        let mut matched = vec![99];
        prop_assert_eq!(Index::new(patterns.into_iter()).matching(&event, &mut matched).undecided, []);
        prop_assert_eq!(matched, expected);
    }
}
