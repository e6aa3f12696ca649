// SPDX-License-Identifier: Apache-2.0
//! Dead letters of three protocols, and the jobs that redrive, discard and move messages through crashes.

use super::admin::Broker;
use crate::node::cluster_members::{cli, column};
use crate::support::kafka_client::{Client, produce_request};
use crate::support::process::{Node, TestDir, serve, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::s3::memory::MemoryBucket;
use head_rocketmq::remoting::wire::stored;
use model::batch::{self, NewRecord, Numbering};
use model::compression::Compression;
use serde_json::{Value, json};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant, UNIX_EPOCH};

const PUT_TOPIC: i32 = 17;
const SEND_BACK: i32 = 36;
const PUT_GROUP: i32 = 200;

fn ready(broker: &Broker, queue: &str) -> u64 {
    broker.ok(&format!("GET /v1/queues/{queue}"))["ready"].as_u64().unwrap()
}

/// Declares a queue whose dead letters go to the queue `dead`.
fn declare(broker: &Broker, name: &str, mut arguments: Value) {
    broker.ok("PUT /v1/queues/dead {}");
    (arguments["x-dead-letter-exchange"], arguments["x-dead-letter-routing-key"]) = ("".into(), "dead".into());
    broker.ok(&format!("PUT /v1/queues/{name} {}", json!({ "arguments": arguments })));
}

fn publish(broker: &Broker, queue: &str, payloads: &[&str]) {
    for payload in payloads {
        broker.ok(&format!("POST /v1/messages {}", json!({ "key": queue, "payload": payload })));
    }
}

