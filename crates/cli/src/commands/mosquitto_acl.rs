// SPDX-License-Identifier: Apache-2.0
//! Translates a Mosquitto ACL file into the bodies of `/v1/rules`.
//!
//! A `topic` line belongs to the last `user` line, or to anonymous clients. A `pattern` line applies to all users.
//! Source: mosquitto.conf(5), option `acl_file`.

use contract::users::ANONYMOUS;
use head_mqtt::topic;
use serde_json::{Value, json};

const EVERYONE: &str = "*";
const VARIABLES: [(&str, &str); 2] = [("%u", "{username}"), ("%c", "{client_id}")];

/// Returns each rule with its line number. Denials come first, so an interrupted import never allows too much.
///
/// # Errors
/// The number of the first bad line, and the reason.
pub fn rules(text: &str) -> Result<Vec<(usize, Value)>, (usize, &'static str)> {
    let mut user = ANONYMOUS;
    let mut rules = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let rule = match first_word(line) {
            _ if line.is_empty() || line.starts_with('#') => continue,
            ("user", "" | EVERYONE) => Err("expected the name of one user"),
            ("user", name) => {
                user = name;
                continue;
            }
            ("topic", rest) => rule(user, rest),
            ("pattern", rest) => rule(EVERYONE, rest),
            _ => Err("expected user, topic or pattern"),
        };
        rules.push((number, rule.map_err(|why| (number, why))?));
    }
    rules.sort_by_key(|(_, rule)| rule["effect"] == "allow");
    Ok(rules)
}

fn rule(user: &str, words: &str) -> Result<Value, &'static str> {
    let (effect, action, filter) = match first_word(words) {
        (filter, "") | ("readwrite", filter) => ("allow", "all", filter),
        (action @ ("read" | "write"), filter) => ("allow", action, filter),
        ("deny", filter) => ("deny", "all", filter),
        _ => return Err("expected read, write, readwrite or deny"),
    };
    if !topic::is_filter(filter) {
        return Err("the topic filter is invalid");
    }
    if VARIABLES.iter().any(|(_, variable)| filter.contains(variable)) {
        return Err("a rule would read {username} or {client_id} as a variable");
    }
    let mut name = filter.to_owned();
    if user == EVERYONE {
        name = VARIABLES.iter().fold(name, |name, (mark, variable)| name.replace(mark, variable));
    }
    Ok(json!({ "user": user, "effect": effect, "action": action, "resource": "mqtt", "name": name }))
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_becomes_one_rule_and_denials_come_first() {
        let text = "# note\ntopic read $SYS/#\n\nuser ann lee\r\ntopic a.b/+/%u\npattern write  to %c/%u\ntopic deny x";
        let shown = |(number, rule): (usize, Value)| {
            let fields = ["user", "effect", "action", "resource", "name"].map(|field| rule[field].as_str().unwrap());
            format!("{number}|{}", fields.join("|"))
        };
        let wanted = [
            "7|ann lee|deny|all|mqtt|x",
            "2|ANONYMOUS|allow|read|mqtt|$SYS/#",
            "5|ann lee|allow|all|mqtt|a.b/+/%u",
            "6|*|allow|write|mqtt|to {client_id}/{username}",
        ];
        assert_eq!(rules(text).unwrap().into_iter().map(shown).collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn a_line_that_would_change_its_meaning_is_refused() {
        for line in ["user *", "user", "topic", "topic #/a", "topic listen a", "topic {username}", "group a"] {
            assert_eq!(rules(&format!("topic a\n{line}")).map_err(|(number, _)| number), Err(2), "{line}");
        }
    }
}
