// SPDX-License-Identifier: Apache-2.0
//! Creates one object of every kind on real brokers, and checks each answer of `ops::admin::kinds`.

use super::golden::{fixture::Site, kinds::census};
use crate::node::sites::{listener, run, start};
use crate::node::tls::file;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, polylog, serve, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::s3::memory::{MemoryBucket, URL};
use crate::support::stand_in::call;
use crate::support::web_client::WebClient;
use admin_http::heads::kinds::{STORES, kinds_in};
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    IncrementalAlterConfigsRequest, InitProducerIdRequest, ListTransactionsRequest, TransactionalId,
};
use ops::admin::kinds::{Answers, Kind, Outcome};
use std::time::{Duration, Instant};

const ANN: &str = r#""user":"ann""#;
const OWNED: &str = r#""owner":"ann""#;
const SECRETS: &str = r#"{
    "users/ann": {"password": "hidden-word"},
    "webhooks/w": {"full_url": "http://127.0.0.1:1/a-token-hidden-in-here?hidden", "headers": {"a": "hidden"},
        "oauth_client_secret": "hidden"},
    "inbound_webhooks/in": {"secret": "hidden"},
    "links/old": {"remote_password": "hidden"},
    "alert_channels/team": {"url": "http://127.0.0.1:1/hidden"}
}"#;

