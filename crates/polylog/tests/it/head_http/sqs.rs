// SPDX-License-Identifier: Apache-2.0
//! SQS's table of attributes against a real broker and against `docs/user/sqs.md`, and the answers recorded from AWS.

use crate::node::rights::administer;
use crate::support::process::{Node, TestDir, until};
use crate::support::web_client::WebClient;
use contract::support::Support;
use head_http::sqs::table::{Attribute, OF_QUEUES, OF_SENDS, Values};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

#[derive(Clone, Copy)]
struct Queue<'a> {
    node: &'a Node,
    name: &'a str,
}

impl<'a> Queue<'a> {
    fn create(node: &'a Node, name: &'a str, mut attributes: Value) -> Queue<'a> {
        attributes["FifoQueue"] = name.ends_with(".fifo").to_string().into();
        let queue = Queue { node, name };
        queue.ask("CreateQueue", json!({ "QueueName": name, "Attributes": attributes })).unwrap();
        queue
    }

    /// `Err` holds the body of a refusal.
    fn ask(self, operation: &str, mut body: Value) -> Result<Value, String> {
        body["QueueUrl"] = self.name.into();
        let client = WebClient::connect(self.node).with("Content-Type", "application/x-amz-json-1.0");
        let answer = client.with("X-Amz-Target", &format!("AmazonSQS.{operation}")).ask(&format!("POST / {body}"));
        answer.outcome().map(|()| answer.body.parse().unwrap_or_default())
    }

    fn set(self, name: &str, value: impl ToString) -> Result<Value, String> {
        self.ask("SetQueueAttributes", json!({ "Attributes": { name: value.to_string() } }))
    }

    fn get(self, name: &str) -> String {
        let answer = self.ask("GetQueueAttributes", json!({ "AttributeNames": [name] })).unwrap();
        answer["Attributes"][name].as_str().unwrap().to_owned()
    }

    fn send(self, body: &str) -> Result<Value, String> {
        self.ask("SendMessage", json!({ "MessageBody": body }))
    }

    fn send_to_group(self, group: &str, id: &str) {
        let message = json!({ "MessageBody": id, "MessageGroupId": group, "MessageDeduplicationId": id });
        self.ask("SendMessage", message).unwrap();
    }

    fn receive(self, mut request: Value) -> Vec<Value> {
        request["AttributeNames"] = json!(["All"]);
        self.ask("ReceiveMessage", request).unwrap()["Messages"].as_array().cloned().unwrap_or_default()
    }

    fn bodies(self, count: usize) -> Vec<Value> {
        self.receive(json!({ "MaxNumberOfMessages": count })).iter().map(|message| message["Body"].clone()).collect()
    }
}

