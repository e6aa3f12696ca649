// SPDX-License-Identifier: Apache-2.0
//! Finds the user of a verified client certificate.
//!
//! With mapping rules, the first rule that matches the distinguished name decides. Without, a certificate answers to
//! two names, because Kafka's ACLs spell out the distinguished name, and devices go by their common name. The name
//! with an account is the user, and the rules for the other name apply too, so no stored denial is without effect.
//!
//! Must not know: TLS. Source: Apache Kafka, `ssl.principal.mapping.rules` (KIP-371).

use super::authentication::{NAME_BYTES_MAX, carries_entitlements};
use super::failures::LoginFailure;
use crate::net::certificate::Subject;
use crate::node::Node;
use crate::settings::ListenerLogin;
use kernel::auth::entitlements::is_external;
use kernel::auth::{Access, Entitlements};
use ops::text::query::encoded;
use regex::bytes::{Regex, RegexBuilder};
use std::str::FromStr;
use std::sync::Arc;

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

/// Returns the certificate's user, and the entitlement to the rules of the certificate's other name.
///
/// # Errors
/// No mapping rule matches, or the user has no account and the listener demands one.
pub fn identify(
    node: &Node,
    access: &Access,
    listener: &ListenerLogin,
    subject: &Subject,
) -> Result<(Arc<str>, Option<Entitlements>), LoginFailure> {
    let whole = Some(subject.distinguished_name.clone());
    let names = match (listener.mapping_rules.is_empty(), carries_entitlements(node)) {
        (false, _) => [listener.mapping_rules.apply(&subject.distinguished_name), None],
        (true, true) => [whole, subject.common_name.clone()],
        (true, false) => [subject.common_name.clone(), None],
    };
    let names = Vec::from_iter(names.into_iter().flatten().filter(|name| !name.is_empty() && !is_external(name)));
    let mut possible = names.iter().filter(|name| name.len() <= NAME_BYTES_MAX);
    let with_account = possible.clone().find(|name| access.user(name).is_some());
    let without = if listener.prefers_distinguished_name { possible.next() } else { possible.next_back() };
    let without = without.ok_or(LoginFailure::UnmappedCertificate)?;
    let user =
        with_account.or(listener.admits_any_certificate.then_some(without)).ok_or(LoginFailure::UnknownCertificate)?;
    let alias = names.iter().find(|name| *name != user);
    Ok((user.as_str().into(), alias.map(|name| Entitlements::read(&format!("alias:{}", encoded(name))))))
}

impl MappingRules {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    fn apply(&self, distinguished_name: &str) -> Option<String> {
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
