// SPDX-License-Identifier: Apache-2.0
//! The decision function, on principals from the access tables.

use super::Action::{Alter, AlterSettings, Create, Delete, Describe, DescribeSettings, Read, Write};
use super::entries::{AuthEntry, AuthEntryKey, Grant, KeyGrant, NameGrant, UserDefinition};
use super::*;
use crate::Catalog;
use crate::api::command::TopicSettings;

const HERE: NamespaceId = NamespaceId::DEFAULT;

/// Builds the tables for the user `ann`. One expression serves for change, write and read.
fn tables(tags: &[&str], expression: Option<&str>, rules: &[Rule]) -> Access {
    let mut access = Access::default();
    let account =
        UserDefinition { tags: tags.iter().map(|tag| Arc::from(*tag)).collect(), ..UserDefinition::default() };
    access.apply(AuthEntryKey::User("ann".into()), Some(AuthEntry::User(account)));
    let names = expression.map(|text| {
        let [change, write, read] = [text; 3].map(Arc::from);
        NameGrant { change, write, read, nameless_topic: "the.default".into() }
    });
    let keys = vec![KeyGrant { topic: "events".into(), write: r"^{username}\.".into(), read: ".*".into() }];
    access.apply(AuthEntryKey::Grant(HERE, "ann".into()), Some(AuthEntry::Grant(Grant { names, keys, role: None })));
    for (key, entry) in rules.iter().map(|rule| rule.put(HERE)) {
        assert_eq!(AuthEntryKey::decode(&key.encode()), Some(key.clone()));
        access.apply(key, entry);
    }
    access
}

fn ann(expression: &str, rules: &[Rule]) -> Principal {
    tables(&[], Some(expression), rules).principal(HERE, "ann").unwrap()
}

/// `names` is `*`, `prefix*`, `topic filter` or a name.
fn allow(action: Action, names: &str) -> Rule {
    let names = match (names.split_once(' '), names.strip_suffix('*')) {
        (Some((topic, filter)), _) => Names::Keys { topic: topic.into(), filter: filter.into() },
        (_, Some("")) => Names::Any,
        (_, Some(prefix)) => Names::Prefix(prefix.into()),
        _ => Names::Literal(names.into()),
    };
    Rule::allow("ann", action, Kind::Topic, names)
}

fn deny(action: Action, names: &str) -> Rule {
    Rule { verdict: AuthDecision::Deny, ..allow(action, names) }
}

fn topic(name: &str) -> Resource<'_> {
    Resource::Topic { namespace: HERE, name }
}

fn key<'a>(topic: &'a str, key: &'a str) -> Resource<'a> {
    Resource::Key { namespace: HERE, topic, key: key.as_bytes() }
}

fn may(who: &Principal, resource: Resource<'_>, action: Action) -> bool {
    decide(who, HERE, resource, action) == AuthDecision::Allow
}

fn allowed(who: &Principal, resource: Resource<'_>) -> Vec<Action> {
    Action::ALL.into_iter().filter(|action| may(who, resource, *action)).collect()
}

#[test]
fn nobody_reaches_into_another_namespace() {
    let there = Resource::Topic { namespace: NamespaceId(1), name: "t" };
    for principal in [Principal::Anonymous, ann(".*", &[])] {
        assert_eq!(decide(&principal, NamespaceId(1), there, Read), AuthDecision::Allow);
        assert_eq!(decide(&principal, HERE, there, Read), AuthDecision::Deny);
    }
}

#[test]
fn a_denial_wins_over_rules_and_expressions_and_implies_nothing() {
    let everyone = Rule { user: EVERYONE.into(), ..deny(Write, "mail.in*") };
    let who = ann("^mail", &[allow(Write, "*"), deny(Read, "mail.in"), deny(AlterSettings, "*"), everyone]);
    assert_eq!(allowed(&who, topic("mail.in")), [Describe, Create, Delete, Alter, DescribeSettings]);
    assert!(may(&who, topic("mail.inbox"), Read) && !may(&who, topic("mail.inbox"), Write));
    assert_eq!(allowed(&who, topic("mäil.iä")), [Describe, Write]);
    assert_eq!(allowed(&who, Resource::Group { namespace: HERE, name: "other" }), []);
    let who = ann("", &[allow(Create, "t"), allow(AlterSettings, "t")]);
    assert_eq!(allowed(&who, topic("t")), [Create, DescribeSettings, AlterSettings]);
}