fn reject_all(broker: &Broker, queue: &str) {
    let expected = ready(broker, "dead") + ready(broker, queue);
    until(|| {
        broker.ok(&format!(r#"POST /v1/queues/{queue}/take {{"count":10000,"settlement":"reject"}}"#));
        ready(broker, "dead") == expected
    });
}

/// Acknowledges all messages, and returns their bodies.
fn drain(broker: &Broker, queue: &str) -> Vec<String> {
    let mut bodies = Vec::new();
    while ready(broker, queue) > 0 {
        let taken = broker.ok(&format!(r#"POST /v1/queues/{queue}/take {{"count":10000,"settlement":"ack"}}"#));
        bodies.extend(each(&taken["messages"], "/payload/data").iter().map(|it| it.as_str().unwrap().to_owned()));
    }
    bodies
}

fn each(rows: &Value, pointer: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row.pointer(pointer).unwrap().clone()).collect()
}

fn ended(broker: &Broker, id: &Value) -> Value {
    until(|| broker.ok(&format!("GET /v1/jobs/{id}"))["state"] != "running");
    broker.ok(&format!("GET /v1/jobs/{id}"))
}

fn start(broker: &Broker, user: &str, path: &str, body: &Value) -> Value {
    broker.ok_as(user, &format!("POST /v1/{path} {body}"))["job"]["id"].take()
}

/// Runs a job to its end, and returns the counts by result.
fn run(broker: &Broker, verb: &str, body: &Value) -> Value {
    let mut job = ended(broker, &start(broker, "guest", &format!("dead-letters/{verb}"), body));
    assert_eq!(job["state"], "done", "{job}");
    job["outcomes"].take()
}

fn reasons(broker: &Broker) -> Value {
    let sources = broker.ok("GET /v1/dead-letters")["sources"].take();
    sources.as_array().unwrap().iter().map(|it| json!([it["name"], it["reasons"]])).collect()
}

/// Fills the queue `dead` with numbered letters of the queue `tasks`, and returns their bodies.
fn many_letters(broker: &Broker, count: usize) -> Vec<String> {
    declare(broker, "tasks", json!({}));
    let mut client = Client::connect(broker.node.kafka);
    client.make_topic("feed");
    broker.ok(r##"POST /v1/exchanges/feed/bindings {"destination":"tasks","key":"#"}"##);
    let bodies: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    client.produce("feed", &bodies.iter().map(String::as_bytes).collect::<Vec<_>>());
    until(|| ready(broker, "tasks") == count as u64);
    reject_all(broker, "tasks");
    bodies
}

#[test]
fn a_queues_letter_returns_as_first_published_and_stays_after_three_redrives() {
    let broker = Broker::start();
    declare(&broker, "tasks", json!({ "x-max-priority": 5 }));
    declare(&broker, "late", json!({ "x-message-ttl": 0 }));
    publish(&broker, "tasks", &["a"]);
    reject_all(&broker, "tasks");
    publish(&broker, "late", &["b", "c"]);
    publish(&broker, "dead", &["alive"]);
    until(|| ready(&broker, "dead") == 4);
    assert_eq!(reasons(&broker), json!([["dead", { "expired": 2, "rejected": 1 }]]));
    let page = broker.ok("GET /v1/dead-letters/letters?queue=dead&reason=expired&limit=1");
    assert_eq!((each(&page["letters"], "/excerpt"), &page["next_after"]), (vec![json!("b")], &json!("0:2")));
    let rejected = json!({ "queue": "dead", "reason": "rejected" });
    for _ in 0..3 {
        assert_eq!(run(&broker, "redrive", &rejected), json!({ "sent": 1 }));
        let message = broker.ok("POST /v1/queues/tasks/take {}")["messages"][0].take();
        assert_eq!((&message["key"], &message["properties"]["headers"]["x-death"]), (&json!("tasks"), &Value::Null));
        reject_all(&broker, "tasks");
    }
    assert_eq!(run(&broker, "redrive", &rejected), json!({ "too_many_redrives": 1 }));
    let (code, text) = cli(&broker.node, "dead-letters redrive --queue dead --reason rejected --force --yes");
    assert!(code == 0 && text.contains("1 sent"), "{text}");
    // These letters expire again at once, and return behind the job's end.
    assert_eq!(run(&broker, "redrive", &json!({ "queue": "dead", "rate": 5 })), json!({ "sent": 2 }));
    until(|| ready(&broker, "dead") == 3);
    let offsets = each(&broker.ok("GET /v1/dead-letters/letters?queue=dead")["letters"], "/offset");
    assert_eq!(
        run(&broker, "discard", &json!({ "queue": "dead", "offsets": [offsets[1]] })),
        json!({ "discarded": 1 })
    );
    assert_eq!(cli(&broker.node, "queue move dead tasks --yes").0, 0);
    assert_eq!(drain(&broker, "tasks"), ["a", "alive", "b"]);
    assert_eq!(broker.node.stat(r#"polylog_job_messages_total{result="discarded"}"#), 1);
}

#[test]
fn a_letter_stays_if_its_destination_is_deleted_or_full() {
    let broker = Broker::start();
    for (name, arguments) in [("gone", json!({})), ("small", json!({ "x-max-length": 1 }))] {
        declare(&broker, name, arguments);
        for payload in ["a", "b"] {
            publish(&broker, name, &[payload]);
            reject_all(&broker, name);
        }
    }
    broker.ok("DELETE /v1/queues/gone");
    let preview = broker.ok(r#"POST /v1/dead-letters/redrive {"queue":"dead","dry_run":true}"#)["preview"].take();
    assert_eq!(each(&preview["plan"], "/outcome"), ["no_destination", "sent"]);
    assert_eq!(preview["warnings"], json!(["no_consumer", "may_not_fit"]));
    let job = ended(&broker, &start(&broker, "guest", "dead-letters/redrive", &json!({ "queue": "dead" })));
    assert_eq!(each(&job["results"], "/outcome"), ["no_destination", "sent", "full"]);
    assert_eq!(each(&job["results"], "/offset"), [0, 2, 3]);
    assert_eq!([drain(&broker, "small"), drain(&broker, "dead")], [vec!["a"], vec!["a", "b", "b"]]);
}

#[test]
fn one_user_cannot_take_all_running_jobs_of_a_namespace() {
    let broker = Broker::start();
    let queues = ["a", "b", "c", "d", "e", "f", "g"];
    let mut client = Client::connect(broker.node.kafka);
    client.make_topic("feed");
    broker.ok("PUT /v1/queues/out {}");
    for queue in queues {
        broker.ok(&format!("PUT /v1/queues/{queue} {{}}"));
        broker.ok(&format!("POST /v1/exchanges/feed/bindings {}", json!({ "destination": queue, "key": "#" })));
    }
    client.produce("feed", &[&b"slow"[..]; 200]);
    until(|| queues.iter().all(|queue| ready(&broker, queue) == 200));
    let outcomes = queues.map(|queue| {
        let job = json!({ "to": "out", "rate": 1 });
        rig::http::call(Some(broker.node.http), &format!("POST /v1/queues/{queue}/move"), &job.to_string())
    });
    assert!(outcomes[..6].iter().all(Result::is_ok), "{outcomes:?}");
    assert!(outcomes[6].as_ref().is_err_and(|error| error.to_string().contains("6 of the 8 running jobs")));
}

#[test]
fn a_job_resumes_after_each_kill_and_every_message_arrives_once() {
    let mut broker = Broker::start();
    let bodies = many_letters(&broker, 3_000);
    let source = broker.ok("GET /v1/dead-letters")["sources"][0].take();
    assert!(source["count"] == 3_000 && source["sample_count"].as_u64().unwrap() < 3_000, "{source}");
    // The letters are on the disk after a stop.
    assert_eq!(broker.node.terminate(), 0);
    broker.node = Node::start(&broker.dir.data());
    let id = start(&broker, "guest", "dead-letters/redrive", &json!({ "queue": "dead", "rate": 1_000 }));
    for count in [1, 700, 1_400] {
        until(|| ready(&broker, "tasks") >= count);
        broker.node.kill();
        broker.node = Node::start(&broker.dir.data());
    }
    assert_eq!(ended(&broker, &id)["outcomes"], json!({ "sent": 3_000 }));
    assert_eq!((drain(&broker, "tasks"), ready(&broker, "dead")), (bodies, 0));
}

#[test]
fn another_node_finishes_the_job_of_a_killed_node() {
    let bucket = MemoryBucket::with(Default::default());
    let dir = TestDir::new();
    let member = |name: &str| {
        let mut command = serve(&dir.path().join(name));
        command.args(["--storage", "bucket", "--shards", "1"]).envs(bucket.env());
        command.env("POLYLOG_CLUSTER_DEAD_AFTER_MS", "30s");
        Node::from(command)
    };
    let mut owner = member("a");
    let broker = Broker { node: member("b"), dir: TestDir::new() };
    let bodies = many_letters(&broker, 300);
    until(|| column(&broker.node, "shards", "node") == json!([0]));
    let id = start(&broker, "guest", "dead-letters/redrive", &json!({ "queue": "dead", "rate": 100 }));
    until(|| ready(&broker, "tasks") > 0);
    assert_eq!([&owner, &broker.node].map(|node| node.stat("polylog_jobs_running")), [1, 0]);
    owner.kill();
    until(|| broker.node.stat(r#"polylog_job_messages_total{result="sent"}"#) > 0);
    assert_eq!(ended(&broker, &id)["outcomes"], json!({ "sent": 300 }));
    assert_eq!(drain(&broker, "tasks"), bodies);
}

#[test]
fn a_job_has_its_owners_current_rights_and_no_other_user_sees_the_job() {
    let broker = Broker::start();
    many_letters(&broker, 200);
    let grant = |write: &str, read: &str| json!({ "configure": "^$", "write": write, "read": read }).to_string();
    broker.add_user("stranger", "management", &grant("^own", "^own"));
    broker.add_user("ann", "management", &grant("^$", "^dead$"));
    assert_eq!(broker.ok_as("stranger", "GET /v1/dead-letters"), json!({ "sources": [], "unsearched_count": 0 }));
    for request in ["GET /v1/dead-letters/letters?queue=dead", r#"POST /v1/dead-letters/discard {"queue":"dead"}"#] {
        assert_eq!(broker.status("stranger", request), 403);
    }
    for to in ["tasks", "absent"] {
        assert_eq!(broker.status("ann", &format!(r#"POST /v1/queues/dead/move {{"to":"{to}"}}"#)), 403);
    }
    let redrive = |rate: u32| start(&broker, "ann", "dead-letters/redrive", &json!({ "queue": "dead", "rate": rate }));
    assert_eq!(ended(&broker, &redrive(10_000))["outcomes"], json!({ "denied": 200 }));

    broker.ok(&format!("PUT /v1/permissions/ann {}", grant("^tasks$", "^dead$")));
    let id = redrive(1);
    assert_eq!(broker.status("guest", r#"POST /v1/dead-letters/discard {"queue":"dead"}"#), 409);
    assert_eq!(broker.ok_as("stranger", "GET /v1/jobs")["jobs"], json!([]));
    assert_eq!(broker.status("stranger", &format!("POST /v1/jobs/{id}/cancel")), 404);
    assert_eq!(broker.ok_as("ann", &format!("POST /v1/jobs/{id}/cancel"))["state"], "cancelled");
    assert_eq!(broker.status("ann", &format!("POST /v1/jobs/{id}/cancel")), 409);

    let id = redrive(5);
    until(|| ready(&broker, "tasks") > 2);
    broker.ok(&format!("PUT /v1/permissions/ann {}", grant("^tasks$", "^$")));
    let job = ended(&broker, &id);
    assert!(job["state"] == "failed" && job["error"].as_str().unwrap().contains("permission"), "{job}");
    assert_eq!(ready(&broker, "tasks") + ready(&broker, "dead"), 200);
}

#[test]
fn kafkas_letters_return_to_their_partition_and_wait_no_longer() {
    let mut broker = Broker::start();
    broker.ok(r#"PUT /v1/topics/orders {"partition_count":2}"#);
    broker.ok("PUT /v1/topics/lost {}");
    let record = |body: &'static str, headers: &[(&'static str, &'static str)]| NewRecord {
        timestamp_ms: UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
        key: None,
        value: Some(body.into()),
        headers: headers.iter().map(|(name, value)| ((*name).into(), Some((*value).into()))).collect(),
    };
    let spring = [
        ("trace", "t"),
        ("kafka_dlt-original-topic", "orders"),
        ("kafka_dlt-original-partition", "\0\0\0\x01"),
        ("kafka_dlt-exception-fqcn", "a.Oops"),
    ];
    let records = [
        record("connect", &[("__connect.errors.topic", "orders"), ("__connect.errors.partition", "1")]),
        record("spring", &spring),
        record("plain", &[]),
        record("tired", &[("__dlq.errors.topic", "orders"), ("polylog-redrives", "3")]),
        record("orphan", &[("__dlq.errors.topic", "deleted")]),
    ];
    let mut produce = produce_request("lost", &[b""]);
    produce.topic_data[0].partition_data[0].records = Some(batch::build(&records, Numbering::NONE).bytes().clone());
    assert_eq!(Client::connect(broker.node.kafka).call(9, &produce).responses[0].partition_responses[0].error_code, 0);
    assert_eq!(reasons(&broker), json!([["lost", { "a.Oops": 1, "given_up": 3 }]]));
    broker.add_user("ann", "management", r#"{"configure":"^$","write":"^$","read":"^lost$"}"#);
    let id = start(&broker, "ann", "dead-letters/redrive", &lost());
    assert_eq!(ended(&broker, &id)["outcomes"], json!({ "denied": 3, "too_many_redrives": 1 }));
    assert_eq!(
        run(&broker, "redrive", &json!({ "topic": "lost", "destinations": ["orders"], "reason": "a.Oops" })),
        json!({ "sent": 1 })
    );
    broker.node.kill();
    broker.node = Node::start(&broker.dir.data());
    let outcomes = run(&broker, "redrive", &lost());
    assert_eq!(outcomes, json!({ "sent": 1, "too_many_redrives": 1, "no_destination": 1 }));
    let copies = broker.ok("GET /v1/topics/orders/records?partition=1")["records"].take();
    assert_eq!(each(&copies, "/value/data"), ["spring", "connect"]);
    assert_eq!(each(&copies[0]["headers"], "/name"), ["trace", "polylog-redrives"]);
    assert_eq!(run(&broker, "discard", &json!({ "topic": "lost" })), json!({ "discarded": 2 }));
    assert_eq!(reasons(&broker), json!([]));
}

/// Appends one batch to the topic `lost`. Each record has a numbered key, a body of this size, and dies of `orders`.
fn lose(broker: &Broker, keys: std::ops::Range<u32>, body_bytes: usize, compression: Option<Compression>) {
    for name in ["orders", "lost"] {
        assert!(matches!(broker.status("guest", &format!("PUT /v1/topics/{name} {{}}")), 204 | 409));
    }
    let record = |key: u32| NewRecord {
        timestamp_ms: UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
        key: Some(key.to_string().into()),
        value: Some(vec![0; body_bytes].into()),
        headers: vec![("__dlq.errors.topic".into(), Some("orders".into()))],
    };
    let mut built = batch::build(&keys.map(record).collect::<Vec<_>>(), Numbering::NONE);
    if let Some(compression) = compression {
        built = batch::compressed(&built, compression).unwrap();
    }
    let mut produce = produce_request("lost", &[b""]);
    produce.topic_data[0].partition_data[0].records = Some(built.bytes().clone());
    assert_eq!(Client::connect(broker.node.kafka).call(9, &produce).responses[0].partition_responses[0].error_code, 0);
}

fn lost() -> Value {
    json!({ "topic": "lost", "destinations": ["orders", "deleted"] })
}

#[test]
fn a_forged_header_sends_no_letter_to_a_topic_that_the_operator_has_not_named() {
    let broker = Broker::start();
    lose(&broker, 0..1, 1, None);
    broker.ok("PUT /v1/topics/payouts {}");
    let forged = |header: &'static str| NewRecord {
        timestamp_ms: UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
        key: None,
        value: None,
        headers: vec![(header.into(), Some("payouts".into())), (header.into(), Some("orders".into()))],
    };
    let headers = ["kafka_dlt-original-topic", "kafka_original-topic", "__connect.errors.topic", "__dlq.errors.topic"];
    let forged = batch::build(&headers.map(forged), Numbering::NONE);
    let mut produce = produce_request("lost", &[b""]);
    produce.topic_data[0].partition_data[0].records = Some(forged.bytes().clone());
    Client::connect(broker.node.kafka).call(9, &produce);
    let payouts = || broker.ok("GET /v1/topics/payouts")["partitions"][0]["end_offset"].take();

    assert_eq!(broker.status("guest", r#"POST /v1/dead-letters/redrive {"topic":"lost","force":true}"#), 400);
    assert_eq!((run(&broker, "redrive", &lost()), payouts()), (json!({ "sent": 1 }), json!(0)));
    cli(&broker.node, "dead-letters redrive --topic lost --destination payouts --yes");
    assert_eq!(payouts(), 4);

    // A queue's letter goes back by the broker's own record of its death, which no header replaces.
    declare(&broker, "tasks", json!({}));
    let headers = json!({ "x-death": [{ "queue": "tasks", "reason": "rejected" }], "x-first-death-queue": "tasks" });
    let message = json!({ "key": "dead", "payload": "x", "properties": { "headers": headers } });
    broker.ok(&format!("POST /v1/messages {message}"));
    assert_eq!(broker.status("guest", r#"POST /v1/dead-letters/redrive {"queue":"dead"}"#), 409);
}

fn returned_keys(broker: &Broker) -> Vec<Value> {
    each(&broker.ok(r#"POST /v1/search {"topic":"orders","value_bytes_max":1}"#)["messages"], "/key/data")
        .into_iter()
        .rev()
        .collect()
}

#[test]
fn a_redrive_that_a_quota_interrupts_sends_each_letter_once() {
    let broker = Broker::start();
    (0..8).for_each(|key| lose(&broker, key..key + 1, 20_000, None));
    broker.add_user("ann", "management", r#"{"configure":"^$","write":"^orders$","read":"^lost$"}"#);
    broker.ok(r#"POST /v1/quotas {"user":"ann","limits":{"in_bytes_per_s":2000}}"#);
    let id = start(&broker, "ann", "dead-letters/redrive", &lost());
    let job = || broker.ok(&format!("GET /v1/jobs/{id}"));
    until(|| job()["error"].is_string());
    let sent_count = returned_keys(&broker).len();
    assert!((1..8).contains(&sent_count) && job()["outcomes"] == json!({ "sent": sent_count }), "{}", job());
    assert_eq!(reasons(&broker), json!([["lost", { "given_up": 8 - sent_count }]]));
    broker.ok(r#"POST /v1/quotas {"user":"ann","limits":{"in_bytes_per_s":null}}"#);
    assert_eq!(ended(&broker, &id)["outcomes"], json!({ "sent": 8 }));
    assert_eq!(returned_keys(&broker), ["0", "1", "2", "3", "4", "5", "6", "7"]);
}

#[test]
fn a_topics_reader_is_audited_and_cannot_discard_and_force_undoes_a_discard() {
    let broker = Broker::start();
    lose(&broker, 0..100, 1, None);
    let grant = |configure: &str| json!({ "configure": configure, "write": "^$", "read": "^lost$" }).to_string();
    broker.add_user("ann", "management", &grant("^$"));
    broker.ok_as("ann", "GET /v1/dead-letters/letters?topic=lost");
    until(|| each(&broker.ok("GET /v1/audit?kind=view&user=ann")["entries"], "/object") == ["topic lost"]);
    assert_eq!(broker.status("ann", r#"POST /v1/dead-letters/discard {"topic":"lost"}"#), 403);

    broker.ok(&format!("PUT /v1/permissions/ann {}", grant("^lost$")));
    let id = start(&broker, "ann", "dead-letters/discard", &json!({ "topic": "lost", "rate": 5 }));
    until(|| broker.ok(&format!("GET /v1/jobs/{id}"))["finished_count"] != 0);
    broker.ok(&format!("PUT /v1/permissions/ann {}", grant("^$")));
    let job = ended(&broker, &id);
    assert_eq!(job["state"], "failed");
    assert_eq!(reasons(&broker), json!([["lost", { "given_up": 100 - job["finished_count"].as_u64().unwrap() }]]));

    assert_eq!(broker.status("guest", r#"POST /v1/dead-letters/redrive {"topic":"lost","offsets":[0]}"#), 409);
    let forced = json!({ "topic": "lost", "destinations": ["orders"], "offsets": [0], "force": true });
    assert_eq!((run(&broker, "redrive", &forced), returned_keys(&broker)), (json!({ "sent": 1 }), vec![json!("0")]));
}

/// Kills the broker, and leaves it a batch that no reader can decompress, as versions before 0.3.0 accepted it.
///
/// Adding CRC-32C's own polynomial to the gzip header changes neither the batch's checksum nor that of its frame.
fn damage_gzip_in_wal(broker: &mut Broker) {
    const GZIP_HEADER: [u8; 8] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0];
    const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
    broker.node.kill();
    let mut damaged_count = 0;
    for slot in std::fs::read_dir(broker.dir.data().join("wal/00")).unwrap() {
        let file = std::fs::File::options().read(true).write(true).open(slot.unwrap().path()).unwrap();
        let mut start = Vec::new();
        (&file).take(512 * 1024).read_to_end(&mut start).unwrap();
        if let Some(at) = start.windows(GZIP_HEADER.len()).position(|bytes| bytes == GZIP_HEADER) {
            let damaged: Vec<u8> = GZIP_HEADER.iter().zip(POLYNOMIAL).map(|(byte, term)| byte ^ term).collect();
            file.write_all_at(&damaged, at as u64).unwrap();
            damaged_count += 1;
        }
    }
    assert_eq!(damaged_count, 1);
}

#[test]
fn a_redrive_inflates_little_at_once_and_passes_an_unreadable_batch() {
    let mut broker = Broker::start();
    lose(&broker, 0..1, 1, None);
    lose(&broker, 1..2, 1 << 10, Some(Compression::Gzip));
    damage_gzip_in_wal(&mut broker);
    // glibc keeps up to 8 MiB of freed buffers in the arena of each thread that happens to run a step of the job.
    // With one arena, the growth shows what the job holds at once.
    broker.node = Node::start_with(&broker.dir.data(), &[("MALLOC_ARENA_MAX", "1")]);
    (2..26).for_each(|key| lose(&broker, key..key + 1, 4 << 20, Some(Compression::Lz4)));
    lose(&broker, 26..27, 1, None);
    let (outcomes, grown_bytes) = broker.growth(|| run(&broker, "redrive", &lost()));
    assert_eq!(
        (outcomes, returned_keys(&broker)),
        (json!({ "sent": 2, "refused": 24 }), vec![json!("0"), json!("26")])
    );
    assert!(grown_bytes < 64 << 20, "{grown_bytes}");
}

#[test]
fn a_job_pauses_where_nothing_matches_but_reads_whole_chunks() {
    let broker = Broker::start();
    lose(&broker, 0..1, 1, None);
    Client::connect(broker.node.kafka).produce("lost", &[&b"plain"[..]; 1_000]);
    lose(&broker, 1..2, 1, None);
    let began = Instant::now();
    assert_eq!(run(&broker, "discard", &json!({ "topic": "lost", "rate": 5 })), json!({ "discarded": 2 }));
    assert!(began.elapsed() >= Duration::from_millis(800), "{:?}", began.elapsed());
}

#[test]
fn rocketmqs_letters_return_to_their_group_alone() {
    let broker = Broker::start();
    let mut client = RocketMqClient::connect(&broker.node);
    client.ok(&request(PUT_TOPIC, "topic=t readQueueNums=1 writeQueueNums=1 perm=6"));
    client.ok(&request(PUT_GROUP, "").with_body(r#"{"groupName":"g"}"#));
    ["a", "b", "c"].into_iter().for_each(|body| client.send("topic=t", "TAGS=paid", body));
    let give_up = |client: &mut RocketMqClient, fields: &str| {
        for found in stored::read(&client.pull(fields).body).unwrap() {
            client.ok(&request(SEND_BACK, "group=g delayLevel=-1").with("offset", found.place.physical_offset));
        }
    };
    give_up(&mut client, "topic=t");
    assert_eq!(reasons(&broker), json!([["%DLQ%g", { "given_up": 3 }]]));
    assert_eq!(run(&broker, "redrive", &json!({ "topic": "%DLQ%g", "offsets": [1] })), json!({ "sent": 1 }));
    give_up(&mut client, "topic=%RETRY%g");
    let letters = broker.ok("GET /v1/dead-letters/letters?topic=%25DLQ%25g")["letters"].take();
    assert_eq!(
        (each(&letters, "/excerpt"), &letters[2]["redrives"]),
        (["a", "c", "b"].map(Value::from).to_vec(), &json!(1))
    );
    assert_eq!(run(&broker, "redrive", &json!({ "topic": "%DLQ%g" })), json!({ "sent": 3 }));
    let mut bodies = |fields: &str| -> Vec<_> {
        stored::read(&client.pull(fields).body).unwrap().into_iter().map(|found| found.message.body).collect()
    };
    assert_eq!([bodies("topic=%RETRY%g"), bodies("topic=t")], [vec!["b", "a", "c", "b"], vec!["a", "b", "c"]]);
    assert_eq!(broker.ok("GET /v1/groups/g")["unfinished"]["dead_letters"], 0);
    let forced = json!({ "topic": "%DLQ%g", "offsets": [0], "force": true });
    assert_eq!((run(&broker, "redrive", &forced), bodies("topic=%RETRY%g").len()), (json!({ "sent": 1 }), 5));
    broker.add_user("ann", "management", r#"{"configure":"^g$","write":"^$","read":"DLQ"}"#);
    assert_eq!(broker.status("ann", r#"POST /v1/dead-letters/discard {"topic":"%DLQ%g"}"#), 403);
}
