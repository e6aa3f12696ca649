// SPDX-License-Identifier: Apache-2.0
//! Logins, vhosts, and the guard against foreign web pages.

use super::{add_ann, start};
use crate::node::rights::administer;
use crate::node::tls::{self, file};
use crate::support::process::{Node, TestDir, serve};
use crate::support::web_client::{WebClient, address};

#[test]
fn a_foreign_page_can_do_nothing_and_a_public_name_is_never_guest() {
    let dir = TestDir::new();
    let node = start(&dir, &[("POLYLOG_WEB_ORIGINS", "https://shop.example/ null")]);
    add_ann(&node);
    let clients = || {
        [
            WebClient::connect(&node),
            WebClient::log_in(&node, "guest", "guest"),
            WebClient::log_in(&node, "ann", "secret"),
        ]
    };
    for (name, value, statuses) in [
        ("Origin", "https://evil.example", [403; 3]),
        ("Origin", "https://shop.example.evil.example", [403; 3]),
        ("Origin", "http://shop.example", [403; 3]),
        ("Origin", "http://localhost", [403; 3]),
        ("Origin", "null", [403; 3]),
        ("Sec-Fetch-Site", "cross-site", [403; 3]),
        ("Sec-Fetch-Site", "same-site", [403; 3]),
        ("Host", "rebound.example:7080", [403, 403, 200]),
        ("X-Forwarded-For", "192.0.2.7", [403, 403, 200]),
        ("Origin", "https://shop.example", [200; 3]),
    ] {
        let answers = clients().map(|client| client.with(name, value).ask("GET /topics/t/events"));
        assert_eq!(answers.each_ref().map(|answer| answer.status), statuses, "{name}: {value}");
        let shared = (value == "https://shop.example").then_some(value);
        assert!(answers.iter().all(|answer| answer.header("access-control-allow-origin") == shared));
    }
    let page = |origin| WebClient::connect(&node).with("Origin", origin);
    assert_eq!(page("https://evil.example").ask("POST /queues/q x").error(), "403 foreign_page");
    assert_eq!(WebClient::connect(&node).ok("POST /queues/q/receive")["messages"][0], serde_json::Value::Null);
    let [listed, foreign] = ["https://shop.example", "https://evil.example"].map(|origin| {
        let page = page(origin).with("Access-Control-Request-Method", "POST");
        page.with("Access-Control-Request-Headers", "authorization").ask("OPTIONS /topics/t")
    });
    assert_eq!((listed.status, listed.header("access-control-allow-headers")), (204, Some("authorization")));
    assert_eq!((foreign.status, foreign.header("access-control-allow-origin")), (403, None));
    node.logged(&[("protocol", "web"), ("setting", "web.origins")]);
}

#[test]
fn each_request_has_its_own_user_and_vhost() {
    let dir = TestDir::new();
    let node = start(&dir, &[("POLYLOG_AUTH_REQUIRE_LOGIN", "true")]);
    let bearer = format!("Bearer {}", add_ann(&node));
    administer(&node, "PUT /v1/namespaces/farm");
    let mut client = WebClient::log_in(&node, "ann", "secret");
    assert_eq!(client.ask("POST /topics/t?vhost=farm").error(), "403 denied");
    assert_eq!(client.hear().status, 0, "the connection is of no use to another user");

    administer(&node, r#"PUT /v1/permissions/ann?namespace=farm {"configure":"","write":".*","read":""}"#);
    let mut client = WebClient::log_in(&node, "ann", "secret");
    assert_eq!(["", "?vhost=farm"].map(|query| client.ask(&format!("POST /topics/t{query}")).status), [202, 404]);
    for (authorization, status) in [("Basic !", 401), ("Digest x", 401), ("Basic YW5uOng=", 401), (&*bearer, 202)] {
        client = client.with("Authorization", authorization);
        assert_eq!(client.ask("POST /topics/t").status, status, "{authorization}");
    }
    client.headers.remove("Authorization");
    let answer = client.ask("POST /topics/t");
    assert!(answer.status == 401 && answer.header("www-authenticate").is_some(), "no request inherits a login");
    assert_eq!(client.ask("GET /").status, 200);
}

#[test]
fn a_client_certificate_names_the_user() {
    let dir = TestDir::new();
    let settings = dir.path().join("polylog.toml");
    let [certificate, key, authority] = ["server.pem", "server.key", "ca.pem"].map(file);
    let keys = format!("tls_certificate = {certificate:?}\ntls_key = {key:?}\ntls_client_ca = {authority:?}\n");
    std::fs::write(
        &settings,
        format!("[[web.listener]]\nname = 'tls'\nbind = '127.0.0.1:0'\nrequire_login = true\n{keys}"),
    )
    .unwrap();
    let mut command = serve(&dir.data());
    command.env_remove("POLYLOG_WEB_BIND").env("POLYLOG_CONFIG", settings);
    let node = Node::from(command);
    administer(&node, "PUT /v1/queues/q {}");
    WebClient::over(tls::connect(address(&node), true)).ok("POST /queues/q x");
}
