// SPDX-License-Identifier: Apache-2.0
//! SNS and EventBridge against a real broker, and SNS's tables against `docs/user/sns.md`.
//! `conformance/http/sns_cases.py` has the cases with AWS's SDK.

use crate::node::rights::administer;
use crate::support::kafka_client::Client;
use crate::support::process::{LONG, Node, TestDir, until};
use crate::support::s3::wire::{self, Message};
use crate::support::web_client::WebClient;
use contract::support::Support;
use head_http::sns::table::{ACTIONS, ANY_ENDPOINT, Attribute, OF_SUBSCRIPTIONS, OF_TOPICS, Values};
use model::percent;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

const LOOPBACK: [(&str, &str); 2] = [("POLYLOG_EGRESS_ALLOW", "127.0.0.1"), ("POLYLOG_SHARDS", "2")];

/// A client of all three services. `Err` holds the status and the body of a refusal.
#[derive(Clone, Copy)]
struct Aws<'a> {
    node: &'a Node,
    user: &'a str,
}

fn guest(node: &Node) -> Aws<'_> {
    Aws { node, user: "guest" }
}

fn arn(service: &str, name: &str) -> String {
    format!("arn:aws:{service}:us-east-1:000000000000:{name}")
}

/// The text of each element with this name.
fn texts(xml: &str, name: &str) -> Vec<String> {
    let text = |rest: &str| rest.split('<').next().unwrap().to_owned();
    xml.split(&format!("<{name}>")).skip(1).map(text).collect()
}

fn body_of(message: &Value) -> Value {
    message["Body"].as_str().unwrap().parse().unwrap()
}

/// An endpoint that answers each request for `/refuses` with 422.
fn endpoint() -> (String, Receiver<Message>) {
    let (sender, requests) = channel();
    let address = wire::serve(move |request| {
        let status = if request.head.contains("/refuses") && request.head.contains("Notification") { 422 } else { 200 };
        sender.send(request).ok().map(|()| Message::response(status, ""))
    });
    (format!("http://{address}"), requests)
}

/// Returns the head and the body of the next request.
fn next(requests: &Receiver<Message>) -> (String, Value) {
    let request = requests.recv_timeout(LONG).unwrap();
    (request.head, serde_json::from_slice(&request.body).unwrap())
}

/// Visits the `SubscribeURL` without credentials.
fn visit(node: &Node, url: &str) -> Result<(), String> {
    WebClient::connect(node).ask(&format!("GET {}", url.strip_prefix("http://localhost").unwrap())).outcome()
}

