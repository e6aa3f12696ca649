// SPDX-License-Identifier: Apache-2.0
//! Percent-encoding, for URLs and for the headers that borrow it.
//!
//! Must not know: which bytes a format leaves plain. Source: RFC 3986, section 2.1.

/// Writes each byte that is not plain as `%XX`. Only ASCII can be plain.
pub fn encoded(text: impl AsRef<[u8]>, is_plain: impl Fn(u8) -> bool) -> String {
    let mut out = String::with_capacity(text.as_ref().len());
    for byte in text.as_ref().iter().copied() {
        if byte.is_ascii() && is_plain(byte) {
            out.push(byte.into());
        } else {
            let digit = |bits: u8| char::from(b"0123456789ABCDEF"[usize::from(bits)]);
            out.extend(['%', digit(byte >> 4), digit(byte & 15)]);
        }
    }
    out
}

/// The byte that an escape at the start of `text` stands for. An escape has three bytes.
pub fn first_escape(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    Some((digit(high)? << 4 | digit(low)?) as u8)
}

/// Resolves all escapes. `None` if an escape is malformed, or the result is no UTF-8.
pub fn decoded(text: &str) -> Option<String> {
    let mut rest = text.as_bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some(first) = rest.first() {
        let (byte, taken) = if *first == b'%' { (first_escape(rest)?, 3) } else { (*first, 1) };
        out.push(byte);
        rest = &rest[taken..];
    }
    String::from_utf8(out).ok()
}

/// Splits a query or a form into names and values, where `+` is a blank. A pair is `None` unless it decodes.
pub fn form_pairs(text: &str) -> impl Iterator<Item = Option<(String, String)>> {
    let part = |part: &str| decoded(&part.replace('+', " "));
    text.split('&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Some((part(name)?, part(value)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_survives_its_escapes() {
        assert_eq!(encoded("a/ä%+", |byte| byte != b'%' && byte != b'/'), "a%2F%C3%A4%25+");
        assert_eq!(decoded("a%2f%C3%A4%25+").as_deref(), Some("a/ä%+"));
        let pairs = [Some(("a b".into(), "+=".into())), Some(("c".into(), String::new())), None];
        assert_eq!(Vec::from_iter(form_pairs("a+b=%2B=&&c&d=%")), pairs);
    }

    #[test]
    fn a_malformed_escape_is_refused() {
        for text in ["%", "%f", "%ff", "%+1", "%zz", "%ä"] {
            assert_eq!(decoded(text), None, "{text}");
        }
    }
}
