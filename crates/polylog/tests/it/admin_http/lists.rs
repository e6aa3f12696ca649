// SPDX-License-Identifier: Apache-2.0
//! Filters, orders, exports and selections, in `/v1` and in the console. `conformance/console` has the lists at size.

use super::admin::Broker;
use super::console::Browser;
use crate::support::kafka_client::Client;
use ops::text::query::encoded;
use serde_json::{Value, json};

/// The texts between each `before` and the next quote.
fn attributes(page: &str, before: &str) -> Vec<String> {
    page.split(before).skip(1).map(|rest| rest.split('"').next().unwrap().replace("&amp;", "&")).collect()
}

fn fill(broker: &Broker, topic: &str, partition: u32, count: usize) {
    for _ in 0..count {
        broker.ok(&format!(r#"POST /v1/topics/{topic}/records {{"value":"x","partition":{partition}}}"#));
    }
}

/// The topics `a`, `b` and `c` have 1, 3 and 1 records, and the group `g` has read nothing of `b`.
fn shop() -> Broker {
    let broker = Broker::start();
    for (topic, count) in [("a", 1), ("b", 3), ("c", 1)] {
        broker.ok(&format!(r#"PUT /v1/topics/{topic} {{"partition_count":2}}"#));
        fill(&broker, topic, 1, count);
    }
    broker.ok(r#"POST /v1/groups/g/reset {"to":{"anchor":"start"},"topics":{"b":[]}}"#);
    broker.ok("PUT /v1/queues/q {}");
    broker
}

/// Fetches a list one row at a time.
fn walk(broker: &Broker, plural: &str, query: &str, field: &str) -> Value {
    let mut found = Vec::new();
    let mut after = String::new();
    loop {
        let page = broker.ok(&format!("GET /v1/{plural}?limit=1&{query}{after}"));
        found.extend(page[plural].as_array().unwrap().iter().map(|row| row[field].clone()));
        let Some(cursor) = page["next_after"].as_str() else { return found.into() };
        after = format!("&after={}", encoded(cursor));
    }
}

#[test]
fn every_list_of_the_api_filters_and_sorts_by_each_field_and_refuses_any_other_column() {
    let broker = shop();
    let document = broker.ok("GET /v1/openapi.json");
    let resolve = |schema: &Value| document.pointer(schema["$ref"].as_str()?.trim_start_matches('#'));
    let mut count = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        let get = &methods["get"];
        let Some(answer) = resolve(&get["responses"]["200"]["content"]["application/json"]["schema"]) else { continue };
        if !get["parameters"].as_array().unwrap().iter().any(|parameter| parameter["name"] == "where") {
            // These page through messages, or through a part of one object.
            let is_other = ["/v1/dead-letters/letters", "/v1/topics/{name}"].contains(&path.as_str());
            assert!(answer["properties"]["next_after"].is_null() || is_other, "{path} has pages, but no columns");
            continue;
        }
        let path = path.replace("{name}", "b");
        let row = answer["properties"].as_object().unwrap().values().find_map(|it| resolve(&it["items"])).unwrap();
        for field in row["properties"].as_object().unwrap().keys() {
            broker.ok(&format!("GET {path}?sort={field}&where={field}!="));
        }
        for wrong in ["sort=colour", "where=colour=red"] {
            assert_eq!(broker.status("guest", &format!("GET {path}?{wrong}")), 400, "{path}");
        }
        count += 1;
    }
    assert!(count >= 40, "{count}");
}

#[test]
fn pages_in_any_order_lose_no_row_and_show_only_what_the_user_may_see() {
    let broker = shop();
    assert_eq!(walk(&broker, "topics", "sort=bytes&descending=true", "name"), json!(["b", "c", "a"]));
    assert_eq!(walk(&broker, "topics", "sort=records", "name"), json!(["a", "c", "b"]));
    assert_eq!(walk(&broker, "topics", "where=records=1&where=name!=a", "name"), json!(["c"]));
    assert_eq!(broker.status("guest", "GET /v1/topics?where=records=many"), 400);
    let first = broker.ok("GET /v1/topics?where=records=1&limit=1");
    assert_eq!([&first["total"], &first["matched"]], [3, 2]);
    broker.ok("DELETE /v1/topics/a");
    let after = encoded(first["next_after"].as_str().unwrap());
    assert_eq!(broker.ok(&format!("GET /v1/topics?where=records=1&after={after}"))["topics"][0]["name"], "c");
    broker.add_user("ann", "management", r#"{"configure":"^c$","write":"^c$","read":"^c$"}"#);
    assert_eq!(broker.ok_as("ann", "GET /v1/topics?where=records=3&export=json")["matched"], 0);
    assert_eq!(broker.status("ann", "GET /v1/topics/b/clients"), 404);
    assert_eq!(broker.ok_as("ann", "GET /v1/topics/c/clients")["clients"][0]["by"]["user"], Value::Null);
}

#[test]
fn every_list_behind_the_menu_filters_sorts_and_exports_by_each_shown_column() {
    let broker = shop();
    broker.ok(r#"POST /v1/quotas {"user":"ann","limits":{"queues_max":1}}"#);
    broker.ok(r#"POST /v1/settings {"revision":0,"values":{"log.level":"info"}}"#);
    broker.ok(r#"POST /v1/subjects/s/versions {"schema":"\"int\""}"#);
    broker.ok("POST /v1/traces?queue=q {}");
    let browser = Browser::log_in(&broker.node, "guest");
    let get = |page: &str| browser.get(&broker.node, page);
    let links_in = |page: &str, start: &str| {
        attributes(page.split(start).nth(1).unwrap_or_default().split("</nav>").next().unwrap(), r#"href="/console/"#)
    };
    let mut pages = links_in(&get("").body, r#"<nav aria-label="Pages""#);
    pages.extend(
        ["topic?name=b", "group?name=g", "queue?name=q", "subject?name=s", "exchange?name=amq.topic"]
            .map(str::to_owned),
    );
    let with_tabs = pages.iter().flat_map(|page| match links_in(&get(page).body, r#"<nav class="tabs""#) {
        tabs if tabs.is_empty() => vec![format!("{page}{}", if page.contains('?') { "" } else { "?" })],
        tabs => tabs,
    });
    let mut count = 0;
    for page in with_tabs {
        // With a filter, even an empty list shows the fields of its columns.
        let columns = attributes(&get(&format!("{page}&q=0")).body, r#" name="f."#);
        for column in &columns {
            let shown = get(&format!("{page}&sort={column}&f.{column}=!%3D")).body;
            assert!(shown.contains(r#" name="f."#) && !shown.contains(r#"role="alert""#), "{page}, {column}: {shown}");
        }
        // The message viewer has a search and an export of its own, which `viewer.rs` tests.
        if get(&page).body.contains(r#"name="export""#)
            && !page.ends_with("tab=records")
            && !page.ends_with("tab=messages")
        {
            assert!(get(&format!("{page}&sort=colour")).body.contains("unknown column &quot;colour&quot;"), "{page}");
            assert!(get(&format!("{page}&export=csv")).header("content-disposition").contains(".csv"), "{page}");
        }
        count += columns.len();
    }
    assert!(count >= 190, "{count}");
    broker.ok("PUT /v1/queues/%3D1%2C2 {}");
    let file = get("queues?f.name=1&f.state=idle&export=csv").body;
    let [heading, row] = file.lines().collect::<Vec<_>>()[..] else { panic!("{file}") };
    assert!(heading.starts_with("namespace,name,type,") && row.starts_with("/,\"'=1,2\",classic,"), "{file}");
}

#[test]
fn a_selection_adds_its_losses_up_asks_once_and_names_each_refusal() {
    let broker = shop();
    let node = &broker.node;
    let browser = Browser::log_in(node, "guest");
    let form = "do/delete-topic?several=true&selected=name%3Da&selected=name%3Db";
    assert!(browser.get(node, form).body.contains("This deletes 4 messages."));
    assert_eq!(["confirm=a", "confirm=2"].map(|typed| browser.post(node, form, typed).status), [400, 303]);
    assert_eq!(walk(&broker, "topics", "", "name"), json!(["c"]));
    broker.ok(r#"PUT /v1/exchanges/e {"type":"topic"}"#);
    let page = browser.post(node, "do/delete-exchange?selected=name%3Damq.topic&selected=name%3De", "confirm=2").body;
    assert!(page.contains("Done for 1 of 2. amq.topic: "), "{page}");
    assert_eq!(broker.status("guest", "GET /v1/exchanges/e"), 404);
    for wrong in ["do/delete-topic?several=true", "do/create-key?selected=name%3Dguest"] {
        assert_eq!(browser.get(node, wrong).status, 400, "{wrong}");
    }
}

#[test]
fn a_skip_passes_one_record_of_one_partition_even_behind_a_marker_and_only_once() {
    let broker = shop();
    let node = &broker.node;
    let mut producer = Client::connect(node.kafka);
    producer.open_transaction("till", "b", &[b"aborted"]);
    broker.ok("POST /v1/transactions/till/abort");
    fill(&broker, "b", 0, 2);
    let bad = broker.ok("GET /v1/topics/b/records")["records"][0]["offset"].as_u64().unwrap();
    assert!(bad > 0);
    let browser = Browser::log_in(node, "guest");
    let links = attributes(&browser.get(node, "group?name=g").body, r#"href="/console/"#);
    let form = links.iter().find(|link| link.starts_with("do/skip-record") && link.contains("partition=0")).unwrap();
    assert!(browser.get(node, form).body.contains("This skips 1 message."));
    let filled = "topic=b&partition=0&offset=0&counted=b%260%260%26&confirm=g";
    assert_eq!([(); 2].map(|()| browser.post(node, form, filled).status), [303, 409]);
    let offsets = &broker.ok("GET /v1/groups/g")["offsets"];
    assert_eq!([&offsets[0]["committed_offset"], &offsets[1]["committed_offset"]], [bad + 1, 0]);
}

#[test]
fn a_topic_names_its_writer_and_its_group_although_other_groups_lag_more() {
    let broker = shop();
    for number in 0..25 {
        broker.ok(&format!(r#"POST /v1/groups/other{number}/reset {{"to":{{"anchor":"start"}},"topics":{{"b":[]}}}}"#));
    }
    broker.ok(r#"POST /v1/groups/prompt/reset {"to":{"anchor":"end"},"topics":{"a":[]}}"#);
    assert_eq!(walk(&broker, "groups", "topic=a", "group_id"), json!(["prompt"]));
    let browser = Browser::log_in(&broker.node, "guest");
    let page = browser.get(&broker.node, "topic?name=a").body;
    assert!(page.contains(">prompt<") && page.contains("clients?q=guest") && !page.contains("other1"), "{page}");
    assert!(browser.get(&broker.node, "topic?name=b").body.contains("All 26 groups"));
}

#[test]
fn typed_fields_take_units_show_the_stored_values_and_ask_before_a_loss() {
    let broker = shop();
    let node = &broker.node;
    let browser = Browser::log_in(node, "guest");
    let set = || broker.ok("GET /v1/topics/b")["settings"]["set"].clone();
    let configure = |form| browser.post(node, "do/configure-topic?name=b", form);
    assert!(configure("retention.ms=7&retention.ms.unit=ms").body.contains("This deletes 3 messages."));
    configure("retention.ms=7&retention.ms.unit=d&retention.bytes=-1&retention.bytes.unit=GiB&cleanup.policy=");
    assert_eq!(set(), json!({ "retention.ms": "604800000", "retention.bytes": "-1" }));
    let query = attributes(&browser.get(node, "topic?name=b").body, "/do/configure-topic").remove(0);
    let form = format!("do/configure-topic{query}");
    assert!(browser.get(node, &form).body.contains(r#"name="retention.ms" value="7""#));
    browser.post(node, &form, "retention.ms=&retention.bytes=-1");
    assert_eq!(set(), json!({ "retention.bytes": "-1" }));
}

#[test]
fn the_broker_knows_every_typed_field_and_the_quota_form_has_every_measure() {
    let broker = shop();
    let node = &broker.node;
    let browser = Browser::log_in(node, "guest");
    for (action, fixed) in [
        ("create-topic", ""),
        ("create-queue", "type=quorum&x-dead-letter-exchange=2e"),
        ("set-policy", "pattern=none&target=all"),
        ("set-quota", "namespace=<default>"),
    ] {
        let page = browser.get(node, &format!("do/{action}")).body;
        for option in page.split(r#"<div title=""#).skip(1) {
            let name = option.split('"').next().unwrap();
            let choice = attributes(option, r#"<option value=""#).pop();
            let value = match choice {
                Some(unit) if option.contains(".unit") => format!("9{}", if unit == "d" { "h" } else { "MiB" }),
                Some(choice) => choice.replace("-dlx", ""),
                None => if option.contains(r#"type="number""#) { "9" } else { "e" }.to_owned(),
            };
            let fixed = if name == "x-max-priority" { "type=classic" } else { fixed };
            let done = browser.post(node, &format!("do/{action}"), &format!("name={name}&{name}={value}&{fixed}"));
            assert_eq!(done.status, 303, "{name}: {}", done.body);
        }
    }
    let limits = &broker.ok("GET /v1/quotas")["quotas"][0]["limits"];
    assert!(kernel::auth::quotas::Measure::ALL.iter().all(|measure| limits[measure.name()].is_number()), "{limits}");
}
