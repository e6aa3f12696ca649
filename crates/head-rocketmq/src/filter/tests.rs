// SPDX-License-Identifier: Apache-2.0
//! Both filter languages, on one message.

use super::Filter;
use kernel::api::origin::Origin;
use model::batch::{HEADER_BYTES, NewRecord, Numbering, Records, build};

const PROPERTIES: [(&str, &str); 7] = [
    ("TAGS", "paid"),
    ("region", "杭州"),
    ("price", "30"),
    ("rate", "0.5"),
    ("id", "9007199254740993"),
    ("name", "O'Neil"),
    ("gift", "True"),
];

/// `None` is unknown.
const TRUTHS: &[(&str, Option<bool>)] = &[
    ("TRUE", Some(true)),
    ("1 = 2", Some(false)),
    ("TAGS is not null and TAGS in ('sent', 'paid')", Some(true)),
    ("TAGS NOT IN ('paid')", Some(false)),
    ("region = '杭州' AND name = 'O''Neil'", Some(true)),
    ("price > 4 AND 4 < price AND price >= 30L AND price <= 3e1 AND price <> -30", Some(true)),
    ("price > 30 OR price < 30", Some(false)),
    ("price BETWEEN 30 AND 31 AND rate NOT BETWEEN .6 AND 1", Some(true)),
    ("id = 9007199254740992", Some(false)),
    ("gift = TRUE", Some(true)),
    ("name STARTSWITH 'O' AND name CONTAINS 'Ne' AND name ENDSWITH 'il'", Some(true)),
    ("name STARTSWITH 'Ne' OR name NOT CONTAINS 'Ne' OR name ENDSWITH 'Ne'", Some(false)),
    ("TRUE OR TRUE AND FALSE", Some(true)),
    ("(TRUE OR TRUE) /* first */ AND -- second\n FALSE", Some(false)),
    ("PRICE IS NULL", Some(true)),
    ("absent = 1", None),
    ("absent NOT IN ('a')", None),
    ("name > 1", None),
    ("absent = 1 OR TRUE", Some(true)),
    ("absent = 1 OR FALSE", None),
    ("absent = 1 AND TRUE", None),
    ("absent = 1 AND FALSE", Some(false)),
];

fn matches(kind: &str, expression: &str) -> Result<bool, String> {
    let property = |name: &str| PROPERTIES.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
    Filter::parse(kind, expression).map(|filter| filter.matches_properties(property))
}

#[test]
fn a_tag_list_matches_whole_tags() {
    for (expression, wanted) in [("*", true), ("", true), ("z || paid ||a", true), ("pai", false), ("a||*", false)] {
        assert_eq!(matches("TAG", expression), Ok(wanted), "{expression}");
    }
    assert!(!Filter::parse("", "paid").unwrap().matches_properties(|_| None));
    assert!(matches("TAG", " || ").is_err() && matches("CLASS", "*").is_err());
}

#[test]
fn conditions_follow_three_valued_logic() {
    for (expression, truth) in TRUTHS {
        assert_eq!(matches("SQL92", expression), Ok(*truth == Some(true)), "{expression}");
        assert_eq!(matches("SQL92", &format!("NOT ({expression})")), Ok(*truth == Some(false)), "NOT {expression}");
    }
}

#[test]
fn an_error_names_the_position_and_the_expected_token() {
    for (expression, ending) in [
        ("", "a property or a constant at byte 0"),
        ("a", "an operator at byte 1"),
        ("a == 1", "a property or a constant at byte 3"),
        ("a = 'b", "a closing quote for the text at byte 4"),
        ("a > 'b'", "a comparison of numbers at byte 4"),
        ("a = NULL", "IS NULL in place of a comparison at byte 4"),
        ("a IN (1)", "a text in single quotes at byte 6"),
        ("a = 1e999", "a number at byte 4"),
        ("(a = 1", "a closing parenthesis at byte 6"),
        ("a = 1 b", "AND, OR or the end at byte 6"),
        (&"(".repeat(10_000), "less nesting at byte 65"),
        (&"NOT ".repeat(4_000), "less nesting at byte 260"),
        (&"a=1 OR ".repeat(300), "fewer predicates at byte 1792"),
        (&" ".repeat(20_000), "longer than 16384 bytes"),
    ] {
        let error = matches("SQL92", expression).unwrap_err();
        assert!(error.ends_with(ending), "{error}");
    }
}

#[test]
fn an_expression_that_is_cut_inside_parentheses_is_rejected() {
    for (expression, _) in TRUTHS {
        for (end, _) in expression.char_indices() {
            assert!(matches("SQL92", &format!("({}", &expression[..end])).is_err(), "{expression} cut at {end}");
        }
    }
}

#[test]
fn another_node_compiles_a_filter_from_its_source() {
    for (kind, expression) in [("", "a:b"), ("TAG", "a:b || c"), ("SQL92", "TAGS = 'a:b'")] {
        let compiled = Filter::compile(&Filter::parse(kind, expression).unwrap().0.unwrap().source).unwrap();
        for (tag, is_accepted) in [("a:b", true), ("b", false)] {
            let record = NewRecord { headers: vec![("subject".into(), Some(tag.into()))], ..NewRecord::default() };
            let batch = build(&[record], Numbering::NONE);
            let record = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next().unwrap().unwrap();
            assert_eq!(compiled.accepts(Origin::VERBATIM, &record), is_accepted, "{expression} on {tag}");
        }
    }
}
