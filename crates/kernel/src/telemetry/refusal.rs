// SPDX-License-Identifier: Apache-2.0
//! Tells the operator about every limit, denial and drop: the user, the address, the object and the deciding setting.
//! Audit lines name a client in the same way.
//!
//! Owns: the fields of those log lines. Must not know: where the lines go, or how many may pass.
//!
//! A report is a `tracing` event, which does no I/O by itself and changes no decision. The node counts the events and
//! limits the rate of refusals (`node/src/process/logging/`), so a caller reports every case. Replay reports nothing.
//!
//! Invariant: a client cannot forge or inflate a line. The log escapes all texts, and cuts the texts of a refusal.

use crate::telemetry::drops::DropReason;
use core::fmt::{self, Display, Write};
use core::net::IpAddr;
use std::collections::BTreeMap;

/// The `tracing` target of all reports.
pub const TARGET: &str = "refusal";
/// The `tracing` target of audit lines. Only new queues, exchanges and bindings can go without a line.
pub const AUDIT_TARGET: &str = "audit";
/// The text of a change that makes a new queue, exchange or binding.
pub const CREATED: &str = "created";
/// The text of [`Requester::took`].
pub const TOOK_MESSAGES: &str = "read and removed messages";
/// A longer name is cut, and ends with `...`.
pub const TEXT_BYTES_MAX: usize = 256;

/// The client that a line is about. The line leaves out what is not known, such as the user before a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requester<'a> {
    pub user: Option<&'a str>,
    pub vhost: Option<&'a str>,
    pub address: Option<IpAddr>,
    /// The protocol's lowercase name, or `http`.
    pub protocol: Option<&'a str>,
}

/// The values before and after a change, where the values are known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    pub old: Option<String>,
    pub new: Option<String>,
}

impl Values {
    /// Lists the pairs that differ between two sets of settings, as `name=value, name=value`.
    pub fn between<K: Ord + Display, V: PartialEq + Display>(
        old: impl IntoIterator<Item = (K, V)>,
        new: impl IntoIterator<Item = (K, V)>,
    ) -> Values {
        let old = BTreeMap::from_iter(old);
        let new = BTreeMap::from_iter(new);
        let only_in = |one: &BTreeMap<K, V>, other: &BTreeMap<K, V>| {
            let differing = one.iter().filter(|(name, value)| other.get(*name) != Some(*value));
            differing.map(|(name, value)| format!("{name}={value}")).reduce(|all, next| all + ", " + &next)
        };
        Values { old: only_in(&old, &new), new: only_in(&new, &old) }
    }
}

impl Requester<'_> {
    /// Reports that the broker refused, delayed or evicted this client.
    ///
    /// `object` is the target of the request, such as `topic orders`. `setting` names the setting, quota or fixed limit
    /// that decides, and becomes a label of the metrics. `outcome` is the line's message, such as "the connection
    /// closes: the node has no memory for its request". No argument may contain a secret.
    #[cold]
    pub fn refused(&self, object: impl Display, setting: &'static str, outcome: impl Display) {
        tracing::warn!(
            target: TARGET,
            user = self.user.map(cut),
            vhost = self.vhost.map(cut),
            address = self.address.map(tracing::field::display),
            protocol = self.protocol,
            object = cut(object),
            setting,
            "{}",
            cut(outcome).replace(char::is_control, " "),
        );
    }

    /// Reports a connection that the broker has closed so that the client connects again. The line is no warning,
    /// because a planned move has this effect too, and a failure of a node has a warning of its own.
    #[cold]
    pub fn asked_to_reconnect(&self, reason: &str) {
        tracing::info!(
            target: TARGET,
            user = self.user.map(cut),
            vhost = self.vhost.map(cut),
            address = self.address.map(tracing::field::display),
            protocol = self.protocol,
            object = "a connection",
            setting = "reconnect",
            "closed: {}",
            cut(reason).replace(char::is_control, " "),
        );
    }

    /// Writes the audit line of a change. The node also stores the line in the audit log.
    ///
    /// The line follows the decision, so a crash before the next sync can undo the change and leave the line.
    #[cold]
    pub fn changed(&self, object: impl Display, change: impl Display) {
        self.changed_values(object, change, &Values::default());
    }

    /// Like [`Requester::changed`], with the old and the new values. No value may contain a secret.
    #[cold]
    pub fn changed_values(&self, object: impl Display, change: impl Display, values: &Values) {
        self.audit("change", &object, &change, values);
    }

    /// Writes the audit line of a look at payloads. The node counts equal looks within a minute in one entry.
    #[cold]
    pub fn viewed(&self, object: impl Display) {
        self.audit("view", &object, &"viewed messages", &Values::default());
    }

    /// Writes the audit line of messages that an operator took out of a queue. The line is a change, but the node
    /// counts its repeats as it counts views, because a consumer over HTTP would otherwise bury the log.
    #[cold]
    pub fn took(&self, object: impl Display) {
        self.changed(object, TOOK_MESSAGES);
    }

    /// Writes the audit line of a login to the console.
    #[cold]
    pub fn logged_in(&self) {
        self.audit("login", &"console", &"logged in", &Values::default());
    }

    fn audit(&self, kind: &'static str, object: &dyn Display, change: &dyn Display, values: &Values) {
        tracing::info!(
            target: AUDIT_TARGET,
            user = self.user.map(cut),
            vhost = self.vhost.map(cut),
            address = self.address.map(tracing::field::display),
            protocol = self.protocol,
            object = object.to_string(),
            kind,
            old = values.old.as_deref(),
            new = values.new.as_deref(),
            "{}",
            change.to_string().replace(char::is_control, " "),
        );
    }
}

/// Reports that `count` acknowledged messages left `object`, such as `queue orders`, without reaching a consumer.
///
/// `setting` names the setting or argument that decides. Only a [loss](DropReason::is_loss) is a warning, because an
/// operator has nothing to do about a purge or an expiry that somebody has asked for.
#[cold]
pub fn dropped(object: impl Display, reason: DropReason, setting: &'static str, count: u64) {
    const MESSAGE: &str = "the broker drops messages";
    if reason.is_loss() {
        tracing::warn!(target: TARGET, object = cut(object), reason = reason.as_str(), count, setting, "{MESSAGE}");
    } else {
        tracing::info!(target: TARGET, object = cut(object), reason = reason.as_str(), count, setting, "{MESSAGE}");
    }
}

/// Formats at most [`TEXT_BYTES_MAX`] of a value.
pub fn cut(value: impl Display) -> String {
    struct Bounded(String);
    impl Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.floor_char_boundary(TEXT_BYTES_MAX - self.0.len());
            self.0.push_str(&text[..end]);
            if end == text.len() { Ok(()) } else { Err(fmt::Error) }
        }
    }
    let mut bounded = Bounded(String::new());
    if write!(bounded, "{value}").is_err() {
        bounded.0.push_str("...");
    }
    bounded.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(cut(format_args!("topic {}", "a")), "topic a");
        let long = cut(format_args!("a{}", "é".repeat(TEXT_BYTES_MAX)));
        assert_eq!(long, format!("a{}...", "é".repeat(TEXT_BYTES_MAX / 2 - 1)));
    }
}
