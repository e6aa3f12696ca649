// SPDX-License-Identifier: Apache-2.0
//! SQL jobs and tables without `polylog-sql`: each test plays the workers over HTTP.

use crate::node::cluster_members::{cli, column, member};
use crate::support::process::{LONG, Node, TestDir, until};
use crate::support::s3::Bucket;
use model::base64;
use serde_json::{Value, json};
use sql_api::job::{Assignment, Assignments, End, Heartbeat, Report, Status};
use std::io::{Read, Write};
use std::net::TcpStream;

/// The value of the header `Authorization`. A user's password is the user's name.
fn login(user: &str) -> String {
    format!("Basic {}", base64::write(format!("{user}:{user}").as_bytes()))
}

/// Sends `VERB path [body]` to a path below `/v1/`.
fn send(node: &Node, login: &str, request: &str) -> (u16, Value) {
    let mut words = request.splitn(3, ' ');
    let verb = words.next().unwrap();
    let path = words.next().unwrap();
    let body = words.next().unwrap_or("");
    let head = format!("{verb} /v1/{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {login}\r\nConnection: close");
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let request = format!("{head}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    (text[9..12].parse().unwrap(), text.split_once("\r\n\r\n").unwrap().1.parse().unwrap_or_default())
}

#[track_caller]
fn ok_as(node: &Node, login: &str, request: &str) -> Value {
    let (status, answer) = send(node, login, request);
    assert!(status < 300, "{request}: {status} {answer}");
    answer
}

#[track_caller]
fn ok(node: &Node, request: &str) -> Value {
    ok_as(node, &login("guest"), request)
}

fn create(name: &str, kind: &str, topic: &str, input: &str) -> String {
    let definition = json!({ "kind": kind, "statement": "CREATE it", "topic": topic, "inputs": [input], "plan": "p" });
    format!("PUT sql/objects/{name} {definition}")
}

fn sink(name: &str) -> String {
    create(name, "sink", name.split('?').next().unwrap(), "in")
}

/// Adds a user without tags who owns the names with its own prefix and reads `in`. Returns the grant of a session.
fn add_user(node: &Node, user: &str) -> String {
    let own = format!("^{user}-");
    ok(node, &format!("PUT users/{user} {}", json!({ "password": user })));
    ok(
        node,
        &format!("PUT permissions/{user} {}", json!({ "configure": own, "write": own, "read": format!("{own}|^in$") })),
    );
    let grant =
        ok(node, &format!("POST sql/logins {}", json!({ "user": user, "password": user, "address": "127.0.0.1" })));
    format!("Bearer {}", grant["token"].as_str().unwrap())
}

/// A worker that runs exactly its assignments.
struct Worker {
    name: &'static str,
    user: &'static str,
    instance: u64,
    jobs: Vec<Assignment>,
}

impl Worker {
    fn new(name: &'static str, user: &'static str) -> Worker {
        Worker { name, user, instance: 1, jobs: Vec::new() }
    }

    /// Sends a heartbeat in which the first job has `end`. Without an answer the worker keeps its jobs.
    fn report(&mut self, node: &Node, mut end: Option<End>) -> Vec<String> {
        let status = Status { lag: 7, watermark_ms: Some(86_400_000), late_records: 2, ..Status::default() };
        let report = |job: &Assignment| Report {
            namespace: job.grant.namespace.clone(),
            id: job.id,
            status: Some(status.clone()),
            end: end.take(),
        };
        let jobs = self.jobs.iter().map(report).collect();
        let heartbeat =
            json!(Heartbeat { instance: self.instance, jobs_max: 8, is_local: true, sandboxed: None, jobs });
        match send(node, &login(self.user), &format!("POST sql/workers/{}/heartbeat {heartbeat}", self.name)) {
            (200, answer) => self.jobs = serde_json::from_value::<Assignments>(answer).unwrap().jobs,
            (status, answer) => assert_eq!(status, 503, "{answer}"),
        }
        let mut names: Vec<String> = self.jobs.iter().map(|job| job.name.clone()).collect();
        names.sort();
        names
    }

    fn beat(&mut self, node: &Node) -> Vec<String> {
        self.report(node, None)
    }
}

#[test]
fn jobs_spread_stay_through_a_kill_and_move_from_a_silent_worker() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let mut a = Worker::new("a", "guest");
    let mut b = Worker::new("b", "guest");
    assert!(a.beat(&node).is_empty() && b.beat(&node).is_empty());
    for name in ["p", "q", "r", "s"] {
        ok(&node, &sink(name));
    }
    assert_eq!([a.beat(&node), b.beat(&node)], [["p", "r"], ["q", "s"]]);
    assert_eq!(a.report(&node, Some(End::Failed("the state is full".to_owned()))), ["r"]);
    assert_eq!(cli(&node, "sql-job pause s").0, 0);

    node.kill();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_ALERTS_INTERVAL_MS", "100ms")]);
    assert_eq!([b.beat(&node), a.beat(&node)], [["q"], ["r"]]);
    let failed = ok(&node, "GET sql/objects/p");
    let running = ok(&node, "GET sql/objects/r");
    assert_eq!(json!([failed["state"], failed["reason"]]), json!(["failed", "the state is full"]));
    assert_eq!(json!([running["state"], running["restarts"], running["worker"]]), json!(["running", 0, "a"]));
    assert_eq!(node.stat(r#"polylog_sql_job_lag{vhost="/",kind="sink",name="r"}"#), 7);
    assert_eq!(node.stat(r#"polylog_sql_job_state{vhost="/",kind="sink",name="p",state="failed"}"#), 1);
    let list = cli(&node, "sql-job list").1;
    assert!(list.contains("1970-01-02") && list.contains("paused") && list.contains("the state is full"), "{list}");

    until(|| ok(&node, "GET alerts")["alerts"][0]["summary"] == r#"job "p" has failed"#);

    until(|| b.beat(&node) == ["q", "r"]);
    assert!(a.beat(&node).is_empty());
    b.instance = 2;
    b.jobs.clear();
    assert_eq!(b.beat(&node), ["q", "r"]);
    assert_eq!(ok(&node, "GET sql/objects/r")["restarts"], 2);
    assert_eq!(b.report(&node, Some(End::Crashed("signal 9".to_owned()))), ["r"]);
    until(|| a.beat(&node).first().is_some_and(|name| name == "q"));

    let replayed = ok(&node, "POST sql/objects/p/replay");
    assert!(replayed["id"] != failed["id"] && replayed["state"] == "waiting");
    assert!(cli(&node, "sql-job workers").1.lines().count() == 3);
}

#[test]
fn a_user_without_tags_gets_exactly_as_far_as_the_rights_on_topics() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let [ann, bob] = ["ann", "bob"].map(|user| add_user(&node, user));
    for topic in ["in", "ann-own", "ann-big.state"] {
        ok(&node, &format!("PUT topics/{topic}"));
    }
    let names = |login: &str| -> Value {
        ok_as(&node, login, "GET sql/objects")["objects"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["name"].clone())
            .collect()
    };
    for (login, request, status) in [
        (&ann, sink("ann-big"), 200),
        (&ann, sink("ann-big"), 409),
        (&ann, create("ann-two", "sink", "ann-big.state", "in"), 409),
        (&ann, create("ann-loop", "sink", "ann-own", "ann-own"), 400),
        (&ann, create("ann-in", "source", "in", "in"), 200),
        (&ann, "PUT topics/ann-own/table".to_owned(), 200),
        (&ann, "PUT topics/in/table".to_owned(), 403),
        (&ann, "GET sql/objects?namespace=other".to_owned(), 403),
        (&bob, create("in", "source", "bob-fake", "bob-fake"), 403),
        (&bob, create("ann-later", "source", "bob-fake", "bob-fake"), 403),
        (&bob, create("bob-spy", "sink", "bob-spy", "ann-own"), 403),
        (&bob, create("bob-spam", "sink", "in", "bob-own"), 403),
        (&bob, sink("ann-big"), 403),
        (&bob, "GET sql/objects/ann-big".to_owned(), 404),
        (&bob, "DELETE sql/objects/ann-big".to_owned(), 404),
        (&bob, "GET topics/ann-own/table".to_owned(), 404),
        (&bob, sink("bob-big"), 200),
        (
            &bob,
            format!(
                "POST sql/workers/w/heartbeat {}",
                json!({ "instance": 1, "jobs_max": 9, "is_local": true, "jobs": [] })
            ),
            403,
        ),
    ] {
        let (found, answer) = send(&node, login, &request);
        assert_eq!(found, status, "{request}: {answer}");
    }
    assert_eq!([names(&ann), names(&bob)], [json!(["ann-big", "ann-in", "ann-own"]), json!(["bob-big"])]);
    assert_eq!(ok_as(&node, &ann, "GET topics/ann-own/table")["reason"], sql_api::NO_WORKER);
    node.logged(&[("target", "audit"), ("user", "ann"), ("object", "SQL sink ann-big")]);

    // A reader sees the job, and still cannot steer the job.
    ok(&node, r#"PUT permissions/bob {"configure":"^bob-","write":"^bob-","read":".*"}"#);
    assert_eq!(ok_as(&node, &bob, "GET sql/objects/ann-big")["owner"], "ann");
    assert_eq!(send(&node, &bob, "POST sql/objects/ann-big/pause").0, 403);
    assert_eq!(ok_as(&node, &ann, "POST topics/ann-own/table/pause")["state"], "paused");
    assert_eq!(cli(&node, "topic table resume ann-own").0, 0);

    // A user's worker gets only that user's jobs, and never a table in the broker's folder.
    let mut own = Worker::new("w", "ann");
    let mut shared = Worker::new("w", "guest");
    assert_eq!(own.beat(&node), ["ann-big"]);
    assert_eq!(shared.beat(&node), ["ann-own", "bob-big"]);
    let job_grant = format!("Bearer {}", own.jobs[0].grant.token.0);
    assert_eq!(ok_as(&node, &job_grant, "GET sql/objects/ann-big")["definition"]["plan"], "p");
    assert_eq!(ok_as(&node, &bob, "GET sql/workers")["total"], 1);
    let shown = cli(&node, "topic table show ann-own").1;
    assert!(shown.contains("iceberg_scan('/") && shown.contains("from_metadata(\"file:///"), "{shown}");

    ok_as(&node, &ann, "DELETE sql/objects/ann-in");
    ok_as(&node, &ann, "DELETE sql/objects/ann-big");
    assert_eq!(send(&node, &login("guest"), "GET topics/ann-big.state").0, 404);
    ok(&node, "DELETE topics/ann-own");
    assert!(own.beat(&node).is_empty() && shared.beat(&node) == ["bob-big"]);

    ok(&node, "DELETE users/bob");
    let bob = add_user(&node, "bob");
    ok_as(&node, &bob, &sink("bob-new"));
    assert_eq!(shared.beat(&node), ["bob-new"]);
    assert!(ok(&node, "GET sql/objects/bob-big")["reason"].as_str().unwrap().contains("was deleted"));
    assert_eq!(send(&node, &bob, "POST sql/objects/bob-big/resume").0, 403);
    ok(&node, "DELETE sql/objects/bob-big");
}

#[test]
fn the_worker_of_a_user_gets_no_grant_for_the_address_of_the_author() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    add_user(&node, "ann");
    let far = json!({ "user": "ann", "password": "ann", "address": "10.1.2.3" });
    let session = ok(&node, &format!("POST sql/logins {far}"));
    let author = format!("Bearer {}", session["token"].as_str().unwrap());
    for (job, user, address) in [("ann-a", "ann", "127.0.0.1"), ("ann-b", "guest", "10.1.2.3")] {
        ok_as(&node, &author, &sink(job));
        let mut worker = Worker::new("w", user);
        assert!(!worker.beat(&node).is_empty());
        let claim = base64::read_id(worker.jobs[0].grant.token.0.split('.').nth(1).unwrap()).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&claim).unwrap()["address"], address);
    }
}

#[test]
fn objects_count_against_the_quota_of_their_owner() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let ann = add_user(&node, "ann");
    assert_eq!(cli(&node, "quota set --user ann declared_bytes_max=20000").0, 0);
    let statuses: Vec<u16> = (0..5).map(|at| send(&node, &ann, &sink(&format!("ann-{at}"))).0).collect();
    assert_eq!(statuses, [200, 200, 200, 200, 409]);
    // An administrator's change leaves the charge with the owner.
    ok(&node, "POST sql/objects/ann-1/pause");
    assert_eq!(send(&node, &ann, &sink("ann-4")).0, 409);
    ok_as(&node, &ann, "DELETE sql/objects/ann-1");
    ok_as(&node, &ann, &sink("ann-4"));
}

#[test]
fn every_node_serves_the_jobs_of_every_home_shard_and_a_moved_shard_restarts_nothing() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    until(|| column(&nodes[0], "shards", "state") == json!(["serving", "serving"]));
    ok(&nodes[0], "PUT topics/in");
    assert_eq!(send(&nodes[0], &login("guest"), "PUT topics/in/table").0, 409);
    let mut a = Worker::new("a", "guest");
    let mut b = Worker::new("b", "guest");
    let namespaces = ["one", "two"];
    for namespace in namespaces {
        ok(&nodes[0], &format!("PUT namespaces/{namespace}"));
    }
    let shards = namespaces.map(|name| ok(&nodes[0], &format!("GET namespaces/{name}"))["shard"].clone());
    assert_ne!(shards[0], shards[1]);
    for name in ["p?namespace=one", "q?namespace=two"] {
        until(|| matches!(send(&nodes[1], &login("guest"), &sink(name)).0, 200 | 409));
    }
    until(|| a.beat(&nodes[0]).len() + b.beat(&nodes[1]).len() == 2);
    let before = [a.beat(&nodes[0]), b.beat(&nodes[1])];
    for shard in 0..2 {
        until(|| {
            assert_eq!([a.beat(&nodes[0]), b.beat(&nodes[1])], before);
            let other = 1 - column(&nodes[0], "shards", "node")[shard].as_u64().unwrap_or(0);
            send(&nodes[0], &login("guest"), &format!("POST shards/{shard}/move {}", json!({ "node": other }))).0 == 204
        });
    }
    for path in ["p?namespace=one", "q?namespace=two"] {
        until(|| {
            assert_eq!([b.beat(&nodes[1]), a.beat(&nodes[0])], [before[1].clone(), before[0].clone()]);
            let job = send(&nodes[1], &login("guest"), &format!("GET sql/objects/{path}")).1;
            job["state"] == "running" && job["restarts"] == 0
        });
    }
    ok(&nodes[0], "DELETE namespaces/two");
    until(|| [a.beat(&nodes[0]), b.beat(&nodes[1])].concat() == ["p"]);
}

