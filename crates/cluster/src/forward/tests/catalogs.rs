// SPDX-License-Identifier: Apache-2.0
//! Replicas of the catalog, and the rights of forwarded commands.

use super::rig::{NODES, Rig, declare, publish};
use crate::forward::{Config, Event, Message, Router};
use kernel::api::error::PublishError;
use kernel::auth::access::SUPERUSER;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Namespace, UserDefinition};
use kernel::auth::registry::{self, Change};
use kernel::auth::{ACCESS, Action, Caller, Kind, Names, Principal, Rule};
use kernel::{Command, Reply};
use model::{NamespaceId, NodeId, ShardId, TopicId};
use proptest::prelude::*;

const HERE: NamespaceId = NamespaceId::DEFAULT;
const DENIED: Reply = Reply::Published(Err(PublishError::Denied));

fn change(changes: &[Change]) -> (ShardId, Command) {
    (ShardId::META, Command::Coordinator { which: ACCESS, input: registry::ask(&[], changes) })
}

fn user(name: &str, tags: &[&str]) -> Change {
    let tags = tags.iter().map(|tag| (*tag).into()).collect();
    (AuthEntryKey::User(name.into()), Some(AuthEntry::User(UserDefinition { tags, ..UserDefinition::default() })))
}

fn namespace(name: &str) -> Change {
    (AuthEntryKey::Namespace(name.into()), Some(AuthEntry::Namespace(Namespace::default())))
}

fn may_write(user: &str) -> Rule {
    Rule::allow(user, Action::Write, Kind::Topic, Names::Any)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn every_replica_equals_the_owners_catalog(steps in prop::collection::vec((0..12, 0..3u8), 0..1200)) {
        let mut rig = Rig::new();
        let admin = rig.client(0);
        for (kind, number) in steps {
            let name = &number.to_string();
            let topic = TopicId::from_random([number; 16]);
            let mut submit = |command| rig.submit(&admin, 0, command);
            match kind {
                0 => submit(declare(number)),
                1 => submit((ShardId::META, Command::DeleteTopic { topic })),
                2 => submit(change(&[user(name, &[]), may_write(name).put(HERE)])),
                3 => submit(change(&[(user(name, &[]).0, None)])),
                4 => submit(change(&[namespace(name)])),
                5 => submit(change(&[(namespace(name).0, None)])),
                6 => submit(change(&[may_write(name).remove(HERE)])),
                7 => rig.cut(0, usize::from(number)),
                8 | 9 => drop(rig.turn(0)),
                10 => rig.run(),
                _ => {
                    rig.heal();
                    for node in 1..NODES {
                        prop_assert_eq!(rig.catalogs[node].snapshot(), rig.catalogs[0].snapshot());
                        prop_assert_eq!(rig.catalogs[node].access.home_shards(), rig.catalogs[0].access.home_shards());
                    }
                }
            }
        }
    }
}

#[test]
fn a_change_is_answered_once_every_peer_has_it_or_the_time_is_up() {
    for (command, is_patient) in [(declare(1), true), (change(&[user("ann", &[])]), true), (declare(1), false)] {
        let mut rig = Rig::new();
        let client = rig.client(1);
        rig.slow.insert((0, 2));
        rig.submit(&client, 1, command);
        rig.run();
        assert_eq!(rig.events(&client), []);
        if is_patient {
            rig.slow.clear()
        } else {
            rig.pass_ms(3_000)
        }
        rig.run();
        assert_eq!(rig.events(&client).len(), 1);
        assert_eq!(rig.catalogs[2].snapshot() == rig.catalogs[1].snapshot(), is_patient);
        assert_eq!(rig.routers[0].stats().unconfirmed, u64::from(!is_patient));
    }
}

#[test]
fn an_update_holds_only_the_change() {
    let mut rig = Rig::new();
    let admin = rig.client(0);
    rig.topic();
    rig.ask(&admin, change(&[user("ann", &[]), user("bob", &[])]));
    rig.slow.insert((0, 2));
    rig.submit(&admin, 1, change(&[user("cy", &[])]));
    rig.run();
    let Ok(Message::Catalog { update, .. }) = Message::decode(&rig.links[&(0, 2)][0]) else { panic!() };
    assert_eq!((update.topics.len(), update.entries.len()), (0, 1));
}

