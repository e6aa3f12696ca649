// SPDX-License-Identifier: Apache-2.0
//! Walks the tables of configs: a config that claims to act must change something, and no other config may.

use crate::config::topic::{self, Defaults};
use crate::config::{BatchConfig, Definition, Kind, TopicConfig, broker, broker_support};
use crate::map;
use contract::support::Support;
use kernel::api::check::Check;
use kernel::api::command::TopicSettings;
use kernel::catalog::pools;
use kernel::limits::overload;

/// Everything that the kernel and Produce take from a topic's settings.
fn behaviour(config: &TopicConfig) -> String {
    let settings = map::topic_settings(config, None);
    let stored = &settings.stored;
    let batches = BatchConfig::of(settings.in_force());
    let others = (settings.ack(), overload::wait_ms(stored), pools::named_in(stored), Check::of_topic("t", stored));
    let window_ms = kernel::api::deduplication::window_ms(stored);
    format!("{:?} {batches:?} {others:?} {window_ms:?}", TopicSettings { stored: [].into(), ..settings.clone() })
}

/// A valid value that is not the default.
pub(super) fn other_value(definition: &Definition) -> &'static str {
    let candidates = match definition.kind {
        Kind::OneOf(words) | Kind::ListOf(words) => words,
        _ => &["true", "false", "7", "0.25", "2000000", "1:1"],
    };
    let is_other = |value: &&str| definition.kind.takes(value) && definition.default != Some(value);
    candidates.iter().copied().find(is_other).unwrap_or_else(|| panic!("no value for {}", definition.name))
}

#[test]
fn a_topic_config_acts_exactly_if_its_table_says_so_and_so_does_its_broker_config() {
    // Some configs act only beside compaction, retention or validation.
    let context = [(topic::CLEANUP_POLICY, "compact,delete"), ("schema.validation", "full")];
    // These two store nothing that acts: the node keeps the promise, or `map::check_value` refuses the value.
    let judged = [topic::MIN_IN_SYNC, topic::REMOTE_STORAGE];
    for definition in topic::TABLE.iter().filter(|definition| !judged.contains(&definition.name)) {
        let Definition { name, broker_name, .. } = *definition;
        let value = other_value(definition);
        let is_needed =
            |other: &str| other != name && !(name.starts_with("confluent.") && other == "schema.validation");
        let context = context.iter().filter(|(other, _)| is_needed(other)).map(|(other, value)| (*other, Some(*value)));
        let before = TopicConfig::check(context.clone()).unwrap();
        let own = TopicConfig::check(context.chain([(name, Some(value))])).unwrap();
        assert_eq!(behaviour(&own) != behaviour(&before), definition.is_implemented(), "{name}={value}");
        if let Some(broker_name) = broker_name {
            let defaults = Defaults::of(|_| None, |asked| (asked == broker_name).then_some(value));
            assert_eq!(behaviour(&before.under(&defaults)), behaviour(&own), "{broker_name}={value}");
            assert_eq!(Defaults::are_changed_by(broker_name), definition.is_implemented(), "{broker_name}");
        }
    }
}

#[test]
fn tiered_storage_is_accepted_only_by_a_node_with_a_bucket() {
    let catalog = super::client::Client::new().kernel.catalog();
    let check = |has_bucket, value| map::check_value(&catalog, has_bucket, topic::REMOTE_STORAGE, Some(value));
    assert_eq!((check(true, "true"), check(false, "false")), (Ok(()), Ok(())));
    assert!(check(false, " TRUE").unwrap_err().contains("needs a node with a bucket"));
}

#[test]
fn a_broker_config_that_can_change_acts_on_topics_or_is_harmless_or_is_refused() {
    for (definition, _) in broker::TABLE.iter().filter(|(_, mode)| *mode != broker::Mode::ReadOnly) {
        let name = definition.name;
        match definition.support {
            Support::Implemented(_) => assert!(Defaults::are_changed_by(name), "{name}"),
            Support::Harmless(_) => {}
            Support::Refused(reason) => {
                let refusal = definition.check(other_value(definition)).unwrap_err();
                assert!(refusal.contains(name) && refusal.ends_with(reason), "{refusal}");
            }
        }
    }
}

#[test]
fn every_row_of_answers_decides_some_broker_config() {
    let first_match =
        |name| broker_support::SUPPORT.iter().position(|(pattern, _)| broker_support::matches(pattern, name));
    for (at, (pattern, _)) in broker_support::SUPPORT.iter().enumerate() {
        assert!(broker::TABLE.iter().any(|(definition, _)| first_match(definition.name) == Some(at)), "{pattern}");
    }
}