#[test]
fn a_job_or_a_trigger_that_closes_a_circle_is_refused() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let trigger =
        |from: &str, to| format!("PUT triggers/{from} {}", json!({ "topic": from, "targets": [{ "topic": to }] }));
    for request in ["PUT topics/in", "PUT topics/p", "PUT topics/q", &sink("p"), &trigger("p", "q")] {
        ok(&node, request);
    }
    let jobs = ["p", "q", "p.errors", "r.errors"].map(|input| create("r", "sink", "in", input));
    for request in jobs.into_iter().chain([trigger("p", "in"), trigger("q", "in")]) {
        let (_, answer) = send(&node, &login("guest"), &request);
        assert!(answer.to_string().contains("forms a circle"), "{request}: {answer}");
    }
    ok(&node, &create("r", "sink", "q", "in"));
}

#[test]
fn plain_views_and_replacements_wait_for_format_5_and_then_survive_a_kill() {
    let dir = TestDir::new();
    let start = |is_previous: bool| {
        let mut command = crate::support::process::serve(&dir.data());
        command.env("POLYLOG_UPGRADE_ACT_AS_PREVIOUS", is_previous.to_string());
        Node::from(command)
    };
    let definition = json!({ "kind": "sink", "statement": "", "topic": "big", "inputs": ["in"] });
    let replacement = json!({ "definition": definition, "keeps_state": true, "keeps_columns": true });
    let replace = format!("POST sql/objects/big/replace {replacement}");
    let requests = [create("top", "plain_view", "top", "big"), replace.clone(), replace];
    let mut node = start(true);
    let first_id = ok(&node, &sink("big"))["id"].clone();
    node.kill();
    let mut node = start(false);
    for request in &requests {
        let (status, answer) = send(&node, &login("guest"), request);
        assert!(status == 409 && answer.to_string().contains("needs format 5"), "{answer}");
    }
    assert!(cli(&node, "upgrade finalize").1.contains("has format 5"));
    requests.iter().for_each(|request| _ = ok(&node, request));
    node.kill();
    let node = start(false);
    let job = ok(&node, "GET sql/objects/big");
    assert!(job["id"] != first_id && job["state_id"] == first_id, "{job}");
    assert_eq!(ok(&node, "POST sql/objects/big/replay")["state_id"], Value::Null);
    assert_eq!(ok(&node, "GET sql/objects/top")["definition"]["kind"], "plain_view");
}
