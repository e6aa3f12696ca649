// SPDX-License-Identifier: Apache-2.0
//! A trigger's target in its three forms: the shape of `/v1`, the stored definition, and the text that people type.
//!
//! The text is `topic:NAME`, `queue:NAME`, `webhook:NAME`, `exchange:NAME[:KEY]`, or the shape as JSON.

use super::shapes::{TriggerTarget, TriggerTransform};
use crate::admin::{AdminError, Result};
use service_events::definitions::{Destination, Target, TransformText};
use service_events::group::MessageGroup;
use std::fmt;
use std::str::FromStr;

impl TriggerTarget {
    /// The kind and the name of the receiver.
    pub fn receiver(&self) -> (&'static str, &str) {
        let TriggerTarget { topic, queue, exchange, webhook, .. } = self;
        let named = [("topic", topic), ("queue", queue), ("exchange", exchange), ("webhook", webhook)];
        named.into_iter().find_map(|(kind, name)| Some((kind, name.as_deref()?))).unwrap_or_default()
    }

    pub(super) fn into_definition(self) -> Result<Target> {
        let TriggerTarget { topic, queue, group, group_path, exchange, key, webhook, transform } = self;
        let group = match (group, group_path) {
            (None, None) => None,
            (Some(group), None) if queue.is_some() => Some(MessageGroup::Fixed(group)),
            (None, Some(path)) if queue.is_some() => Some(MessageGroup::Path(path)),
            _ => {
                return Err(AdminError::invalid(
                    "among the targets, only a queue takes either a group or a group_path",
                ));
            }
        };
        let to = match (topic, queue, exchange, webhook) {
            (None, None, Some(name), None) => Destination::Exchange { name, key },
            _ if key.is_some() => return Err(AdminError::invalid("among the targets, only an exchange takes a key")),
            (Some(name), None, None, None) => Destination::Topic(name),
            (None, Some(name), None, None) => match group {
                Some(group) => Destination::GroupedQueue { name, group },
                None => Destination::Queue(name),
            },
            (None, None, None, Some(name)) => Destination::Webhook(name),
            _ => return Err(AdminError::invalid("each of the targets names one topic, queue, exchange or webhook")),
        };
        Ok(Target { to, transform: transform.map(TriggerTransform::into_definition).transpose()? })
    }
}

impl TriggerTransform {
    fn into_definition(self) -> Result<TransformText> {
        match (self.constant, self.path, self.template, self.paths, self.sns) {
            (Some(json), None, None, None, None) => Ok(TransformText::Constant(json)),
            (None, Some(path), None, None, None) => Ok(TransformText::Path(path)),
            (None, None, None, None, Some(json)) => Ok(TransformText::Sns(json)),
            (None, None, Some(template), paths, None) => {
                Ok(TransformText::Template { paths: paths.into_iter().flatten().collect(), template })
            }
            _ => Err(AdminError::invalid("a transform has a constant, a path, or a template with its paths")),
        }
    }
}

impl From<Target> for TriggerTarget {
    fn from(Target { to, transform }: Target) -> TriggerTarget {
        let none = TriggerTransform::default();
        let transform = transform.map(|transform| match transform {
            TransformText::Constant(json) => TriggerTransform { constant: Some(json), ..none },
            TransformText::Sns(json) => TriggerTransform { sns: Some(json), ..none },
            TransformText::Path(path) => TriggerTransform { path: Some(path), ..none },
            TransformText::Template { paths, template } => {
                TriggerTransform { template: Some(template), paths: Some(paths.into_iter().collect()), ..none }
            }
        });
        let rest = TriggerTarget { transform, ..TriggerTarget::default() };
        match to {
            Destination::Topic(name) => TriggerTarget { topic: Some(name), ..rest },
            Destination::Queue(name) => TriggerTarget { queue: Some(name), ..rest },
            Destination::GroupedQueue { name, group: MessageGroup::Fixed(group) } => {
                TriggerTarget { queue: Some(name), group: Some(group), ..rest }
            }
            Destination::GroupedQueue { name, group: MessageGroup::Path(path) } => {
                TriggerTarget { queue: Some(name), group_path: Some(path), ..rest }
            }
            Destination::Exchange { name, key } => TriggerTarget { exchange: Some(name), key, ..rest },
            Destination::Webhook(name) => TriggerTarget { webhook: Some(name), ..rest },
        }
    }
}

impl FromStr for TriggerTarget {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<TriggerTarget, String> {
        if text.starts_with('{') {
            return serde_json::from_str(text).map_err(|error| format!("the target is wrong: {error}"));
        }
        let (kind, name) = text.split_once(':').filter(|(_, name)| !name.is_empty()).unwrap_or_default();
        let to = match (kind, name.split_once(':')) {
            ("topic", _) => Destination::Topic(name.to_owned()),
            ("queue", _) => Destination::Queue(name.to_owned()),
            ("webhook", _) => Destination::Webhook(name.to_owned()),
            ("exchange", Some((name, key))) => Destination::Exchange { name: name.into(), key: Some(key.into()) },
            ("exchange", None) => Destination::Exchange { name: name.to_owned(), key: None },
            _ => return Err("a target is topic:NAME, queue:NAME, exchange:NAME[:KEY], webhook:NAME, or JSON".into()),
        };
        Ok(Target { to, transform: None }.into())
    }
}

/// Writes the short text if that text reads back as the same target, and JSON otherwise.
impl fmt::Display for TriggerTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.receiver();
        let short = self.key.as_ref().map_or_else(|| format!("{kind}:{name}"), |key| format!("{kind}:{name}:{key}"));
        if short.lines().next().map(|line| line.trim().parse()) == Some(Ok(self.clone())) {
            return out.write_str(&short);
        }
        out.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_survives_its_text_and_its_definition() {
        for text in [
            "topic:a",
            "queue:a:b",
            "exchange:a",
            "exchange:a:b:c",
            "webhook:a",
            r#"{"exchange":"a:b"}"#,
            r#"{"queue":"a","group":"g"}"#,
            r#"{"queue":"a","group_path":"$.id"}"#,
            r#"{"queue":"a\nb"}"#,
            r#"{"topic":"a","transform":{"template":"<id>","paths":{"id":"$.id"}}}"#,
        ] {
            let stored = text.parse::<TriggerTarget>().unwrap().into_definition().unwrap();
            assert_eq!(TriggerTarget::from(stored).to_string(), text);
        }
        assert!(["a", "topic:", "bus:a", "{"].iter().all(|text| text.parse::<TriggerTarget>().is_err()));
    }
}