impl Aws<'_> {
    /// Each user's secret is the user's name.
    fn client(self) -> WebClient {
        WebClient::log_in(self.node, self.user, self.user)
    }

    fn sns(self, action: &str, parameters: &[(&str, &str)]) -> Result<String, String> {
        let pair = |(name, value): &(&str, &str)| format!("&{name}={}", percent::encoded(value, |_| false));
        let form: String = parameters.iter().map(pair).collect();
        let answer = self.client().ask(&format!("POST / Action={action}&Version=2010-03-31{form}"));
        answer.outcome().map(|()| answer.body)
    }

    fn json(self, target: &str, body: Value) -> Result<Value, String> {
        let answer = self.client().with("X-Amz-Target", target).ask(&format!("POST / {body}"));
        answer.outcome().map(|()| answer.body.parse().unwrap())
    }

    /// Creates a topic and a queue of one name, as many applications do. Returns the topic's ARN.
    fn create(self, name: &str) -> String {
        let is_fifo = name.ends_with(".fifo").to_string();
        let queue = json!({ "QueueName": name, "Attributes": { "FifoQueue": is_fifo } });
        self.json("AmazonSQS.CreateQueue", queue).unwrap();
        let topic = [("Name", name), ("Attributes.entry.1.key", "FifoTopic"), ("Attributes.entry.1.value", &is_fifo)];
        texts(&self.sns("CreateTopic", &topic).unwrap(), "TopicArn").remove(0)
    }

    /// `to` is a URL or a queue's name.
    fn subscribe(self, topic: &str, to: &str, attributes: &[(&str, &str)]) -> Result<String, String> {
        let (protocol, to) = if to.contains("://") { ("http", to.to_owned()) } else { ("sqs", arn("sqs", to)) };
        let names = Vec::from_iter((1..5).map(|at| ["key", "value"].map(|it| format!("Attributes.entry.{at}.{it}"))));
        let mut given = vec![("TopicArn", topic), ("Protocol", protocol), ("Endpoint", &to)];
        given.push(("ReturnSubscriptionArn", "true"));
        for ([key, value], attribute) in names.iter().zip(attributes) {
            given.extend([(&**key, attribute.0), (&**value, attribute.1)]);
        }
        Ok(texts(&self.sns("Subscribe", &given)?, "SubscriptionArn").remove(0))
    }

    fn publish(self, topic: &str, body: &str, more: &[(&str, &str)]) -> Result<String, String> {
        self.sns("Publish", &[&[("TopicArn", topic), ("Message", body)], more].concat())
    }

    fn publish_sized(self, topic: &str, body: &str, size: &str) {
        let [name, kind, value] =
            ["Name", "Value.DataType", "Value.StringValue"].map(|it| format!("MessageAttributes.entry.1.{it}"));
        self.publish(topic, body, &[(&name, "size"), (&kind, "Number"), (&value, size)]).unwrap();
    }

    /// `noun` is `Topic` or `Subscription`.
    fn set(self, noun: &str, arn: &str, name: &str, value: &str) -> Result<String, String> {
        let given = [(&*format!("{noun}Arn"), arn), ("AttributeName", name), ("AttributeValue", value)];
        self.sns(&format!("Set{noun}Attributes"), &given)
    }

    fn get(self, noun: &str, arn: &str, name: &str) -> Option<String> {
        let xml = self.sns(&format!("Get{noun}Attributes"), &[(&format!("{noun}Arn"), arn)]).unwrap();
        texts(&xml, "key").into_iter().zip(texts(&xml, "value")).find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Waits for the next message, and deletes it.
    fn take(self, queue: &str) -> Value {
        let all = ["All"];
        let request =
            json!({ "QueueUrl": queue, "WaitTimeSeconds": 20, "AttributeNames": all, "MessageAttributeNames": all });
        let message = self.json("AmazonSQS.ReceiveMessage", request).unwrap()["Messages"][0].take();
        let deletion = json!({ "QueueUrl": queue, "ReceiptHandle": message["ReceiptHandle"] });
        self.json("AmazonSQS.DeleteMessage", deletion).unwrap();
        message
    }
}

