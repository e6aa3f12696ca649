// SPDX-License-Identifier: Apache-2.0
//! Shows a grant's regular expressions as rules, and rules as regular expressions, for tools that know one form only.
//!
//! Owns: the two translations. Must not know: any protocol's words, or how a decision is made.
//! Invariant: a translation covers exactly the names of its original, or does not exist.

use super::entries::{Grant, KeyGrant, NameGrant};
use super::pattern::Pattern;
use super::rule::{Action, AuthDecision, Kind, Names, Rule};

/// The actions that the expression `change` allows. These actions imply the two describing actions.
const CHANGE: &[Action] = &[Action::Create, Action::Delete, Action::Alter, Action::AlterSettings];

/// Returns the rules that say the same as the expressible parts of a user's grant.
pub fn rules_of(user: &str, grant: &Grant) -> Vec<Rule> {
    let Some(NameGrant { change, write, read, .. }) = &grant.names else { return Vec::new() };
    let parts: [(&str, &[Action]); 3] = [(change, CHANGE), (write, &[Action::Write]), (read, &[Action::Read])];
    let parts = parts.map(|(expression, actions)| (names_of(expression).unwrap_or_default(), actions));
    let mut rules = Vec::new();
    for (names, actions) in parts.iter().flat_map(|(list, actions)| list.iter().map(move |names| (names, *actions))) {
        let allows_all = parts.iter().all(|(list, _)| list.contains(names));
        for action in actions {
            for kind in kinds_with(*action) {
                let rule = Rule::allow(user, *action, *kind, names.clone());
                rules.push(Rule { action: rule.action.filter(|_| !allows_all), ..rule });
            }
        }
    }
    rules.extend(grant.keys.iter().flat_map(|keys| denials_of(user, keys)));
    rules.sort();
    rules.dedup();
    rules
}

/// A limit to some keys denies the use of the whole topic.
fn denials_of(user: &str, keys: &KeyGrant) -> impl Iterator<Item = Rule> {
    let parts = [(&keys.write, Action::Write), (&keys.read, Action::Read)];
    parts.into_iter().filter(|(text, _)| !Pattern::is_any(text)).map(|(_, action)| Rule {
        verdict: AuthDecision::Deny,
        ..Rule::allow(user, action, Kind::Topic, Names::Literal(keys.topic.clone()))
    })
}

/// Returns the kinds of named objects for which `action` has a meaning.
fn kinds_with(action: Action) -> &'static [Kind] {
    match action {
        Action::Write => &[Kind::Topic, Kind::Transaction],
        Action::Read | Action::Delete | Action::AlterSettings => &[Kind::Topic, Kind::Group],
        _ => &[Kind::Topic],
    }
}

/// Translates a regular expression that only lists names and prefixes, such as `^(orders|mail\..*)$`.
pub fn names_of(expression: &str) -> Option<Vec<Names>> {
    match expression {
        "" | "^$" => return Some(Vec::new()),
        _ if Pattern::is_any(expression) => return Some(vec![Names::Any]),
        _ => {}
    }
    match expression.strip_prefix("^(").and_then(|rest| rest.rsplit_once(')')) {
        Some((choices, end @ ("" | "$" | ".*" | ".*$"))) if !choices.contains("\\|") => {
            choices.split('|').map(|choice| anchored(&format!("{choice}{end}"))).collect()
        }
        _ => expression.split('|').map(|choice| anchored(choice.strip_prefix('^')?)).collect(),
    }
}

/// Translates the text after a `^`.
fn anchored(text: &str) -> Option<Names> {
    let mut name = String::new();
    let mut letters = text.chars();
    loop {
        match letters.as_str() {
            "" | ".*" | ".*$" if name.is_empty() => return Some(Names::Any),
            "" | ".*" | ".*$" => return Some(Names::Prefix(name.into())),
            "$" => return (!name.is_empty()).then(|| Names::Literal(name.into())),
            _ => {}
        }
        name.push(match letters.next()? {
            '\\' => letters.next().filter(|letter| letter.is_ascii_punctuation() && !"<>".contains(*letter))?,
            letter if ".+*?()|[]{}^$".contains(letter) => return None,
            letter => letter,
        });
    }
}

/// Translates a rule into the expressions `[change, write, read]`, if expressions can say the same.
pub fn expressions_of(rule: &Rule) -> Option<[String; 3]> {
    if rule.verdict != AuthDecision::Allow || rule.source.is_some() || rule.kind != Kind::Topic {
        return None;
    }
    let expression = match &rule.names {
        Names::Keys { .. } => return None,
        Names::Any => ".*".to_owned(),
        Names::Literal(name) => format!("^{}$", regex::escape(name)),
        Names::Prefix(prefix) => format!("^{}", regex::escape(prefix)),
    };
    match rule.action {
        None => Some([expression.clone(), expression.clone(), expression]),
        Some(Action::Write) => Some([String::new(), expression, String::new()]),
        Some(Action::Read) => Some([String::new(), String::new(), expression]),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn lists_of_names_and_prefixes_are_expressible() {
        let both = Some(vec![Names::Literal("a".into()), Names::Prefix("b.".into())]);
        assert_eq!(names_of(r"^(a|b\..*)$"), both);
        assert_eq!(names_of(r"^a$|^b\."), both);
        for expression in ["a", "^a.b", "^a|b", r"^\d", "^(?!a).*", "^(a)|(b)$", r"^(a\|b)$"] {
            assert_eq!(names_of(expression), None, "{expression}");
        }
    }

    proptest! {
        #[test]
        fn a_translation_and_its_way_back_match_the_names_of_the_original(
            expression in r"\^\(?(a|b|\\\.|\.\*|\||\|\^|\$|\\\|){0,4}\)?(\$|\.\*)?",
            names in prop::collection::vec("[ab.|$]{1,3}", 50),
        ) {
            let (Ok(original), Some(list)) = (Pattern::expression(&expression), names_of(&expression)) else {
                return Ok(());
            };
            let back = |names| expressions_of(&Rule::allow("u", Action::Read, Kind::Topic, names)).unwrap()[2].clone();
            let back = Pattern::expression(&list.into_iter().map(back).collect::<Vec<_>>().join("|")).unwrap();
            for name in names {
                prop_assert_eq!(back.matches(name.as_bytes()), original.matches(name.as_bytes()), "{}", name);
            }
        }
    }
}