#[test]
fn a_denial_by_default_yields_only_to_a_rule_for_a_narrower_name() {
    let by_default = |names| Rule { verdict: AuthDecision::DenyByDefault, ..allow(Read, names) };
    let allowing = ["*", "a*", "ab*", "abc", "abcd*", "ax", "b"].map(|names| allow(Read, names));
    let denying = [by_default("*"), by_default("ab*"), deny(Read, "ax*"), deny(Read, "y*")];
    let who = ann(".*", &[&allowing[..], &denying].concat());
    let names = ["a", "ab", "abc", "abcc", "abcde", "ax", "b", "c", "y"];
    let open = |resource: fn(&str) -> Resource<'_>| -> Vec<_> {
        names.into_iter().filter(|name| may(&who, resource(name), Read)).collect()
    };
    assert_eq!(open(topic), ["a", "abc", "abcde", "b"]);
    assert_eq!(open(|original| Resource::Copy { namespace: HERE, name: "a1", original }), open(topic));
    let by_name = open(|original| Resource::Copy { namespace: HERE, name: "b", original });
    assert_eq!(by_name, ["a", "ab", "abc", "abcc", "abcde", "b", "c"]);
    assert_eq!(
        open(|name| Resource::Attached { namespace: HERE, name }),
        ["a", "ab", "abc", "abcc", "abcde", "b", "c"]
    );
    assert!(by_default("a").check().is_err());
}

#[test]
fn a_narrower_use_or_a_rule_on_keys_outweighs_a_denial_by_default() {
    let by_default = |action| Rule { verdict: AuthDecision::DenyByDefault, ..allow(action, "*") };
    let who = ann(".*", &[by_default(Create), allow(Write, "*"), allow(Write, "app*"), deny(Create, "app-x")]);
    let creates = |name| may(&who, Resource::Attached { namespace: HERE, name }, Create);
    assert_eq!(["app-1", "app-x", "other"].map(creates), [true, false, false]);

    let who = ann(".*", &[by_default(Write), allow(Write, "t site.#")]);
    let writes = |name| may(&who, key("t", name), Write);
    assert_eq!(["site.a", "other"].map(writes), [true, false]);
}

/// A home shard's catalog in which each of these names is a copy of the source beside it.
fn catalog_with(copies: &[(&str, &str)]) -> Catalog {
    let mut catalog = Catalog::default();
    copies.iter().for_each(|(name, source)| catalog.sources.count(HERE, &Arc::from(*name), [*source], 1));
    catalog.access = Arc::new(tables(&[], Some(".*"), &[deny(Read, "cards")]));
    catalog
}

fn reads(part: &Catalog, name: &str) -> bool {
    may(&Catalog::default().merged(part).access.principal(HERE, "ann").unwrap(), topic(name), Read)
}

#[test]
fn a_denial_follows_chains_and_a_circle_or_too_many_sources_count_as_any_topic() {
    let mut catalog = catalog_with(&[("a", "cards"), ("b", "a"), ("b", "open"), ("c", "open"), ("x", "y"), ("y", "x")]);
    let many = Vec::from_iter((0..10_000).map(|number| number.to_string()));
    let settings = TopicSettings::default().with_sources(many.iter().map(String::as_str));
    assert_eq!(settings.sources().count(), 121);
    catalog.sources.count(HERE, &"many".into(), settings.sources(), 1);
    assert_eq!(["a", "b", "c", "x", "many"].map(|name| reads(&catalog, name)), [false, false, true, false, false]);
}

#[test]
fn another_node_learns_each_change_of_sources_and_no_other_change_renews_its_connections() {
    let names = Vec::from_iter((0..10_000).map(|number| number.to_string()));
    let before = catalog_with(&Vec::from_iter(names.iter().map(|name| (&**name, "cards"))));
    let mut replica = Catalog::default();
    replica.apply(&before.snapshot());
    let mut after = before.clone();
    after.sources.count(HERE, &"1".into(), ["cards"], -1);
    after.sources.count(HERE, &"new".into(), ["2"], 1);
    assert_eq!(after.update_since(&before).entries.len(), 2);
    replica.apply(&after.update_since(&before));
    assert_eq!(["1", "2", "new"].map(|name| reads(&replica, name)), [true, false, false]);

    let view = Catalog::default().merged(&replica);
    let later = view.merged(&Catalog::of_home_shard(model::ShardId(1))).merged(&replica);
    assert!(Arc::ptr_eq(&view.access, &later.access));
}

#[test]
fn a_disabled_sender_has_no_right() {
    let sender = Sender::of(&ann(".*", &[])).unwrap();
    let who = tables(&[super::access::DISABLED], None, &[]).of_sender(HERE, &sender).unwrap();
    assert!(!may(&who, topic("t"), Write));
}