#[test]
fn late_messages_of_a_replaced_owner_change_nothing() {
    let mut rig = Rig::new();
    rig.cut(0, 2);
    rig.connect(0, 2);
    let late = rig.links[&(0, 2)].clone();
    rig.close(0);
    rig.open(0, 1);
    rig.run();
    let [at, _] = rig.topic();
    rig.links.insert((0, 2), late);
    rig.run();
    assert_eq!((rig.catalogs[2].topic_count(), rig.stored(at)), (1, Vec::new()));
}

#[test]
fn a_shard_on_a_new_node_serves_its_namespace_only_after_the_access_tables_have_arrived() {
    let mut rig = Rig::new();
    let admin = rig.client(0);
    rig.ask(&admin, change(&[namespace("shop")]));
    let shop = rig.catalogs[0].access.namespace("shop").unwrap().clone();
    rig.close(1);
    (0..2).for_each(|peer| rig.cut(peer, 2));
    rig.routers[2] = Router::new(Config::new(NodeId(2), 2), &[]);
    rig.open(1, 2);
    let client = rig.client_as(2, Principal::Anonymous, shop.id);
    rig.submit(&client, 1, (shop.shard, declare(1).1));
    rig.run();
    assert_eq!((rig.events(&client), rig.routers[2].is_ready()), (Vec::new(), false));
    rig.heal();
    assert!(matches!(rig.events(&client)[..], [Event::Reply(_, Reply::Declared(Ok(_)))]));
    assert!(rig.routers[2].is_ready() && rig.catalogs[0].by_name(&client.ctx, "1").is_some());
}

#[test]
fn an_owner_with_older_access_tables_than_the_sender_waits_for_the_newer_ones() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let admin = rig.client(0);
    rig.ask(&admin, change(&[user("ann", &[]), may_write("ann").put(HERE)]));
    let ann = rig.client_as(2, rig.catalogs[2].access.visitor(HERE, "ann").unwrap(), HERE);
    rig.ask(&ann, publish(at, 1));
    rig.cut(0, 1);
    rig.ask(&admin, change(&[may_write("ann").remove(HERE)]));
    rig.submit(&ann, 2, publish(at, 2));
    rig.run();
    assert_eq!(rig.events(&ann), []);
    rig.heal();
    assert!(matches!(&rig.events(&ann)[..], [Event::Reply(_, reply)] if *reply == DENIED));
    assert_eq!(rig.stored(at), [1]);
}

#[test]
fn the_owner_takes_rights_from_its_own_tables_unless_a_head_has_lifted_the_checks() {
    let mut rig = Rig::new();
    let [_, at] = rig.topic();
    let admin = rig.client(0);
    rig.ask(&admin, change(&[user("ann", &[SUPERUSER])]));
    let demoted = rig.catalogs[2].access.principal(HERE, "ann").unwrap();
    rig.ask(&admin, change(&[user("ann", &[])]));
    let unknown = Principal::with_rules("bob", [may_write("bob")]);
    for (principal, is_denied) in [(demoted.clone(), true), (unknown, true), (demoted.unchecked(), false)] {
        let client = rig.client_as(2, principal, HERE);
        assert_eq!(rig.ask(&client, publish(at, 1)) == DENIED, is_denied);
    }
}

#[test]
fn a_caller_keeps_its_address_and_its_client_id() {
    let mut rig = Rig::new();
    let admin = rig.client(0);
    rig.ask(&admin, change(&[user("ann", &[]), may_write("ann").put(HERE)]));
    let plain = rig.catalogs[2].access.principal(HERE, "ann").unwrap();
    let ann = plain.clone().with_address([10, 0, 0, 7].into()).with_client_id("sensor");
    let caller: Caller = borsh::from_slice(&borsh::to_vec(&Caller::of(&ann)).unwrap()).unwrap();
    assert_eq!(caller.principal(&rig.catalogs[1].access, HERE), ann);
    assert_ne!(plain, ann);
}
