// SPDX-License-Identifier: Apache-2.0
//! Builds the command of a finding.
//!
//! Invariant: a shell and the command line together read every name back exactly, or else the command only lists.

use super::Object;
use crate::text::shell::quoted;
use kernel::auth::registry::DEFAULT_NAMESPACE;

/// `polylog VERB OPTIONS OPERANDS`. An option without a value disappears.
pub(super) fn line(verb: &str, options: &[(&str, Option<&str>)], operands: &[&str]) -> String {
    let given = || options.iter().filter_map(|(name, value)| Some((name, (*value)?)));
    // An argument ends at a zero byte, and its start may be the name of another object.
    if operands.iter().copied().chain(given().map(|(_, value)| value)).any(|word| word.contains('\0')) {
        let noun = verb.split(" --").next().and_then(|verb| verb.rsplit_once(' ')).map_or(verb, |(noun, _)| noun);
        return format!("polylog {noun} list");
    }
    let mut words = vec![format!("polylog {verb}")];
    let has_hyphen = operands.iter().any(|operand| operand.starts_with('-'));
    if !has_hyphen {
        words.extend(operands.iter().copied().map(quoted));
    }
    for (name, value) in given() {
        words.push(format!("--{name}{}{}", if value.starts_with('-') { "=" } else { " " }, quoted(value)));
    }
    if has_hyphen {
        words.push("--".to_owned());
        words.extend(operands.iter().copied().map(quoted));
    }
    words.join(" ")
}

/// A command on the named topic, queue, group or session, in the namespace of `object`.
pub(super) fn on(object: &Object, verb: &str, name: &str, options: &[(&str, Option<&str>)]) -> String {
    line(verb, &[options, &[namespace(object)]].concat(), &[name])
}

/// A command on a group.
pub(super) fn on_group(group: &Object, verb: &str) -> String {
    on(group, verb, &group.name, &[("protocol", group.protocol.as_deref())])
}

pub(super) fn namespace(object: &Object) -> (&'static str, Option<&str>) {
    ("namespace", object.namespace.as_deref().filter(|name| *name != DEFAULT_NAMESPACE))
}
