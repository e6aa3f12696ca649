// SPDX-License-Identifier: Apache-2.0
//! Turns the claims of a verified token into a user's name and entitlements.
//!
//! Must not know: signatures, or what an entitlement allows.
//! Source: RabbitMQ, "OAuth 2.0 Authentication Backend", for the prefix and the variables of scopes.

use crate::settings::Settings;
use kernel::auth::entitlements::Entitlement;
use kernel::auth::roles::RoleBinding;
use ops::text::query::encoded;
use serde_json::Value;

/// Microsoft Entra ID and Okta write `scp`.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

pub struct ClaimMapping {
    user_claims: Vec<String>,
    role_claims: Vec<String>,
    scope_prefix: String,
    /// A value of a role claim, and one entitlement that the value gives.
    roles: Vec<(String, String)>,
}

impl ClaimMapping {
    pub fn read(settings: &Settings) -> Result<ClaimMapping, String> {
        let items = |list: &str, separator| -> Vec<String> {
            list.split(separator).map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
        };
        let mut roles = Vec::new();
        // The name of an LDAP group contains commas and equals signs.
        for item in items(&settings.oauth_role_mapping, ';') {
            let malformed =
                || format!("oauth.role_mapping: write GROUP = ROLE, with ; between the pairs, not {item:?}");
            let (value, given) = item.split_once(" = ").or_else(|| item.split_once('=')).ok_or_else(malformed)?;
            for word in given.split_whitespace() {
                let entitlement = match word.parse::<RoleBinding>() {
                    _ if word.contains([',', '=']) => return Err(malformed()),
                    Ok(_) => format!("role:{}", word.replace('%', "%25")),
                    Err(_) if Entitlement::is_grantable(word) => word.to_owned(),
                    Err(why) => return Err(format!("oauth.role_mapping: {why}")),
                };
                roles.push((value.trim().to_owned(), entitlement));
            }
        }
        Ok(ClaimMapping {
            user_claims: items(&settings.oauth_user_claim, ','),
            role_claims: items(&settings.oauth_role_claims, ','),
            scope_prefix: match &*settings.oauth_scope_prefix {
                "" => format!("{}.", settings.oauth_audience),
                prefix => prefix.to_owned(),
            },
            roles,
        })
    }

    pub fn user<'a>(&self, claims: &'a Value) -> Result<&'a str, String> {
        let found = self.user_claims.iter().find_map(|claim| Some((claim, *texts(claims, claim).first()?)));
        match found {
            None => Err(format!("the token lacks the claim {} of oauth.user_claim", self.user_claims.join(" or "))),
            // Many providers let a person type any address.
            Some((claim, _)) if claim == "email" && claims["email_verified"] == false => {
                Err("the provider has not verified the user's email address".to_owned())
            }
            Some((_, name)) => Ok(name),
        }
    }

    pub fn entitlements(&self, claims: &Value) -> Vec<String> {
        let values_of = |claim: &str| {
            let values = texts(claims, claim);
            match SCOPE_CLAIMS.contains(&claim) || self.roles.is_empty() {
                true => values.into_iter().flat_map(str::split_whitespace).collect(),
                false => values,
            }
        };
        let groups: Vec<&str> = self.role_claims.iter().flat_map(|claim| values_of(claim)).collect();
        let mapped = self.roles.iter().filter(|(value, _)| groups.contains(&&**value)).map(|(_, word)| &**word);
        // With a mapping, a group counts only through the mapping: in many companies, anybody can name a new group.
        let unmapped = if self.roles.is_empty() { &groups[..] } else { &[] };
        let scopes = SCOPE_CLAIMS.into_iter().flat_map(values_of).chain(unmapped.iter().copied());
        let words = scopes.filter_map(|scope| scope.strip_prefix(&self.scope_prefix)).chain(mapped);
        words.filter_map(|word| expanded(word, claims)).filter(|word| Entitlement::is_grantable(word)).collect()
    }
}

/// The texts of a claim, whose name may be a path such as `realm_access.roles`. Each call descends into `value`.
fn texts<'a>(value: &'a Value, path: &str) -> Vec<&'a str> {
    match value {
        Value::String(text) if path.is_empty() => vec![text],
        Value::Array(items) => items.iter().flat_map(|item| texts(item, path)).collect(),
        // A name may contain dots itself, as Auth0's `https://example.com/roles` does.
        Value::Object(fields) => {
            let below = |(name, field): (&String, &'a Value)| {
                let rest = path.strip_prefix(name)?;
                Some(texts(field, if rest.is_empty() { rest } else { rest.strip_prefix('.')? }))
            };
            fields.iter().filter_map(below).flatten().collect()
        }
        _ => Vec::new(),
    }
}

/// Replaces each `{CLAIM}` by its value, in which no character is special. `None` if the token lacks the claim.
fn expanded(word: &str, claims: &Value) -> Option<String> {
    let mut parts = word.split('{');
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (claim, rest) = part.split_once('}')?;
        // Only the kernel knows the connection's vhost.
        let value = if claim == "vhost" { "{vhost}".to_owned() } else { encoded(claims[claim].as_str()?) };
        expanded += &(Some(value).filter(|value| !value.is_empty())? + rest);
    }
    Some(expanded)
}
