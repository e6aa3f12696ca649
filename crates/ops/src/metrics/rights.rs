// SPDX-License-Identifier: Apache-2.0
//! Removes from a page of metrics the series of the objects that a rule hides from the scraper.
//!
//! The filter reads the finished text, so it covers every family, including those that a head adds later.
//! Owns: the labels that name an object. Must not know: the meaning of a value.

use crate::admin::{Admin, Observed};
use kernel::Ctx;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::auth::{Action, Resource};
use service_events::definitions::Kind;
use std::collections::BTreeMap;

type Labels<'a> = BTreeMap<&'a str, String>;

/// In these families, the label `name` names a definition, which has the rights of its queue.
const DEFINITIONS: [(&str, Kind); 4] = [
    ("polylog_trigger_", Kind::Trigger),
    ("polylog_webhook_", Kind::Webhook),
    ("polylog_schedule_", Kind::Schedule),
    ("polylog_inbound_webhook_", Kind::InboundWebhook),
];

/// Keeps the lines that name only objects which the scraper may describe. Sums over many objects stay.
pub fn visible_part(page: &str, scraper: &Admin) -> String {
    let observer = scraper.observing(Observed::All);
    let mut scopes = BTreeMap::new();
    let mut is_visible = |definition: Option<Kind>, text| {
        let mut labels = parse(text);
        if let Some((kind, name)) = definition.zip(labels.get("name")) {
            labels.insert("queue", kind.queue(name));
        }
        let namespace = labels.get("vhost").map_or(DEFAULT_NAMESPACE, String::as_str);
        let scope = scopes.entry(namespace.to_owned()).or_insert_with(|| observer.enter(namespace).ok());
        labels.iter().all(|(label, name)| {
            let kind = if *label == "name" { labels.get("kind").map_or("", String::as_str) } else { label };
            may_see(scope.as_ref().map(|scope| &scope.ctx), kind, name)
        })
    };
    // An object has the same labels in many families.
    let mut known = BTreeMap::new();
    let lines = page.split_inclusive('\n').filter(|line| {
        let labels = line.split_once('{').and_then(|(_, rest)| rest.rsplit_once('}'));
        let definition = DEFINITIONS.into_iter().find(|(prefix, _)| line.starts_with(prefix)).map(|(_, kind)| kind);
        labels.is_none_or(|(text, _)| *known.entry((definition, text)).or_insert_with(|| is_visible(definition, text)))
    });
    lines.collect()
}

fn may_see(ctx: Option<&Ctx>, kind: &str, name: &str) -> bool {
    let namespace = ctx.map(|ctx| ctx.namespace).unwrap_or_default();
    let resource = match kind {
        "topic" | "table" | "sink" | "view" => Resource::Topic { namespace, name },
        "queue" => Resource::Queue { namespace, name },
        "group" | "consumergroup" => Resource::Group { namespace, name },
        "vhost" => return ctx.is_some(),
        _ => return true,
    };
    ctx.is_some_and(|ctx| ctx.allows(resource, Action::Describe))
}

/// Parses `a="b",c="d"`.
fn parse(mut text: &str) -> Labels<'_> {
    let mut labels = Labels::new();
    while let Some((name, rest)) = text.split_once("=\"") {
        let mut letters = rest.chars();
        let mut value = String::new();
        while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
            match letter {
                '\\' => value.extend(letters.next().map(|next| if next == 'n' { '\n' } else { next })),
                _ => value.push(letter),
            }
        }
        labels.insert(name.trim_start_matches(','), value);
        text = letters.as_str();
    }
    labels
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn no_name_forges_a_label(name in r#"(["\\\n,={}né]|vhost)*"#) {
            let text = crate::metrics::page::encode_labels(&[("queue", &name), ("vhost", "/")]);
            assert_eq!(super::parse(&text[1..text.len() - 1]), [("queue", name), ("vhost", "/".to_owned())].into());
        }
    }
}
