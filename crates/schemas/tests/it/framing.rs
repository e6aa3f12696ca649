// SPDX-License-Identifier: Apache-2.0
//! Ids before a value or in a header, and the difference of two texts.

use schemas::{Change, Payload, SchemaId, identify, line_difference};

#[test]
fn an_id_comes_from_the_header_or_else_from_the_prefix() {
    let guid = [&[1][..], &[7; 16], &[2, 2]].concat();
    assert_eq!(identify(b"\0\0\0\x01\x02ab", None), (Some(SchemaId::Number(258)), Payload::Framed(b"ab")));
    assert_eq!(identify(&guid, None), (Some(SchemaId::Guid([7; 16])), Payload::Framed(&[2, 2])));
    let headed = Payload::Headed { indexes: &[2, 2], body: b"\0\0\0\0\x05" };
    assert_eq!(identify(b"\0\0\0\0\x05", Some(&guid)), (Some(SchemaId::Guid([7; 16])), headed));
    for bare in [&b"{}"[..], b"", b"\0\0\0\0", b"\x01short"] {
        assert_eq!(identify(bare, Some(b"junk")), (None, Payload::Bare(bare)));
    }
}

fn marked(old: &str, new: &str) -> String {
    let sign = |change| match change {
        Change::Same => "",
        Change::Removed => "-",
        Change::Added => "+",
    };
    line_difference(old, new).iter().map(|line| format!("{}{} ", sign(line.change), line.text)).collect()
}

#[test]
fn a_difference_keeps_the_most_lines() {
    assert_eq!(marked("a\nb\nc\nd\ne", "a\nx\nc\ne\nf"), "a -b +x c -d e +f ");
    assert_eq!(marked("a\na", "a"), "a -a ");
    assert_eq!(marked("", "a"), "+a ");
}

#[test]
fn a_huge_change_appears_as_one_removal_and_one_addition() {
    let middle = "same\n".repeat(3000);
    let text = marked(&format!("top\na\n{middle}b"), &format!("top\nc\n{middle}d"));
    assert!(text.starts_with("top -a -same ") && text.contains(" -b +c +same ") && text.ends_with(" +d "));
}
