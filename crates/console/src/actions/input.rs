// SPDX-License-Identifier: Apache-2.0
//! The values of an action's form: as JSON for the operation, and as the equal command of the CLI.

use super::row::{Action, Control};
use crate::fields::Fields;
use crate::view::View;
use crate::words::Words;
use ops::admin::AdminError;
use ops::text::moment::{PositionArg, read_position};
pub use ops::text::shell::quoted;
use serde_json::{Map, Value, json};

/// The reason why an action did not happen.
pub struct Fault {
    /// The field beside which the form shows the error.
    pub field: Option<&'static str>,
    pub error: AdminError,
}

#[derive(Clone, Copy)]
pub struct Input<'a> {
    pub view: &'a View<'a>,
    pub action: &'static Action,
    /// The fields that name the object: the page's address, or the first of `selected`.
    pub address: &'a Fields,
    pub selected: &'a [Fields],
}

impl Input<'_> {
    /// The input for each selected object, or for the form's only object.
    pub fn each(&self) -> Vec<Self> {
        let addresses = if self.selected.is_empty() { std::slice::from_ref(self.address) } else { self.selected };
        addresses.iter().map(|address| Input { address, selected: &[], ..*self }).collect()
    }

    /// A field of the form. The address names the object, and fills the form at first.
    pub fn get(&self, name: &str) -> &str {
        let Some(field) = self.action.all_fields().find(|field| field.name == name) else {
            return self.address.get(name);
        };
        match (&self.view.form, self.address.find(name), field.control) {
            (Some(form), ..) => form.get(name),
            (None, Some(given), _) => given,
            (None, None, Control::Choice([first, ..])) => first,
            (None, None, _) => "",
        }
    }

    pub fn optional(&self, name: &str) -> Option<&str> {
        Some(self.get(name)).filter(|value| !value.is_empty())
    }

    pub fn fault(&self, field: &'static str, words: Words) -> Fault {
        Fault { field: Some(field), error: AdminError::invalid(self.view.t(words)) }
    }

    pub fn number(&self, name: &'static str) -> Result<Option<i32>, Fault> {
        let parsed = self.optional(name).map(|text| text.trim().parse()).transpose();
        parsed.map_err(|_| self.fault(name, ("Enter a whole number.", "请输入整数。")))
    }

    /// The filled options of a field and its own lines, as `NAME=VALUE`. An option that the viewer has emptied has no
    /// value, and an option that was empty before is absent.
    pub fn entries(&self, name: &str) -> Vec<String> {
        let options = self.action.fields.iter().filter(|field| field.name == name).flat_map(|field| field.options());
        let values = options.map(|option| (option.name, self.get(option.name).trim()));
        let given = values.filter(|(name, value)| !value.is_empty() || !self.address.get(name).is_empty());
        given.map(|(name, value)| format!("{name}={value}")).chain(self.lines(name).map(str::to_owned)).collect()
    }

    /// Reads [`Input::entries`]. An empty value becomes null, and `read` converts every other value.
    pub fn pairs(&self, name: &'static str, read: fn(&str) -> Value) -> Result<Map<String, Value>, Fault> {
        let pair = |line: String| {
            let (key, value) = line.split_once('=').filter(|(key, _)| !key.is_empty())?;
            Some((key.trim().to_owned(), if value.is_empty() { Value::Null } else { read(value.trim()) }))
        };
        let pairs = self.entries(name).into_iter().map(pair).collect::<Option<_>>();
        pairs.ok_or_else(|| self.fault(name, ("Write one NAME=VALUE on each line.", "每行填写一个“名称=值”。")))
    }

    pub fn lines(&self, name: &str) -> impl Iterator<Item = &str> {
        self.get(name).lines().map(str::trim).filter(|line| !line.is_empty())
    }

    /// The text of a [`Control::Time`], in which a local time has got the viewer's zone.
    pub fn time(&self, name: &str) -> String {
        self.view.zone.complete(self.get(name))
    }

    /// A position in a partition, in the words of the CLI.
    pub fn position(&self, name: &'static str) -> Result<Value, Fault> {
        let (anchor, value) = match read_position(&self.time(name), self.view.now_ms as i64) {
            Ok(PositionArg::Earliest) => ("start", 0),
            Ok(PositionArg::Latest) => ("end", 0),
            Ok(PositionArg::Offset(offset)) => ("offset", offset),
            Ok(PositionArg::BeforeEnd(count)) => ("end", -count),
            Ok(PositionArg::Time(at_ms)) => ("time", at_ms),
            Err(why) => return Err(Fault { field: Some(name), error: AdminError::invalid(why) }),
        };
        Ok(json!({ "anchor": anchor, "value": value }))
    }

    /// Fills a command such as `topic create {name} --config={settings}`.
    ///
    /// An option without a value disappears, and an option repeats for each line of its field. `{ns}` is the
    /// namespace. A command without `{ns}` reaches only the default namespace, unless the action is global.
    pub fn line(&self, template: &str) -> Option<String> {
        let namespace = Some(self.view.namespace.as_str()).filter(|name| *name != crate::view::DEFAULT_NAMESPACE);
        if namespace.is_some() && !self.action.is_global && !template.contains("{ns}") {
            return None;
        }
        let mut words = vec!["polylog".to_owned()];
        for word in template.split_whitespace() {
            let Some((option, name)) = word.strip_suffix('}').and_then(|word| word.split_once('{')) else {
                words.push(word.to_owned());
                continue;
            };
            let field = self.action.fields.iter().find(|field| field.name == name);
            let time = self.time(name);
            let entries = self.entries(name);
            let values: Vec<&str> = match (name, field.map(|field| field.control)) {
                ("ns", _) => namespace.into_iter().collect(),
                (_, Some(Control::Lines | Control::Options(_))) => entries.iter().map(String::as_str).collect(),
                (_, Some(Control::Time)) if !time.is_empty() => vec![&time],
                _ => self.optional(name).into_iter().collect(),
            };
            if values.is_empty() && field.is_some_and(|field| field.is_required) {
                words.push(format!("{}{}", option.replace('=', " "), name.to_uppercase()));
            }
            for value in values {
                match (option, value.starts_with('-')) {
                    // The CLI would read this name as an option.
                    ("", true) => return None,
                    (_, true) => words.push(format!("{option}{}", quoted(value))),
                    (_, false) => words.push(format!("{}{}", option.replace('=', " "), quoted(value))),
                }
            }
        }
        Some(words.join(" "))
    }
}

/// Reads a number or a truth value as such, and everything else as text.
pub fn typed(value: &str) -> Value {
    serde_json::from_str(value).unwrap_or_else(|_| value.into())
}
