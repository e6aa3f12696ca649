// SPDX-License-Identifier: Apache-2.0
//! ACLs and permissions as two views of the same grants, and malformed ACLs.

use super::kafka::{
    ANY, LITERAL, MATCH, PREFIXED, TOPIC_DENIED, connect, create_acls, delete_acls, describe_acls, reading, text,
};
use super::{add_user, administer, create, grant, start};
use crate::support::kafka_client::{Client, fetch_request};
use crate::support::process::{Node, polylog};
use serde_json::json;

const DENY: i8 = 2;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;

/// The names in the topic ACLs of `ann`.
fn acl_names(node: &Node, pattern_type: i8, name: Option<&str>) -> Vec<String> {
    let resources = describe_acls(&mut Client::connect(node.kafka), "ann", pattern_type, name).resources;
    resources.iter().map(|resource| resource.resource_name.to_string()).collect()
}

fn cli(node: &Node, words: &str) -> String {
    let output = polylog().args(words.split(' ')).env("POLYLOG_API", node.http.to_string()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn acls_apply_to_an_open_connection_at_once_and_survive_a_kill() {
    let (dir, mut node) = start();
    add_user(&node, "ann");
    create(&node, "topic", "t");
    let fetch = |client: &mut Client| client.call(12, &fetch_request("t", 0)).responses[0].partitions[0].error_code;
    let mut ann = connect(&node, "ann");
    assert_eq!(fetch(&mut ann), TOPIC_DENIED);
    assert_eq!(create_acls(&mut Client::connect(node.kafka), vec![reading("ann", LITERAL, "t")]), [0]);
    assert_eq!(fetch(&mut ann), 0);
    node.kill();
    let node = Node::start(&dir.data());
    let mut ann = connect(&node, "ann");
    assert_eq!(fetch(&mut ann), 0);
    assert_eq!(delete_acls(&mut Client::connect(node.kafka), "ann", ANY).matching_acls.len(), 1);
    assert_eq!(fetch(&mut ann), TOPIC_DENIED);
}

#[test]
fn acls_show_as_a_permission_and_travel_with_the_definitions() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    let denial = reading("ann", LITERAL, "b.x").with_permission_type(DENY);
    let acls = vec![reading("ann", LITERAL, "a"), reading("ann", PREFIXED, "b."), denial];
    assert_eq!(create_acls(&mut Client::connect(node.kafka), acls), [0; 3]);
    let shown = administer(&node, "GET /api/permissions/%2F/ann");
    assert_eq!([&shown["configure"], &shown["write"], &shown["read"]], ["", "", r"^a$|^b\."]);
    assert_eq!(shown["polylog_rules"]["not_expressible"], json!([r#"deny read: topic "b.x""#]));
    assert!(cli(&node, "permission list").contains(r#"not expressible: deny read: topic "b.x""#));

    let (_other_dir, other) = start();
    administer(&other, &format!("POST /api/definitions {}", administer(&node, "GET /api/definitions")));
    assert_eq!(administer(&other, "GET /v1/rules"), administer(&node, "GET /v1/rules"));
}

#[test]
fn a_permission_shows_as_acls_that_kafka_cannot_delete() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", r"permission ^$ \.out$ ^(a|b\..*)$ %2F");
    cli(&node, "rule add ann --allow describe,create --topic *");
    cli(&node, "rule remove ann --allow create --topic *");
    assert_eq!(acl_names(&node, ANY, None), ["*", "a", "b."]);
    assert_eq!(acl_names(&node, MATCH, Some("b.x")), ["*", "b."]);
    assert_eq!(acl_names(&node, LITERAL, Some("b.")), [""; 0]);
    assert!(cli(&node, "rule list ann").contains(r#"allow write: topic, not expressible: "\.out$""#));
    let deleted = delete_acls(&mut Client::connect(node.kafka), "ann", ANY).matching_acls;
    assert_eq!(deleted.iter().map(|acl| acl.error_code).collect::<Vec<_>>(), [0, POLICY_VIOLATION, POLICY_VIOLATION]);
    assert_eq!(acl_names(&node, ANY, None), ["a", "b."]);
}

#[test]
fn malformed_acls_and_filters_are_refused_and_change_nothing() {
    let (_dir, node) = start();
    let client = &mut Client::connect(node.kafka);
    let valid = || reading("ann", LITERAL, "t");
    assert_eq!(create_acls(client, vec![reading("", LITERAL, "t"), valid()]), [INVALID_REQUEST, 0]);
    let before = administer(&node, "GET /v1/rules");
    let mut acls = vec![reading("a\u{1b}", LITERAL, "t"), reading("ann", MATCH, "t"), valid().with_resource_type(4)];
    acls.extend(["", "a\nb", "\0", &"t".repeat(2000)].map(|name| reading("ann", PREFIXED, name)));
    acls.extend(["ann", "Group:ann"].map(|principal| valid().with_principal(text(principal))));
    acls.extend(["", "example.org", "10.0.0.0/40"].map(|host| valid().with_host(text(host))));
    for number in [-1, 0, ANY, 99] {
        acls.extend([valid().with_resource_type(number), valid().with_resource_pattern_type(number)]);
        acls.extend([valid().with_operation(number), valid().with_permission_type(number)]);
    }
    assert_eq!(create_acls(client, acls.clone()), vec![INVALID_REQUEST; acls.len()]);
    for pattern_type in [0, 99] {
        assert_eq!(describe_acls(client, "ann", pattern_type, None).error_code, INVALID_REQUEST);
        assert_eq!(delete_acls(client, "ann", pattern_type).error_code, INVALID_REQUEST);
    }
    assert_eq!(administer(&node, "GET /v1/rules"), before);
}
