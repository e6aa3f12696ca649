// SPDX-License-Identifier: Apache-2.0
//! Translates the files of ACL 1.0 into users and rules.
//!
//! In ACL 1.0, a named right replaces the default right. Here a denial wins, so a named right becomes an allowance for
//! each action that the default lacks, and a denial for each action that only the default has.
//!
//! Source: the behaviour of Apache RocketMQ 4.9's `PlainPermissionManager`.

use super::addresses;
use contract::users::ANONYMOUS;
use ops::admin::rules::Rule;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An `admin` may do these things to every topic and group.
const ADMIN_ACTIONS: [&str; 6] = ["describe", "describe_settings", "create", "alter", "alter_settings", "delete"];
/// `alter` is absent, because that action would let the user change rules.
const ADMIN_NAMESPACE_ACTIONS: [&str; 3] = ["describe", "describe_settings", "alter_settings"];

#[derive(Default)]
pub struct Plan {
    pub accounts: Vec<Account>,
    /// The parts of the files that act differently here, or not at all.
    pub notes: Vec<String>,
}

pub struct Account {
    pub name: String,
    /// `None` for the user of clients without a key.
    pub secret: Option<String>,
    pub rules: BTreeSet<Wanted>,
}

/// A body of `/v1/rules` without its user.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Wanted {
    pub effect: String,
    resource: String,
    name: Option<String>,
    prefix: Option<String>,
    keys: Option<String>,
    action: String,
    source: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    global_white_remote_addresses: Option<Vec<Option<String>>>,
    accounts: Option<Vec<Entry>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    access_key: String,
    secret_key: Option<String>,
    white_remote_address: Option<String>,
    admin: Option<String>,
    default_topic_perm: Option<String>,
    default_group_perm: Option<String>,
    topic_perms: Option<Vec<String>>,
    group_perms: Option<Vec<String>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl From<Rule> for Wanted {
    fn from(Rule { effect, resource, name, prefix, keys, action, source, .. }: Rule) -> Wanted {
        Wanted { effect, resource, name, prefix, keys, action, source }
    }
}

impl Plan {
    /// # Errors
    /// The reason why Apache would refuse the file, or why an account cannot become a user.
    pub fn add_file(&mut self, text: &str) -> Result<(), String> {
        let file = serde_norway::from_str::<Option<File>>(text).map_err(|error| error.to_string())?.unwrap_or_default();
        for field in file.others.keys().filter(|field| *field != "dataVersion") {
            self.notes.push(format!("the unknown field {field} is not imported"));
        }
        for entry in file.accounts.unwrap_or_default() {
            let name = entry.access_key.clone();
            self.add_account(entry).map_err(|why| format!("account {name}: {why}"))?;
        }
        let patterns = file.global_white_remote_addresses.into_iter().flatten().flatten();
        let rules: BTreeSet<Wanted> = patterns.flat_map(|pattern| self.trusted(ANONYMOUS, &pattern)).collect();
        if !rules.is_empty() {
            self.accounts.push(Account { name: ANONYMOUS.to_owned(), secret: None, rules });
            self.notes.push(format!(
                "globalWhiteRemoteAddresses became rules of {ANONYMOUS}, which act only with insecure_allow_anonymous. \
                 A client that signs has its own account's rights"
            ));
        }
        Ok(())
    }

    fn add_account(&mut self, entry: Entry) -> Result<(), String> {
        let name = &entry.access_key;
        if ["", "*", ANONYMOUS].contains(&name.as_str()) {
            return Err("the name is reserved".to_owned());
        }
        if self.accounts.iter().any(|account| account.name == *name) {
            return Err("the accessKey appears twice".to_owned());
        }
        let secret = entry.secret_key.clone().filter(|secret| !secret.is_empty()).ok_or("secretKey is missing")?;
        let is_admin = match entry.admin.as_deref().unwrap_or("false").to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => true,
            "false" | "no" | "off" => false,
            _ => return Err("admin must be true or false".to_owned()),
        };
        self.notes
            .extend(entry.others.keys().map(|field| format!("{name}: the unknown field {field} is not imported")));
        let mut rules = self.message_rights(&entry, is_admin)?;
        if is_admin {
            rules.extend(["topic", "group"].into_iter().flat_map(|kind| ADMIN_ACTIONS.map(|one| allow(one, kind))));
            rules.extend(ADMIN_NAMESPACE_ACTIONS.map(|action| allow(action, "namespace")));
            self.notes.push(format!("{name}: admin covers topics, groups and broker settings, but not users or rules"));
        }
        let trusted = self.trusted(name, entry.white_remote_address.as_deref().unwrap_or_default());
        if !trusted.is_empty() {
            self.notes.push(format!(
                "{name}: whiteRemoteAddress gives all rights at its addresses, but the signature is still checked and \
                 denials still apply"
            ));
        }
        rules.extend(trusted);
        self.accounts.push(Account { name: name.clone(), secret: Some(secret), rules });
        Ok(())
    }

    fn message_rights(&mut self, entry: &Entry, is_admin: bool) -> Result<BTreeSet<Wanted>, String> {
        let user = &entry.access_key;
        let named = named_rights(entry)?;
        let mut rules = BTreeSet::new();
        for (kind, default) in [("topic", &entry.default_topic_perm), ("group", &entry.default_group_perm)] {
            // Apache ignores the defaults of an admin without named rights.
            let default = if is_admin && named.is_empty() { "PUB|SUB" } else { default.as_deref().unwrap_or("DENY") };
            let usual = self.actions(user, kind, default);
            rules.extend(usual.iter().map(|action| allow(action, kind)));
            for ((_, name), right) in named.iter().filter(|((of, _), _)| *of == kind) {
                if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%|_-.".contains(&byte)) {
                    self.notes.push(format!("{user}: {name}={right} is not imported, because no {kind} has that name"));
                    continue;
                }
                let own = self.actions(user, kind, right);
                for action in own.symmetric_difference(&usual) {
                    let effect = if own.contains(action) { "allow" } else { "deny" }.to_owned();
                    rules.insert(Wanted { effect, name: Some((*name).to_owned()), ..allow(action, kind) });
                }
            }
        }
        Ok(rules)
    }

    fn actions(&mut self, user: &str, kind: &str, right: &str) -> BTreeSet<&'static str> {
        let actions: &[&'static str] = match right.trim() {
            "PUB" => &["write"],
            "SUB" => &["read"],
            "PUB|SUB" | "SUB|PUB" => &["read", "write"],
            "DENY" => &[],
            other => {
                self.notes.push(format!("{user}: the right {other:?} counts as DENY, as in Apache"));
                &[]
            }
        };
        // No request needs PUB on a group.
        actions.iter().copied().filter(|action| kind == "topic" || *action == "read").collect()
    }

    /// Apache checks nothing at these addresses.
    fn trusted(&mut self, user: &str, pattern: &str) -> Vec<Wanted> {
        if pattern.trim().is_empty() {
            return Vec::new();
        }
        let Some(sources) = addresses::ranges(pattern.trim()) else {
            let advice = format!("use `polylog rule add {user} --source RANGE`");
            self.notes.push(format!("{user}: the address pattern {pattern} is not imported; {advice}"));
            return Vec::new();
        };
        let mut everything = vec![allow("all", "topic"), allow("all", "group")];
        everything.extend(ADMIN_NAMESPACE_ACTIONS.map(|action| allow(action, "namespace")));
        let at = |source: &String, rule: &Wanted| Wanted { source: Some(source.clone()), ..rule.clone() };
        sources.iter().flat_map(|source| everything.iter().map(move |rule| at(source, rule))).collect()
    }
}