/// Shows the effect of one attribute, on an encrypted broker. The queues have the attribute's name.
fn prove(node: &Node, name: &str) {
    let queue = Queue::create(node, name, json!({}));
    let fifo_name = format!("{name}.fifo");
    let fifo = || Queue::create(node, &fifo_name, json!({}));
    let source_name = format!("{name}-source");
    let source = || Queue::create(node, &source_name, json!({ "VisibilityTimeout": "0" }));
    let redrive = || json!({ "deadLetterTargetArn": queue.get("QueueArn"), "maxReceiveCount": 1 });
    let visible = |queue: Queue<'_>| queue.get("ApproximateNumberOfMessages");
    match name {
        "DelaySeconds" | "ApproximateNumberOfMessagesDelayed" => {
            queue.set("DelaySeconds", 900).and_then(|_| queue.send("a")).unwrap();
            assert_eq!((queue.bodies(1).len(), &*queue.get("ApproximateNumberOfMessagesDelayed")), (0, "1"));
        }
        "MaximumMessageSize" => {
            queue.set(name, 1024).and_then(|_| queue.send(&"a".repeat(1024))).unwrap();
            assert!(queue.send(&"a".repeat(1025)).unwrap_err().contains("shorter than 1024"));
        }
        // The shortest retention is a minute. The kernel's tests let that argument expire messages.
        "MessageRetentionPeriod" => {
            queue.set(name, 60).unwrap();
            assert_eq!(administer(node, &format!("GET /v1/queues/{name}"))["arguments"]["x-retention-ms"], 60_000);
        }
        "ReceiveMessageWaitTimeSeconds" | "CreatedTimestamp" | "LastModifiedTimestamp" => {
            let wait = "ReceiveMessageWaitTimeSeconds";
            queue.set(wait, 1).unwrap();
            let start = Instant::now();
            assert!(queue.bodies(1).is_empty() && start.elapsed() >= Duration::from_millis(990));
            queue.set(wait, 0).unwrap();
            let [created, modified] =
                ["CreatedTimestamp", "LastModifiedTimestamp"].map(|it| queue.get(it).parse::<u64>().unwrap());
            let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
            assert!(now_s - 600 < created && created < modified && modified <= now_s + 1);
        }
        "VisibilityTimeout" => {
            queue.set(name, 0).and_then(|_| queue.send("a")).unwrap();
            assert_eq!((queue.bodies(1).len(), queue.receive(json!({ "WaitTimeSeconds": 10 })).len()), (1, 1));
        }
        "RedrivePolicy" | "QueueArn" => {
            let source = source();
            source.set("RedrivePolicy", redrive()).and_then(|_| source.send("a")).unwrap();
            assert_eq!(source.bodies(1), ["a"]);
            until(|| source.bodies(1).is_empty() && visible(queue) == "1");
        }
        "RedriveAllowPolicy" => {
            queue.set(name, json!({ "redrivePermission": "denyAll" })).unwrap();
            assert!(source().set("RedrivePolicy", redrive()).unwrap_err().contains(name));
        }
        "FifoQueue" => {
            let fifo = fifo();
            ["a", "a", "b"].into_iter().for_each(|id| fifo.send_to_group("g", id));
            assert_eq!((&*visible(fifo), fifo.bodies(1), fifo.bodies(1)), ("2", vec![json!("a")], vec![]));
        }
        "ContentBasedDeduplication" => {
            let fifo = fifo();
            let send = || fifo.ask("SendMessage", json!({ "MessageBody": "a", "MessageGroupId": "g" }));
            assert!(send().is_err());
            fifo.set(name, true).and_then(|_| send()).and_then(|_| send()).unwrap();
            assert_eq!(visible(fifo), "1");
        }
        "DeduplicationScope" => {
            let fifo = fifo();
            fifo.set(name, "messageGroup").unwrap();
            ["g", "h", "g"].into_iter().for_each(|group| fifo.send_to_group(group, "a"));
            assert_eq!(visible(fifo), "2");
        }
        // `polylog/encryption.rs` searches the files of such a broker for clear text.
        "SqsManagedSseEnabled" => {
            assert_eq!(queue.get(name), "true");
            for value in ["false", "true"] {
                Queue::create(node, name, json!({ name: value })).set(name, value).unwrap();
                assert_eq!(queue.get(name), value);
            }
        }
        "ApproximateNumberOfMessages" | "ApproximateNumberOfMessagesNotVisible" => {
            ["a", "b", "c"].into_iter().for_each(|body| drop(queue.send(body)));
            queue.bodies(1);
            assert_eq!([visible(queue), queue.get("ApproximateNumberOfMessagesNotVisible")], ["2", "1"]);
        }
        "AWSTraceHeader" => {
            let system = json!({ name: { "DataType": "String", "StringValue": "Root=1" } });
            queue.ask("SendMessage", json!({ "MessageBody": "a", "MessageSystemAttributes": system })).unwrap();
            assert_eq!(queue.receive(json!({}))[0]["Attributes"][name], "Root=1");
        }
        _ => panic!("the table says that {name} acts, so add a proof"),
    }
}