/// The steps that create an object, the step that looks for it, a part of that answer, and a part of its audit row.
/// An object belongs to the user `ann` and to the topic `t` wherever its kind allows. Every secret says `hidden`.
fn sample(kind: Kind) -> [&'static str; 4] {
    match kind {
        Kind::Setting => [
            r#"POST settings {"revision":0,"values":{"history.bytes_max":"9MiB"}}"#,
            "GET settings/diff?from=0",
            "9MiB",
            "setting history",
        ],
        Kind::Namespace => {
            [r#"PUT namespaces/%2F {"description":"the shop"}"#, "GET namespaces", "the shop", "vhost /"]
        }
        Kind::User => [
            r#"PUT users/ann {"password":"hidden-word","tags":["management"]}"#,
            "GET users/ann",
            "management",
            "user ann",
        ],
        Kind::AccessKey => [
            r#"PUT users/ann/keys/phone {"secret":"hidden-access-key"}"#,
            "GET users/ann",
            "phone",
            "changed: 1 credentials added",
        ],
        Kind::Rule => [
            r#"POST rules {"user":"ann","effect":"allow","action":"read","resource":"group","name":"ruled"}"#,
            "GET rules",
            "ruled",
            "ruled",
        ],
        Kind::KeyPermission => [
            r#"PUT key-permissions/ann {"exchange":"keyed","write":"a","read":"b"}"#,
            "GET key-permissions",
            "keyed",
            "keyed",
        ],
        Kind::Permission => [
            r#"PUT permissions/ann {"configure":".*","write":".*","read":"(all)?.*"}"#,
            "GET permissions",
            "(all)",
            "(all)",
        ],
        Kind::Policy => [
            r#"PUT policies/short {"pattern":"^none","definition":{"max-length":9}}"#,
            "GET policies/short",
            "^none",
            "short",
        ],
        Kind::DynamicConfig => ["kafka-config", "GET definitions/export", "consumer.session.timeout.ms", "group tuned"],
        Kind::Subject => [
            r#"ann POST subjects/t-value/versions {"schema":"\"long\""}"#,
            "GET subjects/t-value/versions/latest",
            "long",
            "subject t-value",
        ],
        Kind::SchemaConfig => [
            r#"PATCH schema-config?subject=other {"alias":"t-value"}"#,
            "GET schema-config?subject=other",
            "t-value",
            "subject other",
        ],
        Kind::Topic => [
            r#"ann PUT topics/t {"partition_count":2,"settings":{"retention.ms":"9d"}}"#,
            "GET topics/t",
            "777600000",
            "topic t",
        ],
        Kind::KeptTopic => ["PUT topics/gone {}; DELETE topics/gone", "GET kept-topics", "gone", "topic gone"],
        Kind::Exchange => [r#"ann PUT exchanges/x {"type":"direct"}"#, "GET exchanges/x", ANN, "exchange x"],
        Kind::Queue => [
            r#"ann PUT queues/q {}; ann PUT queues/stream {"arguments":{"x-queue-type":"stream"}}"#,
            "GET queues/q",
            ANN,
            "queue q",
        ],
        Kind::Webhook => [
            r#"ann PUT webhooks/w {"url":"http://127.0.0.1:1/a-token-hidden-in-here?hidden","headers":{"a":"hidden"},
               "oauth_token_url":"http://127.0.0.1:1/token","oauth_client_id":"c","oauth_client_secret":"hidden"}"#,
            "GET webhooks/w",
            OWNED,
            "webhook w",
        ],
        Kind::Trigger => {
            [r#"ann PUT triggers/on {"topic":"t","targets":[{"webhook":"w"}]}"#, "GET triggers/on", OWNED, "trigger on"]
        }
        Kind::Schedule => [
            r#"ann PUT schedules/daily {"expression":"rate(1 day)","time_zone":"Asia/Tokyo","target":{"topic":"t"}}"#,
            "GET schedules/daily",
            OWNED,
            "schedule daily",
        ],
        Kind::InboundWebhook => [
            r#"ann PUT inbound-webhooks/in {"provider":"github","topic":"t","secret":"hidden"}"#,
            "GET inbound-webhooks/in",
            OWNED,
            "inbound-webhook in",
        ],
        Kind::Binding => [
            r#"ann POST exchanges/x/bindings {"destination":"t"}"#,
            "GET bindings?source=x",
            ANN,
            "binding of exchange x",
        ],
        Kind::Recording => {
            [r#"ann POST mqtt/recordings {"filter":"seen/#","topic":"t"}"#, "GET mqtt/recordings", "seen/#", "seen/#"]
        }
        Kind::CommandTopic => {
            [r#"ann PUT mqtt/command-topics/t {"filter":"do/#"}"#, "GET mqtt/command-topics", "do/#", "do/#"]
        }
        Kind::Session => ["mqtt subscribe 1 light:1", "GET mqtt/sessions", "lamp", "lamp"],
        Kind::RetainedMessage => ["mqtt publish door open retain qos=1 id=1", "GET mqtt/retained", "door", "door"],
        Kind::BrokerSetting => {
            ["rocketmq 25 a=b transactionCheckMax=7", "rocketmq 26 a=b", "transactionCheckMax=7", "transactionCheckMax"]
        }
        Kind::SubscriptionGroup => [
            r#"rocketmq 200 a=b {"groupName":"pullers","retryMaxTimes":77}"#,
            "rocketmq 201 a=b",
            ":77",
            "group pullers",
        ],
        Kind::NameServerValue => {
            ["rocketmq 100 namespace=n,key=k,value=stored", "rocketmq 219 namespace=n", "stored", "key k of table n"]
        }
        Kind::GroupOffset => [
            r#"POST groups/readers/reset {"to":{"anchor":"start"},"topics":{"t":[]}}"#,
            "GET groups/readers",
            r#""partition""#,
            "group readers",
        ],
        Kind::TransactionalId => ["kafka-transaction", "kafka-transactions", "payer", "payer"],
        Kind::DeduplicationId => [
            r#"sqs CreateQueue {"QueueName":"f.fifo","Attributes":{"FifoQueue":"true"}}; sqs-send"#,
            "sqs-send",
            "duplicate",
            "order-1",
        ],
        Kind::Job => [
            r#"ann PUT queues/from {};
               POST messages {"key":"from","payload":"1"};
               ann POST queues/from/move {"to":"q"}"#,
            "GET jobs",
            r#""move""#,
            "job",
        ],
        Kind::SqlObject => [
            r#"ann PUT sql/objects/s {"kind":"sink","statement":"S","topic":"s","inputs":["t"],"plan":"p"};
               ann PUT topics/s.errors {}"#,
            "GET sql/objects/s",
            OWNED,
            "SQL sink s",
        ],
        Kind::Table => ["ann PUT topics/t/table", "GET topics/t/table", OWNED, "SQL table t"],
        Kind::Link => [
            r#"PUT links/old {"kind":"kafka","addresses":["127.0.0.1:1"],"topics":["none"],"local_user":"ann",
               "remote_user":"u","remote_password":"hidden","paused":true}"#,
            "GET links/old",
            r#""local_user":"ann""#,
            "link old",
        ],
        Kind::Quota => {
            [r#"POST quotas {"user":"ann","limits":{"in_bytes_per_s":7654321}}"#, "GET quotas", "7654321", "7654321"]
        }
        Kind::AlertRule => [
            r#"PUT alert-rules/deep {"series":"backlog","threshold":5}"#,
            "GET alert-rules/deep",
            "backlog",
            "alert rule deep",
        ],
        Kind::AlertChannel => [
            r#"PUT alert-channels/team {"kind":"slack","url":"http://127.0.0.1:1/hidden"}"#,
            "GET alert-channels",
            "slack",
            "alert channel team",
        ],
        Kind::AlertSilence => [
            r#"POST alert-silences {"duration_ms":600000,"comment":"quiet"}"#,
            "GET alert-silences",
            "quiet",
            "alert silence",
        ],
    }
}

/// Returns the answer, or the refusal.
fn step(node: &Node, line: &str) -> Result<String, String> {
    let http = |login, line: &str| {
        let (status, answer) = call(node.http, login, &line.replacen(' ', " /v1/", 1));
        if status < 300 { Ok(answer.to_string()) } else { Err(answer.to_string()) }
    };
    let checked = |code: i16| if code == 0 { Ok(String::new()) } else { Err(code.to_string()) };
    match line.split_once(' ').unwrap_or((line, "")) {
        ("ann", rest) => http("ann:hidden-word", rest),
        ("mqtt", rest) => {
            let mut client = MqttClient::over(crate::support::mqtt_client::socket(node), 4);
            client.ask("connect id=lamp durable");
            Ok(client.ask(rest))
        }
        ("rocketmq", rest) => {
            let words: Vec<_> = rest.split(' ').chain([""]).collect();
            let frame = request(words[0].parse().unwrap(), &words[1].replace(',', " ")).with_body(words[2].to_owned());
            let answer = RocketMqClient::connect(node).call(&frame);
            checked(answer.code as i16).map(|_| String::from_utf8_lossy(&answer.body).into())
        }
        ("sqs", rest) => {
            let (operation, body) = rest.split_once(' ').unwrap();
            let client = WebClient::connect(node).with("X-Amz-Target", &format!("AmazonSQS.{operation}"));
            let answer = client.with("Content-Type", "application/x-amz-json-1.0").ask(&format!("POST / {body}"));
            answer.outcome().map(|()| String::new())
        }
        ("sqs-send", _) => {
            let depth = || call(node.http, "guest:guest", "GET /v1/queues/f.fifo").1["ready"].take();
            let before = depth();
            let ids = r#""MessageGroupId":"g","MessageDeduplicationId":"order-1""#;
            step(node, &format!(r#"sqs SendMessage {{"QueueUrl":"f.fifo","MessageBody":"1",{ids}}}"#))?;
            Ok(if depth() == before { "duplicate" } else { "stored" }.to_owned())
        }
        ("kafka-config", _) => {
            let config = AlterableConfig::default().with_name("consumer.session.timeout.ms".into());
            let group = AlterConfigsResource::default().with_resource_type(32).with_resource_name("tuned".into());
            let resources = vec![group.with_configs(vec![config.with_value(Some("50000".into()))])];
            let alter = IncrementalAlterConfigsRequest::default().with_resources(resources);
            checked(Client::connect(node.kafka).call(1, &alter).responses[0].error_code)
        }
        ("kafka-transaction", _) => {
            let init = InitProducerIdRequest::default().with_transactional_id(Some(TransactionalId("payer".into())));
            checked(Client::connect(node.kafka).call(4, &init.with_transaction_timeout_ms(60_000)).error_code)
        }
        ("kafka-transactions", _) => {
            Ok(format!("{:?}", Client::connect(node.kafka).call(0, &ListTransactionsRequest::default())))
        }
        _ => http("guest:guest", line),
    }
}

fn with_samples(node: Node) -> Node {
    for line in Kind::ALL.iter().flat_map(|kind| sample(*kind)[0].split(';')) {
        step(&node, line.trim()).unwrap_or_else(|refusal| panic!("{line}: {refusal}"));
    }
    expect(&node, "the creation", |_| Outcome::Stays);
    node
}

fn outcome(node: &Node, kind: Kind) -> Outcome {
    let [_, look, part, _] = sample(kind);
    match step(node, look).ok().filter(|answer| answer.contains(part)) {
        Some(answer)
            if answer.contains("was deleted") && answer.contains(OWNED) && look != "GET definitions/export" =>
        {
            Outcome::Stops
        }
        Some(_) => Outcome::Stays,
        None => Outcome::Goes,
    }
}

/// Some consequences follow a moment after their cause. A look for a deduplication id creates that id, and counts once.
#[track_caller]
fn expect(node: &Node, event: &str, answer: impl Fn(Kind) -> Outcome) {
    let deadline = Instant::now() + Duration::from_secs(10);
    let mut wrong = Vec::new();
    for &kind in Kind::ALL {
        let mut found = Outcome::Goes;
        until(|| {
            found = outcome(node, kind);
            found == answer(kind) || kind == Kind::DeduplicationId || Instant::now() > deadline
        });
        if found != answer(kind) {
            wrong.push(format!("{kind:?} {found:?}, and the list says {:?}", answer(kind)));
        }
    }
    assert!(wrong.is_empty(), "after {event}: {wrong:#?}");
}

fn stays_if(is_carried: bool) -> Outcome {
    if is_carried { Outcome::Stays } else { Outcome::Goes }
}

fn mirror(home: &Node, other: &Node, namespace: &str) {
    run(home, "user create linker --admin", "a-long-password");
    let remote = format!("--from {} --remote-user linker --remote-ca {}", listener(home), file("ca.pem").display());
    let create = format!("link create dr --kind mirror {remote} --remote-namespace / --namespace {namespace}");
    run(other, &create, "a-long-password");
    run(other, &format!("link wait dr --namespace {namespace}"), "");
}

#[test]
fn both_formats_of_definitions_and_the_audit_log_know_every_kind() {
    let dir = TestDir::new();
    let old = with_samples(start(&dir, "old"));
    let audit = step(&old, "GET audit?kind=change&limit=1000").unwrap();
    let wrong =
        Vec::from_iter(Kind::ALL.iter().filter(|kind| audit.contains(sample(**kind)[3]) != kind.answers().audit));
    assert!(wrong.is_empty(), "{wrong:?} in {audit}");

    let exported = run(&old, "definitions export", "");
    assert!(["hidden", "argon2", "Timestamp", "_at_ms"].iter().all(|word| !exported.contains(word)), "{exported}");
    let path = dir.path().join("definitions.json");
    std::fs::write(&path, &exported).unwrap();
    let new = start(&dir, "new");
    let empty = run(&new, "definitions export", "");
    let apply = format!("definitions apply {} --secrets -", path.display());
    run(&new, &apply, SECRETS);
    expect(&new, "apply", |kind| stays_if(kind.answers().file));
    assert_eq!(run(&new, "definitions export", ""), exported);
    for node in [&old, &new] {
        assert_eq!(run(node, &format!("{apply} --prune"), SECRETS), "applied 0 changes\n");
    }
    step(&new, "ann GET whoami").unwrap();
    assert!(!format!("{:?}", new.log()).contains("hidden"));
    run(&new, "definitions apply - --prune --yes", &empty);
    expect(&new, "a prune", |kind| stays_if(kind == Kind::BrokerSetting));

    let imported = start(&dir, "imported");
    // A binding's topic is among the omissions.
    step(&old, r#"ann POST exchanges/x/bindings {"destination":"q"}"#).unwrap();
    let said = run(&imported, "definitions import -", &step(&old, "GET definitions").unwrap());
    assert!(said.contains("leaves out") && said.contains("webhooks, triggers"), "{said}");
    expect(&imported, "an import in RabbitMQ's format", |kind| stays_if(kind.answers().foreign_file));
    assert!(step(&imported, "GET queues/webhook.w").is_err());
}

#[test]
fn the_deletion_of_a_topic_its_restore_and_the_deletion_of_a_user_know_every_kind() {
    let dir = TestDir::new();
    let mut node = with_samples(start(&dir, "a"));
    run(&node, "topic delete t --yes", "");
    node.logged(&[("target", "audit"), ("object", "trigger on"), ("message", "stopped: the topic t was deleted")]);
    node.kill();
    node = start(&dir, "a");
    expect(&node, "the topic's deletion", |kind| kind.answers().topic);
    run(&node, "topic restore t", "");
    expect(&node, "the topic's restore", |_| Outcome::Stays);
    node.kill();
    node = start(&dir, "a");
    run(&node, "user delete ann --yes", "");
    expect(&node, "the user's deletion", |kind| kind.answers().user);
}

#[test]
fn a_switch_of_sites_knows_every_kind() {
    let dir = TestDir::new();
    let home = with_samples(start(&dir, "home"));
    let other = start(&dir, "other");
    mirror(&home, &other, "/");
    run(&other, "link switch dr --yes", "");
    expect(&other, "a switch", |kind| stays_if(kind.answers().mirror));
    run(&home, "link switch dr --yes", "");
    expect(&home, "a switch back", |_| Outcome::Stays);
}

#[test]
fn the_deduplication_ids_of_topics_and_queues_survive_a_switch() {
    let dir = TestDir::new();
    let home = start(&dir, "home");
    let other = start(&dir, "other");
    // The two sites then give the queue different ids.
    run(&other, "namespace create early", "");
    run(&other, "permission set guest --configure .* --write .* --read .* --namespace early", "");
    step(&other, "PUT queues/first?namespace=early {}").unwrap();
    run(&home, "topic create t --config deduplication.window.ms=3600000", "");
    step(&home, r#"PUT queues/q {"arguments":{"x-deduplication-window-ms":3600000}}"#).unwrap();
    let publish = |node: &Node, body: &str| {
        let mut client = WebClient::connect(node).with("Idempotency-Key", "1");
        ["topics/t", "queues/q"].map(|path| client.ask(&format!("POST /{path} {body}")).status)
    };
    assert_eq!(publish(&home, "first"), [202; 2]);
    mirror(&home, &other, "/");
    run(&other, "link switch dr --yes", "");
    assert_eq!([publish(&other, "other"), publish(&other, "first")], [[422; 2], [202; 2]]);
}

#[test]
fn a_failback_knows_every_kind() {
    let dir = TestDir::new();
    let home = start(&dir, "home");
    let other = start(&dir, "other");
    mirror(&home, &other, "/");
    run(&other, "link pause dr", "");
    run(&other, "link promote --force", "");
    let home = with_samples(home);
    run(&other, "link resume dr", "");
    until(|| home.get("/v1/site").1.contains(r#""role":"mirror""#));
    run(&other, "link wait dr", "");
    let said = run(&home, "link orphans export", "");
    let orphans: String = said.split_inclusive('\n').filter(|line| line.starts_with('{')).collect();
    for _repeat in 0..2 {
        let said = run(&other, "link orphans republish - --apply-changes", &orphans);
        assert!(!said.contains("conflict"), "{said}");
    }
    assert!(step(&other, "GET sql/objects/s").unwrap().contains("resuming it is a replay"));
    expect(&other, "a failback", |kind| stays_if(kind.answers().failback));
}

#[test]
fn no_kind_that_the_old_home_has_left_unchanged_becomes_an_orphan() {
    let dir = TestDir::new();
    let home = with_samples(start(&dir, "home"));
    let other = start(&dir, "other");
    run(&other, "namespace create standby", "");
    run(&other, "permission set guest --configure .* --write .* --read .* --namespace standby", "");
    mirror(&home, &other, "standby");
    for line in [
        "link pause dr",
        "link promote --force",
        "permission set ann --read .*",
        "policy clear short",
        "topic alter t --config retention.ms=10d",
        "link resume dr",
    ] {
        run(&other, &format!("{line} --namespace standby"), "");
    }
    until(|| home.get("/v1/site").1.contains(r#""role":"mirror""#));
    run(&other, "link wait dr --namespace standby", "");
    assert_eq!(run(&home, "link orphans export", ""), "");
}

#[test]
fn the_guide_has_the_answers_of_every_kind() {
    let row = |kind: &Kind| {
        let Answers { topic, user, namespace, file, foreign_file, backup, mirror, failback, audit } = kind.answers();
        let flags = [file, foreign_file, backup, mirror, failback, audit].map(|it| if it { "yes" } else { "no" });
        format!("| `{}` | {} | {topic:?} | {user:?} | {namespace:?} |\n", kind.plural(), flags.join(" | "))
            .to_lowercase()
    };
    let table: String = Kind::ALL.iter().map(row).collect();
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/user/definitions.md")).unwrap();
    assert!(page.contains(&format!("---|\n{table}\n")), "docs/user/definitions.md needs these rows:\n{table}");
}

/// No request can reach what a deleted namespace leaves behind, so this test also reads the checkpoint.
#[test]
fn the_deletion_of_a_namespace_knows_every_kind() {
    let site = Site::empty("local");
    let home = with_samples(start(&site.dir, "home"));
    let mut node = start(&site.dir, "data");
    // Clients without a login use `/`, which cannot be deleted. A mirror carries their objects elsewhere.
    run(&node, "namespace create shop", "");
    mirror(&home, &node, "shop");
    run(&node, "link switch dr --yes --namespace shop", "");
    for kind in Kind::ALL.iter().filter(|kind| !kind.answers().mirror) {
        for line in sample(*kind)[0].split("; ") {
            let line = line.replace("/gone", "/gone?namespace=shop").replace("/old", "/old?namespace=shop");
            step(&node, &line).unwrap();
        }
    }
    run(&node, "link delete dr --namespace shop --yes", "");
    run(&node, "namespace delete shop --yes", "");
    expect(&node, "the namespace's deletion", |kind| kind.answers().namespace);
    until(|| node.stat("polylog_queues") == 0);
    assert_eq!(node.terminate(), 0);
    let stored = census(&site);
    // Deduplication ids expire within five minutes.
    let goes = |kind: &Kind| kind.answers().namespace == Outcome::Goes && *kind != Kind::DeduplicationId;
    let emptied = STORES.iter().filter(|store| !kinds_in(**store).is_empty() && kinds_in(**store).iter().all(goes));
    let prefixes: Vec<_> = emptied.map(|store| format!("checkpointed note {store:?} ")).collect();
    let left = Vec::from_iter(stored.iter().filter(|pair| prefixes.iter().any(|prefix| pair.starts_with(prefix))));
    assert!(left.is_empty() && stored.contains("checkpointed note Sqs 1"), "{left:?} of {stored:?}");
}

#[test]
fn a_backup_of_a_cluster_knows_every_kind() {
    let dir = TestDir::new();
    let bucket = MemoryBucket::with(Default::default());
    let mut command = serve(&dir.path().join("cluster"));
    command.args(["--storage", "bucket", "--shards", "2"]).envs(bucket.env()).env("POLYLOG_EGRESS_ALLOW", "127.0.0.1");
    command.env("POLYLOG_TABLES_URL", "s3://lake/tables");
    let cluster = Node::from(command);
    until(|| cluster.get("/v1/shards").1.matches("\"serving\"").count() == 2);
    let cluster = with_samples(cluster);
    let [backups, data] = [dir.path().join("backups"), dir.data()].map(|path| path.display().to_string());
    for arguments in [["backup", URL, "--to", &backups], ["restore", &backups, "--data-dir", &data]] {
        super::golden::fixture::succeed(polylog().args(arguments).envs(bucket.env()));
    }
    let restored = Node::start(&dir.data());
    expect(&restored, "a restore", |kind| stays_if(kind.answers().backup));
    assert_eq!(run(&restored, "definitions export", ""), run(&cluster, "definitions export", ""));
}