/// Shows the effect of one attribute. The topic and the queue have the attribute's name.
fn prove(aws: Aws<'_>, noun: &str, name: &str) {
    let queue = format!("{noun}{name}");
    let topic = &aws.create(&queue);
    let subscription = &aws.subscribe(topic, &queue, &[]).unwrap();
    let fifo_queue = format!("{queue}.fifo");
    let change = |name, value| aws.set("Subscription", subscription, name, value).unwrap();
    let shown = || aws.get(noun, if noun == "Topic" { topic } else { subscription }, name).unwrap();
    match name {
        "FifoTopic" => {
            let fifo = &aws.create(&fifo_queue);
            aws.subscribe(fifo, &fifo_queue, &[]).unwrap();
            let ids = [("MessageGroupId", "g"), ("MessageDeduplicationId", "d")];
            assert!(aws.publish(fifo, "a", &ids[1..]).unwrap_err().contains("MessageGroupId"));
            assert!(aws.publish(topic, "a", &ids).unwrap_err().contains("Only a FIFO topic"));
            let receipt = aws.publish(fifo, "a", &ids).unwrap();
            let message = aws.take(&fifo_queue);
            assert!(ids.iter().all(|(name, id)| message["Attributes"][name] == *id), "{message}");
            assert!(["MessageId", "SequenceNumber"].iter().all(|it| body_of(&message)[it] == texts(&receipt, it)[0]));
        }
        "ContentBasedDeduplication" | "FifoThroughputScope" => {
            let fifo = &aws.create(&fifo_queue);
            let publish = || aws.publish(fifo, "a", &[("MessageGroupId", "g")]);
            assert!(publish().unwrap_err().contains("ContentBasedDeduplication"));
            aws.set(noun, fifo, "ContentBasedDeduplication", "true").unwrap();
            aws.set(noun, fifo, "FifoThroughputScope", "MessageGroup").and_then(|_| publish()).unwrap();
            let read = aws.client().ok(&format!("POST /topics/sns.{fifo_queue}/groups/g/receive?wait_s=20&from=start"));
            assert!(
                read["messages"][0]["headers"]["MessageDeduplicationId"].as_str().unwrap().starts_with("g ca978112")
            );
        }
        "MaximumMessageSize" => {
            aws.set(noun, topic, name, "1024").and_then(|_| aws.publish(topic, &"a".repeat(1024), &[])).unwrap();
            assert!(aws.publish(topic, &"a".repeat(1025), &[]).unwrap_err().contains("too long"));
        }
        "FilterPolicy" | "FilterPolicyScope" => {
            change("FilterPolicy", r#"{"size":[{"numeric":[">",5]}]}"#);
            let bodies = [r#"{"size":1}"#, r#"{"size":9}"#];
            let by_body = name == "FilterPolicyScope";
            if by_body {
                change(name, "MessageBody");
            }
            bodies.iter().zip(["9", "1"]).for_each(|(body, size)| aws.publish_sized(topic, body, size));
            aws.publish_sized(topic, r#"{"size":7}"#, "07.0");
            let taken = [(); 2].map(|()| body_of(&aws.take(&queue))["Message"].take());
            assert_eq!(taken, [bodies[usize::from(by_body)], r#"{"size":7}"#]);
        }
        "RawMessageDelivery" => {
            change(name, "true");
            aws.publish_sized(topic, "a", "3");
            let message = aws.take(&queue);
            let attributes = json!({ "size": { "DataType": "Number", "StringValue": "3" } });
            assert_eq!((&message["Body"], &message["MessageAttributes"]), (&json!("a"), &attributes));
        }
        "RedrivePolicy" => {
            aws.create("dead");
            change(name, &json!({ "deadLetterTargetArn": arn("sqs", "dead") }).to_string());
            let delete = |name| aws.json("AmazonSQS.DeleteQueue", json!({ "QueueUrl": name })).unwrap();
            aws.publish(topic, "taken", &[]).map(|_| aws.take(&queue)).unwrap();
            delete(&*queue);
            aws.publish(topic, "a", &[]).unwrap();
            assert_eq!(body_of(&aws.take("dead"))["Message"], "a");
            // Without either queue, the message still is not lost.
            delete("dead");
            aws.publish(topic, "b", &[]).unwrap();
            let trigger = format!("GET /v1/triggers/sns.{queue}.{}", subscription.rsplit(':').next().unwrap());
            until(|| administer(aws.node, &trigger)["dead_letters"] == 1);
        }
        "TopicArn" => assert_eq!(shown(), arn("sns", &queue)),
        "SubscriptionArn" => assert_eq!([shown(), aws.subscribe(topic, &queue, &[]).unwrap()], [&**subscription; 2]),
        "Owner" => assert_eq!(shown(), "000000000000"),
        "Protocol" => assert_eq!(shown(), "sqs"),
        "Endpoint" => assert_eq!(shown(), arn("sqs", &queue)),
        "SubscriptionsConfirmed" => assert_eq!(shown(), "1"),
        "ConfirmationWasAuthenticated" => assert_eq!(shown(), "true"),
        "SubscriptionsPending" | "PendingConfirmation" => {
            let pending = aws.subscribe(topic, &endpoint().0, &[]).unwrap();
            assert_eq!(aws.get("Topic", topic, "SubscriptionsPending").unwrap(), "1");
            assert_eq!(aws.get("Subscription", &pending, "PendingConfirmation").unwrap(), "true");
        }
        _ => panic!("the table says that {name} acts, so add a proof"),
    }
}

#[test]
fn each_attribute_acts_or_is_kept_or_is_refused_as_the_table_says() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &LOOPBACK);
    super::add_user(&node, "ann", [".*"; 3]);
    let aws = Aws { node: &node, user: "ann" };
    let topic = &aws.create("t");
    let subscription = &aws.subscribe(topic, "t", &[]).unwrap();
    let check = |noun: &str, arn: &str, Attribute { name, values, support }: &Attribute| {
        let name = &name.replace(ANY_ENDPOINT, "SQS");
        let value = match values {
            Values::Number(range) => range.end().to_string(),
            Values::Word([_, word]) => (*word).to_owned(),
            Values::Text | Values::ReadOnly => r#"{"Id":"1"}"#.to_owned(),
        };
        match (support, values) {
            (Support::Implemented(_), _) => prove(aws, noun, name),
            (Support::Harmless(_), Values::ReadOnly) => assert!(aws.set(noun, arn, name, &value).is_err()),
            (Support::Harmless(_), _) => {
                let own = &aws.create(name);
                assert_eq!(aws.set(noun, own, name, &value).map(|_| aws.get(noun, own, name)), Ok(Some(value)));
            }
            (Support::Refused(why), _) => {
                assert!(aws.set(noun, arn, name, &value).unwrap_err().contains(why), "{name}")
            }
        }
    };
    std::thread::scope(|scope| {
        for (noun, arn, table) in [("Topic", topic, OF_TOPICS), ("Subscription", subscription, OF_SUBSCRIPTIONS)] {
            table.iter().for_each(|row| drop(scope.spawn(move || check(noun, arn, row))));
        }
    });
}

#[test]
fn each_action_acts_or_is_refused_as_the_table_says() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let aws = guest(&node);
    let topic = &aws.create("t");
    let subscription = &aws.subscribe(topic, "t", &[]).unwrap();
    let given = [
        ("Name", "new"),
        ("TopicArn", topic),
        ("ResourceArn", topic),
        ("SubscriptionArn", subscription),
        ("Protocol", "sqs"),
        ("Endpoint", &arn("sqs", "t")),
        ("Message", "a"),
        ("PublishBatchRequestEntries.member.1.Id", "e"),
        ("PublishBatchRequestEntries.member.1.Message", "b"),
        ("Tags.member.1.Key", "team"),
        ("TagKeys.member.1", "team"),
        ("Token", "AAAA"),
    ];
    // Each action with a text of its answer, or with `!` and a text that the answer lacks.
    let script = [
        ("CreateTopic", ":new<"),
        ("ListTopics", ":new<"),
        ("TagResource", "Result"),
        ("ListTagsForResource", "team"),
        ("UntagResource", "Result"),
        ("ListTagsForResource", "!team"),
        ("GetTopicAttributes", topic),
        ("SetTopicAttributes", "AttributeName"),
        ("Publish", "<MessageId>"),
        ("PublishBatch", "<Successful><member><Id>e<"),
        ("Subscribe", subscription),
        ("ConfirmSubscription", "Invalid token"),
        ("GetSubscriptionAttributes", subscription),
        ("SetSubscriptionAttributes", "AttributeName"),
        ("ListSubscriptionsByTopic", subscription),
        ("Unsubscribe", "!Error"),
        ("ListSubscriptions", "!member"),
        ("Subscribe", subscription),
        ("DeleteTopic", "!Error"),
        ("GetTopicAttributes", "404 "),
        ("GetCallerIdentity", "user/guest"),
    ];
    for (action, expected) in script {
        let answer = aws.sns(action, &given).unwrap_or_else(|refusal| refusal);
        assert_eq!(answer.contains(expected.trim_start_matches('!')), !expected.starts_with('!'), "{action}: {answer}");
    }
    assert_eq!(administer(&node, "GET /v1/triggers")["triggers"], json!([]));
    for (action, support) in ACTIONS.iter().flat_map(|(names, it)| names.split(' ').map(move |name| (name, it))) {
        match support {
            Support::Refused(why) => assert!(aws.sns(action, &[]).unwrap_err().contains(why), "{action}"),
            _ => assert!(script.iter().any(|(name, _)| *name == action), "{action} acts, so add a proof"),
        }
    }
}

#[test]
fn subscriptions_survive_a_kill_and_share_their_topic_with_kafka() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &LOOPBACK);
    let (url, requests) = endpoint();
    let aws = guest(&node);
    let topic = &aws.create("orders");
    aws.create("dead");
    aws.set("Topic", topic, "DisplayName", "Orders").unwrap();
    aws.subscribe(topic, "orders", &[]).unwrap();
    let redrive = json!({ "deadLetterTargetArn": arn("sqs", "dead") }).to_string();
    let hooked = aws.subscribe(topic, &format!("{url}/refuses?key=hidden"), &[("RedrivePolicy", &redrive)]).unwrap();
    assert!(!aws.sns("ListSubscriptions", &[]).unwrap().contains("hidden"));
    let (head, confirmation) = next(&requests);
    assert!(head.contains("x-amz-sns-message-type: SubscriptionConfirmation"), "{head}");
    // The cursor of the pending subscription passes this message, which the endpoint must never get.
    let event = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{}}"#;
    aws.publish(topic, event, &[("Subject", "Paid")]).unwrap();
    let name = format!("sns.orders.{}", hooked.rsplit(':').next().unwrap());
    until(|| administer(&node, &format!("GET /v1/triggers/{name}"))["backlog"] == 0);
    until(|| administer(&node, &format!("GET /v1/webhooks/{name}"))["backlog"] == 0);
    node.kill();

    let node = Node::start_with(&dir.data(), &LOOPBACK);
    let aws = guest(&node);
    let message = aws.take("orders");
    assert_eq!([&body_of(&message)["Message"], &body_of(&message)["Subject"]], [event, "Paid"]);
    assert_eq!(message["MessageAttributes"], Value::Null);
    assert_eq!(aws.get("Topic", topic, "DisplayName").unwrap(), "Orders");
    visit(&node, confirmation["SubscribeURL"].as_str().unwrap()).unwrap();
    Client::connect(node.kafka).produce("sns.orders", &[b"from Kafka"]);
    assert_eq!(Client::connect(node.kafka).fetch_all("sns.orders", 0), [event, "from Kafka"]);
    let (head, notification) = next(&requests);
    assert!(head.contains(&format!("x-amz-sns-subscription-arn: {hooked}")) && head.contains("text/plain"), "{head}");
    assert_eq!([&notification["Message"], &notification["TopicArn"]], ["from Kafka", topic]);
    assert_eq!(body_of(&aws.take("dead")), notification);
    assert_eq!(body_of(&aws.take("orders"))["MessageId"], notification["MessageId"]);
}