/// The right by kind and name. Apache keeps a group's right under its retry topic, and the last entry wins.
fn named_rights(entry: &Entry) -> Result<BTreeMap<(&'static str, &str), &str>, String> {
    let mut named = BTreeMap::new();
    for (kind, lines) in [("group", &entry.group_perms), ("topic", &entry.topic_perms)] {
        for line in lines.iter().flatten() {
            let pair = line.split_once('=').map(|(name, right)| (name.trim(), right.trim()));
            let (name, right) = pair.filter(|pair| !pair.0.is_empty()).ok_or(format!("{line} is not NAME=RIGHT"))?;
            let group = name.strip_prefix("%RETRY%").filter(|_| kind == "topic");
            named.insert(group.map_or((kind, name), |group| ("group", group)), right);
        }
    }
    Ok(named)
}

fn allow(action: &str, resource: &str) -> Wanted {
    Wanted { effect: "allow".to_owned(), resource: resource.to_owned(), action: action.to_owned(), ..Wanted::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(fields: &str) -> Result<Plan, String> {
        let mut plan = Plan::default();
        plan.add_file(&format!("accounts:\n- {{accessKey: shop, secretKey: 0012345, {fields}}}")).map(|()| plan)
    }

    fn rules(fields: &str) -> String {
        let show = |rule: &Wanted| {
            format!("{} {} {} {}", rule.effect, rule.action, rule.resource, rule.name.as_deref().unwrap_or("*"))
        };
        plan(fields).unwrap().accounts[0].rules.iter().map(show).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_named_right_replaces_the_default() {
        assert_eq!(rules("topicPerms: [a=PUB], groupPerms: [g=PUB, h=SUB]"), "allow read group h, allow write topic a");
        assert_eq!(
            rules("defaultTopicPerm: SUB, topicPerms: [a=PUB, b=SUB, c=SUB, c=DENY]"),
            "allow read topic *, allow write topic a, deny read topic a, deny read topic c"
        );
        assert_eq!(
            rules("defaultGroupPerm: SUB, topicPerms: ['%RETRY%g=DENY']"),
            "allow read group *, deny read group g"
        );
        assert!(rules("admin: true, defaultTopicPerm: DENY").contains("allow write topic *"));
        assert!(!rules("admin: true, topicPerms: [a=SUB]").contains("write"));
        assert_eq!(plan("").unwrap().accounts[0].secret.as_deref(), Some("0012345"));
    }

    #[test]
    fn a_part_without_an_equivalent_gives_a_note_and_no_right() {
        for fields in
            ["topicPerms: ['*=PUB']", "defaultTopicPerm: ANY", "whiteRemoteAddress: 'fe80::*'", "topicPerm: a"]
        {
            assert_eq!((rules(fields).as_str(), plan(fields).unwrap().notes.len()), ("", 1), "{fields}");
        }
    }

    #[test]
    fn a_file_with_an_unclear_meaning_is_refused() {
        for fields in [
            "admin: maybe",
            "topicPerms: [a]",
            "topicPerms: a=PUB",
            "}\n- {accessKey: shop, secretKey: s",
            "}\n- {accessKey: '*', secretKey: s",
            "}\n- {accessKey: other",
        ] {
            assert!(plan(fields).is_err(), "{fields}");
        }
        assert!(Plan::default().add_file("# Apache creates an empty file.").is_ok());
    }
}
