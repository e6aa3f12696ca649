// SPDX-License-Identifier: Apache-2.0
//! Parses query strings.
//!
//! Owns: the errors of bad queries.
//! Must not know: the parameters of each operation.

use crate::admin::AdminError;
use model::percent;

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
        if *known != crate::columns::WHERE && found.iter().any(|(name, _)| name == known) {
            return Err(format!("{known} is given twice"));
        }
        let value = percent::decoded(&value.replace('+', " "));
        found.push((known, value.ok_or_else(|| format!("{known} is not percent-encoded UTF-8"))?));
    }
    Ok(found)
}

/// Parses all parameters, whatever their names.
///
/// # Errors
/// The query is badly encoded.
pub fn all(query: &str) -> Result<Vec<(String, String)>, String> {
    percent::form_pairs(query).collect::<Option<_>>().ok_or_else(|| "the query is not percent-encoded UTF-8".to_owned())
}

/// Decodes one segment of a path, where `+` stands for itself.
pub fn path_name(text: &str) -> Result<String, AdminError> {
    percent::decoded(text).ok_or_else(|| AdminError::invalid("a name is not percent-encoded UTF-8"))
}

/// Encodes a name for a path or a query. Only letters, digits, `.`, `-` and `_` stay unchanged.
pub fn encoded(name: &str) -> String {
    percent::encoded(name, |byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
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