#[test]
fn a_repeated_publish_to_a_fifo_topic_is_delivered_once() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let topic = &guest(&node).create("t.fifo");
    guest(&node).subscribe(topic, "t.fifo", &[("RawMessageDelivery", "true")]).unwrap();
    let publish = |aws: Aws<'_>, body, group, id| {
        let answer = aws.publish(topic, body, &[("MessageGroupId", group), ("MessageDeduplicationId", id)]).unwrap();
        ["MessageId", "SequenceNumber"].map(|name| texts(&answer, name))
    };
    let first = publish(guest(&node), "first", "g", "a");
    assert_eq!(publish(guest(&node), "first", "g", "a"), first);
    node.kill();

    let node = Node::start(&dir.data());
    let aws = guest(&node);
    // As on AWS, an id belongs to the topic, whatever the user, the group and the body are.
    super::add_user(&node, "ann", [".*"; 3]);
    assert_eq!(publish(Aws { node: &node, user: "ann" }, "other", "h", "a"), first);
    aws.set("Topic", topic, "FifoThroughputScope", "MessageGroup").unwrap();
    for (body, group, id) in [("second", "g", "b"), ("third", "h", "b"), ("third", "h", "b"), ("last", "h", "c")] {
        publish(aws, body, group, id);
    }
    assert_eq!([(); 4].map(|()| aws.take("t.fifo")["Body"].take()), ["first", "second", "third", "last"]);
}

