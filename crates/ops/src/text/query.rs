// SPDX-License-Identifier: Apache-2.0
//! Parses query strings.
//!
//! Owns: splitting and percent-decoding.
//! Must not know: the parameters of each operation.

use crate::admin::AdminError;

/// Parses `name=value&name=value` and accepts only `names`.
///
/// # Errors
/// A parameter is unknown, repeated or badly encoded.
pub fn read(query: &str, names: &[&'static str]) -> Result<Vec<(&'static str, String)>, String> {
    let mut found: Vec<(&'static str, String)> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let known = names.iter().find(|known| **known == name);
        let Some(known) = known else {
            return Err(format!("unknown parameter {name:?}; supported: {}", names.join(", ")));
        };
        if found.iter().any(|(name, _)| name == known) {
            return Err(format!("{known} is given twice"));
        }
        let value = decoded(value, true).ok_or_else(|| format!("{known} is not percent-encoded UTF-8"))?;
        found.push((known, value));
    }
    Ok(found)
}

/// Parses all parameters, whatever their names.
///
/// # Errors
/// The query is badly encoded.
pub fn all(query: &str) -> Result<Vec<(String, String)>, String> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let read = pairs.map(|(name, value)| Some((decoded(name, true)?, decoded(value, true)?)));
    read.collect::<Option<_>>().ok_or_else(|| "the query is not percent-encoded UTF-8".to_owned())
}

/// Decodes one segment of a path, where `+` stands for itself.
pub fn path_name(text: &str) -> Result<String, AdminError> {
    decoded(text, false).ok_or_else(|| AdminError::invalid("a name is not percent-encoded UTF-8"))
}

/// Encodes a name for a path or a query. Only letters, digits, `.`, `-` and `_` stay unchanged.
pub fn encoded(name: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_') {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(encode).collect()
}

fn decoded(text: &str, plus_is_space: bool) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, behind)) = rest.split_first() {
        rest = behind;
        match first {
            b'%' => {
                let digits = rest.get(..2)?;
                if !digits.iter().all(u8::is_ascii_hexdigit) {
                    return None;
                }
                bytes.push(u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
                rest = &rest[2..];
            }
            b'+' if plus_is_space => bytes.push(b' '),
            byte => bytes.push(*byte),
        }
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_names_are_read_and_their_values_decoded() {
        let read = |query| read(query, &["limit", "after"]);
        assert_eq!(read(""), Ok(vec![]));
        assert_eq!(read("limit=5&after=a%2Fb+%C3%A4"), Ok(vec![("limit", "5".into()), ("after", "a/b ä".into())]));
        assert_eq!(read("after=a%3Db=c"), Ok(vec![("after", "a=b=c".into())]));
        assert_eq!(path_name("a%2Fb+c"), Ok("a/b+c".into()));
        assert_eq!(encoded("a.b/ ~ä"), "a.b%2F%20%7E%C3%A4");
        assert_eq!(all("x=1&y%3D=+"), Ok(vec![("x".into(), "1".into()), ("y=".into(), " ".into())]));
        for wrong in ["lmit=5", "limit=5&limit=6", "after=%", "after=%f", "after=%ff", "after=%+1", "after=%zz"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