#[test]
fn each_attribute_acts_or_is_kept_or_is_refused_as_the_table_says() {
    let dir = TestDir::new();
    let key = dir.path().join("key");
    std::fs::write(&key, model::base64::write(&[7; 32])).unwrap();
    let node = &Node::start_with(&dir.data(), &[("POLYLOG_ENCRYPTION_KEY_FILE", key.to_str().unwrap())]);
    let check = |&Attribute { name, ref values, support }: &Attribute| {
        let value = match values {
            Values::Number(number) | Values::OptionalNumber(number) => number.range.end().to_string(),
            Values::FifoWord([_, word]) => (*word).to_owned(),
            Values::Switch => "true".to_owned(),
            Values::Text | Values::ReadOnly => "{}".to_owned(),
        };
        let fifo_name = format!("{name}.fifo");
        let fifo = || Queue::create(node, &fifo_name, json!({ "DeduplicationScope": "messageGroup" }));
        match support {
            Support::Implemented(_) => prove(node, name),
            Support::Harmless(_) => assert_eq!(fifo().set(name, &value).map(|_| fifo().get(name)), Ok(value)),
            Support::Refused(why) => assert!(fifo().set(name, value).unwrap_err().contains(why), "{name}"),
        }
    };
    std::thread::scope(|scope| OF_QUEUES.iter().chain(OF_SENDS).for_each(|row| drop(scope.spawn(|| check(row)))));
}

#[test]
fn a_receive_fills_from_one_group_and_a_late_change_survives_a_kill() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let fifo = Queue::create(&node, "q.fifo", json!({}));
    assert!(fifo.set("SqsManagedSseEnabled", true).unwrap_err().contains("encryption.key_file"));
    ["a1", "b1", "c1", "a2", "b2", "c2", "a3", "b3"].into_iter().for_each(|id| fifo.send_to_group(&id[..1], id));
    assert_eq!(fifo.bodies(3), ["a1", "a2", "a3"]);
    assert_eq!(fifo.bodies(4), ["b1", "b2", "b3", "c1"]);

    let queue = Queue::create(&node, "q", json!({}));
    queue.send("a").unwrap();
    let receive = || queue.receive(json!({ "VisibilityTimeout": 0, "WaitTimeSeconds": 10 })).remove(0);
    let hide = |it: &Value| {
        queue.ask("ChangeMessageVisibility", json!({ "ReceiptHandle": it["ReceiptHandle"], "VisibilityTimeout": 900 }))
    };
    let older = receive();
    let newest = receive();
    until(|| queue.get("ApproximateNumberOfMessages") == "1");
    assert!(hide(&older).unwrap_err().contains("MessageNotInflight"));
    hide(&newest).unwrap();
    node.kill();
    let node = Node::start(&dir.data());
    let queue = Queue { node: &node, name: "q" };
    assert_eq!((queue.bodies(1).len(), &*queue.get("ApproximateNumberOfMessagesNotVisible")), (0, "1"));
}

/// `UPDATE_EXPECT=1` regenerates the table.
#[test]
fn the_page_matches_the_table() {
    const HEAD: &str = "| attribute | values | Polylog |\n|---|---|---|\n";
    let row = |Attribute { name, values, support }: &Attribute| {
        let values = match values {
            Values::Number(it) | Values::OptionalNumber(it) => {
                format!("{} to {}; {} by default", it.range.start(), it.range.end(), it.default)
            }
            Values::FifoWord([default, other]) => format!("in a FIFO queue: `{default}` or `{other}`"),
            Values::Switch => "`true` or `false`".to_owned(),
            Values::Text => "text".to_owned(),
            Values::ReadOnly => "read-only".to_owned(),
        };
        format!("| `{name}` | {values} | {support} |\n")
    };
    let rows: String = OF_QUEUES.iter().chain(OF_SENDS).map(row).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/user/sqs.md");
    let found = std::fs::read_to_string(&path).unwrap();
    let (before, table) = found.split_once(HEAD).unwrap();
    let page = format!("{before}{HEAD}{rows}\n{}", table.split_once("\n\n").unwrap().1);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return std::fs::write(&path, page).unwrap();
    }
    assert!(found == page, "docs/user/sqs.md is stale; regenerate it with UPDATE_EXPECT=1");
}