#[test]
fn each_role_needs_only_its_own_rights_and_a_confirmation_needs_only_its_token() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[&LOOPBACK[..], &[("POLYLOG_AUTH_FAILURE_DELAY_MS", "0")]].concat());
    let topic = &guest(&node).create("t");
    guest(&node).create("other");
    super::add_user(&node, "till", ["", r"^sns\.t$", ""]);
    let own = r"^(trigger|webhook)\.sns\.t\.";
    super::add_user(&node, "shop", [own, &format!("^t$|{own}"), &format!(r"^t$|^sns\.t$|{own}")]);
    let [till, shop] = ["till", "shop"].map(|user| Aws { node: &node, user });
    let subscription = &shop.subscribe(topic, "t", &[]).unwrap();
    till.publish(topic, "a", &[]).unwrap();
    assert_eq!(body_of(&shop.take("t"))["Message"], "a");
    let redrive = json!({ "deadLetterTargetArn": arn("sqs", "other") }).to_string();
    for denied in [
        shop.publish(topic, "a", &[]),
        shop.subscribe(topic, "other", &[]),
        shop.subscribe(&arn("sns", "other"), "t", &[]),
        shop.set("Subscription", subscription, "RedrivePolicy", &redrive),
        shop.set("Topic", topic, "DisplayName", "mine"),
        till.subscribe(topic, "t", &[]),
        till.sns("Unsubscribe", &[("SubscriptionArn", subscription)]),
        till.sns("GetSubscriptionAttributes", &[("SubscriptionArn", subscription)]),
        till.sns("CreateTopic", &[("Name", "new")]),
        till.sns("DeleteTopic", &[("TopicArn", topic)]),
        till.publish(&arn("sns", "missing"), "a", &[]),
    ] {
        assert!(denied.as_ref().is_err_and(|refusal| refusal.contains("AuthorizationError")), "{denied:?}");
    }
    assert_eq!(texts(&till.sns("ListTopics", &[]).unwrap(), "TopicArn"), [&**topic]);
    assert!(!till.sns("ListSubscriptions", &[]).unwrap().contains("member"));

    let (url, requests) = endpoint();
    assert!(shop.subscribe(topic, "http://10.1.2.3/", &[]).unwrap_err().contains("egress.allow"));
    assert!(shop.subscribe(topic, &url, &[("FilterPolicy", r#"{"a":1}"#)]).unwrap_err().contains("array"));
    assert_eq!(administer(&node, "GET /v1/webhooks")["webhooks"], json!([]));
    let pending = shop.subscribe(topic, &url, &[]).unwrap();
    let confirmation = next(&requests).1;
    let link = confirmation["SubscribeURL"].as_str().unwrap();
    let token = confirmation["Token"].as_str().unwrap();
    let name = format!("sns.t.{}", pending.rsplit(':').next().unwrap());
    let guessed = model::base64::write_id(format!("{name} guess /").as_bytes());
    // A public name gives a request without credentials no user at all.
    let visit = |link: &str| {
        let mut stranger = WebClient::connect(&node).with("Host", "broker.example.com");
        stranger.ask(&format!("GET {}", link.strip_prefix("http://localhost").unwrap())).outcome()
    };
    assert!(visit(&link.replace(token, &guessed)).unwrap_err().contains("Invalid token"));
    assert!(visit(&format!("{link}&Action=ListTopics")).is_err());
    assert_eq!(shop.get("Subscription", &pending, "PendingConfirmation").unwrap(), "true");
    visit(link).and_then(|()| visit(link)).unwrap();
    assert_eq!(shop.get("Subscription", &pending, "PendingConfirmation").unwrap(), "false");
    assert_eq!(administer(&node, &format!("GET /v1/triggers/{name}"))["owner"], "shop");
    shop.sns("Unsubscribe", &[("SubscriptionArn", &pending)]).unwrap();
    assert_eq!(administer(&node, "GET /v1/webhooks")["webhooks"], json!([]));
}

#[test]
fn the_pattern_and_the_paths_of_an_eventbridge_rule_work_unchanged() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let put = |aws: Aws<'_>, details: &[&str]| {
        let entry =
            |detail| json!({ "Source": "shop", "DetailType": "Order Paid", "Detail": detail, "Time": 86_400.5 });
        aws.json("AWSEvents.PutEvents", json!({ "Entries": Vec::from_iter(details.iter().map(entry)) }))
    };
    assert!(put(guest(&node), &["{}"]).unwrap_err().contains("polylog topic create events.default"));
    assert!(guest(&node).json("AWSEvents.PutRule", json!({})).unwrap_err().contains("polylog trigger"));
    for request in ["PUT /v1/topics/events.default {}", "PUT /v1/queues/default {}", "PUT /v1/queues/totals {}"] {
        administer(&node, request);
    }
    let pattern = json!({
        "source": ["shop"], "detail-type": [{ "prefix": "Order" }], "account": ["000000000000"],
        "detail": { "total": [{ "numeric": [">", 100] }] },
    });
    let transform = json!({ "template": "[<total>, <aws.events.event.json>]", "paths": { "total": "$.detail.total" } });
    let targets = json!([{ "queue": "default" }, { "queue": "totals", "transform": transform }]);
    let trigger = json!({ "topic": "events.default", "pattern": pattern, "targets": targets });
    administer(&node, &format!("PUT /v1/triggers/big {trigger}"));
    super::add_user(&node, "till", ["", r"^events\.default$", ""]);
    super::add_user(&node, "reader", ["", "", ".*"]);
    assert!(put(Aws { node: &node, user: "reader" }, &["{}"]).unwrap_err().contains("AccessDeniedException"));
    let answer = put(Aws { node: &node, user: "till" }, &[r#"{"total":5}"#, "[]", r#"{"total":250}"#]).unwrap();
    assert_eq!(
        (&answer["FailedEntryCount"], &answer["Entries"][1]["ErrorCode"]),
        (&json!(1), &json!("MalformedDetail"))
    );
    node.kill();

    let node = Node::start(&dir.data());
    let envelope = json!({
        "version": "0", "id": answer["Entries"][2]["EventId"], "detail-type": "Order Paid", "source": "shop",
        "account": "000000000000", "time": "1970-01-02T00:00:00Z", "region": "us-east-1", "resources": [],
        "detail": { "total": 250 },
    });
    assert_eq!(body_of(&guest(&node).take("default")), envelope);
    assert_eq!(body_of(&guest(&node).take("totals")), json!([250, envelope]));
}

/// `UPDATE_EXPECT=1` regenerates the tables.
#[test]
fn the_page_matches_the_tables() {
    let attribute = |Attribute { name, values, support }: &Attribute| {
        let values = match values {
            Values::Number(range) => format!("{} to {}", range.start(), range.end()),
            Values::Word([default, other]) => format!("`{default}` or `{other}`"),
            Values::Text => "text".to_owned(),
            Values::ReadOnly => "read-only".to_owned(),
        };
        format!("| `{name}` | {values} | {support} |\n")
    };
    let action = |(names, support): &(&str, Support)| format!("| `{}` | {support} |\n", names.replace(' ', "`, `"));
    let tables: [(&str, String); 3] = [
        ("| actions | Polylog |\n|---|---|\n", ACTIONS.iter().map(action).collect()),
        ("| of a topic | values | Polylog |\n|---|---|---|\n", OF_TOPICS.iter().map(attribute).collect()),
        ("| of a subscription | values | Polylog |\n|---|---|---|\n", OF_SUBSCRIPTIONS.iter().map(attribute).collect()),
    ];
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/user/sns.md");
    let found = std::fs::read_to_string(&path).unwrap();
    let page = tables.into_iter().fold(found.clone(), |page, (head, rows)| {
        let (before, table) = page.split_once(head).unwrap();
        format!("{before}{head}{rows}\n{}", table.split_once("\n\n").unwrap().1)
    });
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return std::fs::write(&path, page).unwrap();
    }
    assert!(found == page, "docs/user/sns.md is stale; regenerate it with UPDATE_EXPECT=1");
}
