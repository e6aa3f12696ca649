// SPDX-License-Identifier: Apache-2.0
//! Maps a distinguished name to a user.
//!
//! Must not know: users. Source: Apache Kafka, `ssl.principal.mapping.rules` (KIP-371).

use regex::bytes::{Regex, RegexBuilder};
use std::str::FromStr;

/// One rule at the start of a text, with its comma. A backslash escapes a slash.
const RULE_SYNTAX: &str = r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)";

/// A list of `RULE:pattern/replacement/[LU]` and `DEFAULT`.
#[derive(Clone, Debug, Default)]
pub struct MappingRules {
    text: String,
    rules: Vec<MappingRule>,
}

#[derive(Clone, Debug)]
struct MappingRule {
    pattern: Regex,
    replacement: Vec<u8>,
    change_case: fn(&str) -> String,
}

impl MappingRules {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(super) fn apply(&self, distinguished_name: &str) -> Option<String> {
        self.rules.iter().find_map(|rule| {
            let mut name = Vec::new();
            rule.pattern.captures(distinguished_name.as_bytes())?.expand(&rule.replacement, &mut name);
            Some((rule.change_case)(&String::from_utf8_lossy(&name)))
        })
    }
}

impl FromStr for MappingRules {
    type Err = String;

    fn from_str(text: &str) -> Result<MappingRules, String> {
        let compile = |text: &str| {
            RegexBuilder::new(text).unicode(false).build().map_err(|error| format!("has a bad pattern: {error}"))
        };
        let syntax = compile(RULE_SYNTAX)?;
        let group_number = compile(r"\$([0-9]+)")?;
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let parts = syntax.captures(rest.as_bytes());
            let parts = parts.ok_or_else(|| format!("needs RULE:pattern/replacement/[LU] or DEFAULT, not {rest:?}"))?;
            let part = |index, default| parts.get(index).map_or(default, |part| &rest[part.range()]);
            rules.push(MappingRule {
                pattern: compile(&format!("^(?:{})$", part(1, ".*")))?,
                // In Java, a group's number ends with its digits. Here, `$1_x` would name the group `1_x`.
                replacement: group_number.replace_all(part(2, "$0").replace("\\/", "/").as_bytes(), b"$${$1}").to_vec(),
                change_case: match part(3, "") {
                    "L" => str::to_lowercase,
                    "U" => str::to_uppercase,
                    _ => str::to_owned,
                },
            });
            rest = &rest[parts[0].len()..];
        }
        Ok(MappingRules { text: text.to_owned(), rules })
    }
}

impl PartialEq for MappingRules {
    fn eq(&self, other: &MappingRules) -> bool {
        self.text == other.text
    }
}

impl Eq for MappingRules {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_name_decides() {
        let text = r"RULE:^CN=(.*?),OU=prod.*$/$1_prod/L, RULE:CN=([^,]*),OU=a\/b/$1\/x/U,RULE:OU=test/never/, DEFAULT";
        let rules: MappingRules = text.parse().unwrap();
        for (name, user) in
            [("CN=Shop,OU=prod,O=A", "shop_prod"), ("CN=é,OU=a/b", "É/X"), ("CN=a,OU=test", "CN=a,OU=test")]
        {
            assert_eq!(rules.apply(name).unwrap(), user);
        }
        assert_eq!("RULE:CN=a/b/".parse::<MappingRules>().unwrap().apply("CN=ab"), None);
        for wrong in ["default", "RULE:a/b", "RULE:(/b/", "RULE:a/b/X", "DEFAULT DEFAULT"] {
            assert!(wrong.parse::<MappingRules>().is_err(), "{wrong}");
        }
    }
}