#[test]
fn only_tags_reach_the_node_and_only_a_superuser_ignores_denials() {
    let rules = [Rule { kind: Kind::Namespace, action: None, ..allow(Read, "*") }, deny(Read, "*")];
    for (tag, expected) in [("management", [false; 2]), ("administrator", [true, false]), ("superuser", [true; 2])] {
        let who = tables(&[tag], None, &rules).principal(HERE, "ann").unwrap();
        assert_eq!([may(&who, Resource::Node, Alter), may(&who, topic("t"), Read)], expected, "{tag}");
    }
}

#[test]
fn an_unknown_address_counts_against_the_client_and_a_known_address_outlasts_a_renewal() {
    let from_office = |rule| Rule { source: Some("10.0.0.0/8".parse().unwrap()), ..rule };
    let access = tables(&[], Some("^b"), &[from_office(allow(Read, "a")), from_office(deny(Read, "b"))]);
    let reads = |who: &Principal| ["a", "b"].map(|name| may(who, topic(name), Read));
    let who = access.principal(HERE, "ann").unwrap();
    assert_eq!(reads(&who), [false, false]);
    for (address, expected) in [("::ffff:10.1.1.1", [true, false]), ("11.0.0.1", [false, true])] {
        let who = who.clone().with_address(address.parse().unwrap());
        assert_eq!(reads(&access.renewed(HERE, &who).unwrap()), expected);
    }
}

#[test]
fn only_a_visitor_stays_in_a_namespace_without_any_right() {
    let before = tables(&[], None, &[allow(Read, "t")]);
    let after = tables(&[], None, &[deny(Read, "t")]);
    assert_eq!(after.renewed(HERE, &before.principal(HERE, "ann").unwrap()), None);
    let visitor = after.renewed(HERE, &before.visitor(HERE, "ann").unwrap()).unwrap();
    assert_eq!(allowed(&visitor, topic("t")), []);
    assert_eq!(Access::default().renewed(HERE, &visitor), None);
}

#[test]
fn expressions_match_the_default_topic_by_an_alias_and_rules_match_the_queue_behind_it() {
    assert!(may(&ann(r"^the\.default$", &[]), topic(""), Write) && !may(&ann("^(mail)?$", &[]), topic(""), Write));
    let writes = |who| ["a", "b"].map(|name| may(&who, Resource::QueueByKey { namespace: HERE, name }, Write));
    assert_eq!(writes(ann("^b", &[allow(Write, "a")])), [true, false]);
    assert_eq!(writes(ann("default", &[deny(Write, "a")])), [false, true]);
    assert!(!may(&ann(".*", &[deny(Write, "a")]), topic(""), Write));
}

#[test]
fn a_user_who_is_limited_to_some_keys_cannot_use_the_whole_topic() {
    let who = ann(".*", &[deny(Read, "t secret.#")]);
    assert!(may(&who, key("events", "ann.a"), Write) && !may(&who, key("events", "bob.a"), Write));
    assert!(!may(&who, topic("events"), Write) && may(&who, topic("events"), Read));
    assert!(may(&who, key("t", "open"), Read) && !may(&who, key("t", "secret.a"), Read));
    assert!(!may(&who, topic("t"), Read) && may(&who, topic("t"), Write));
}

#[test]
fn a_key_rule_opens_only_its_keys() {
    let who = ann("", &[allow(Read, "t {client_id}.#"), deny(Read, "t *.secret")]).with_client_id("c");
    assert_eq!(allowed(&who, topic("t")), []);
    assert!(may(&who, key("t", "c.a"), Read) && !may(&who, key("t", "d.a"), Read) && !may(&who, key("u", "c"), Read));
    for (text, expected) in [("c.a.#", [true; 2]), ("c.*", [false, true]), ("c.secret", [false; 2]), ("d", [false; 2])]
    {
        let namespace = HERE;
        let topic = "t";
        let filter = text.as_bytes();
        let constraints =
            [Resource::EveryKey { namespace, topic, filter }, Resource::SomeKey { namespace, topic, filter }];
        assert_eq!(constraints.map(|wish| may(&who, wish, Read)), expected, "{text}");
    }
}

#[test]
fn some_topic_is_writable_unless_denials_cover_all_allowed_names() {
    for (allowed, denied, expected) in [("ab", "a*", false), ("ab*", "a*", false), ("a*", "a", true), ("*", "*", false)]
    {
        let who = ann("", &[allow(Write, allowed), deny(Write, denied), allow(Read, "z")]);
        assert_eq!(may(&who, Resource::SomeTopic, Write), expected, "{allowed} {denied}");
    }
}

#[test]
fn malformed_rules_are_refused() {
    for names in ["", "a\nb", "a\0*", "t #.a", "t ", &"a".repeat(1025)] {
        assert!(allow(Read, names).check().is_err(), "{names:.9}");
    }
    assert!(allow(Delete, "t a").check().is_err());
    assert!(Rule { kind: Kind::Namespace, ..allow(Alter, "a") }.check().is_err());
}
