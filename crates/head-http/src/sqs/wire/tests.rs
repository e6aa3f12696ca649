// SPDX-License-Identifier: Apache-2.0
//! Both protocols, side by side.

use super::*;
use proptest::prelude::*;

fn form(path: &str, body: &str) -> Request {
    let headers = vec![("host".to_owned(), "h".to_owned())];
    Request { method: "POST".into(), path: path.into(), headers, body: body.to_owned().into(), ..Request::default() }
}

fn document(operation: &str, body: &str) -> Request {
    Request { headers: vec![(TARGET.to_owned(), format!("AmazonSQS.{operation}"))], ..form("/", body) }
}

fn text(response: &Response) -> &str {
    str::from_utf8(&response.body).unwrap()
}

fn attributes() -> MessageAttributes {
    let json = r#"{"a":{"DataType":"Number.int","StringValue":"7"},"B":{"DataType":"Binary","BinaryValue":"AP8="}}"#;
    serde_json::from_str(json).unwrap()
}

#[test]
fn both_protocols_decode_to_the_same_operation() {
    let entry = "SendMessageBatchRequestEntry";
    let batch = format!(
        "{entry}.10.Id=b&{entry}.10.MessageBody=y&{entry}.9.Id=a&{entry}.9.MessageBody=x+%C3%A9\
         &{entry}.9.DelaySeconds=-1\
         &{entry}.9.MessageAttribute.1.Name=n.m&{entry}.9.MessageAttribute.1.Value.DataType=Binary\
         &{entry}.9.MessageAttribute.1.Value.BinaryValue=AP8%3D"
    );
    for (name, parameters, members) in [
        (
            "SendMessageBatch",
            &*batch,
            r#""Entries":[{"Id":"a","MessageBody":"x é","DelaySeconds":-1,"MessageAttributes":
               {"n.m":{"DataType":"Binary","BinaryValue":"AP8="}}},{"Id":"b","MessageBody":"y"}]"#,
        ),
        (
            "CreateQueue",
            "QueueName=q&Attribute.Name=DelaySeconds&Attribute.Value=5&Tag.1.Key=k&Tag.1.Value=",
            r#""QueueName":"q","Attributes":{"DelaySeconds":"5"},"tags":{"k":""}"#,
        ),
        (
            "ReceiveMessage",
            "AttributeName=All&MessageAttributeNames.1=a&MessageSystemAttributeNames=&WaitTimeSeconds=2",
            r#""AttributeNames":["All"],"MessageAttributeNames":["a"],"WaitTimeSeconds":2"#,
        ),
        ("UntagQueue", "TagKey.1=a&TagKey.2=b", r#""TagKeys":["a","b"],"Unknown":[{}]"#),
    ] {
        let old = decode(&form("/1/q", &format!("Action={name}&Version=2012-11-05&{parameters}"))).unwrap();
        let new = decode(&document(name, &format!(r#"{{"QueueUrl":"http://h/1/q",{members}}}"#))).unwrap();
        assert_eq!((old.name(), &old), (name, &new));
    }
}

#[test]
fn a_bad_request_gets_the_error_that_names_its_fault() {
    let deletions = |ids: &[&str]| {
        let entries = Vec::from_iter(ids.iter().map(|id| json!({ "Id": id, "ReceiptHandle": "r" })));
        document("DeleteMessageBatch", &json!({ "QueueUrl": "q", "Entries": entries }).to_string())
    };
    let listing = |member: String| document("ListQueues", &format!(r#"{{"a":{member}}}"#));
    for (request, code) in [
        (deletions(&[]), Code::EmptyBatchRequest),
        (deletions(&["a"; 11]), Code::TooManyEntriesInBatchRequest),
        (deletions(&["a", "b", "a"]), Code::BatchEntryIdsNotDistinct),
        (deletions(&["a.b"]), Code::InvalidBatchEntryId),
        (document("Dance", "{}"), Code::InvalidAction),
        (document("AddPermission", "{}"), Code::UnsupportedOperation),
        (document("ListQueues", "{}{"), Code::MalformedInput),
        (document("ListQueues", r#"{"MaxResults":"x"}"#), Code::MalformedInput),
        (document("ChangeMessageVisibility", r#"{"QueueUrl":"q","ReceiptHandle":"r"}"#), Code::MissingParameter),
        (listing("[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX)), Code::MalformedInput),
        (listing(format!("[{}0]", "0,".repeat(VALUES_MAX))), Code::MalformedInput),
        (form("/", ""), Code::MissingAction),
        (form("/", "Action=ListQueues&a=%FF"), Code::MalformedInput),
        (form("/", "Action=ListQueues&a=1&a=2"), Code::InvalidParameterValue),
        (form("/", "Action=ListQueues&a=1&a.b=2"), Code::InvalidParameterValue),
        (form("/", "Action=ListQueues&MaxResults=x"), Code::InvalidParameterValue),
        (form("/", "Action=ListQueues&X-Amz-Signature=0"), Code::IncompleteSignature),
        (form("/", &format!("Action=ListQueues&{}=1", ".".repeat(DEPTH_MAX))), Code::MalformedInput),
        (form("/", &String::from_iter((0..=VALUES_MAX).map(|it| format!("{it}=&")))), Code::MalformedInput),
        (form("/1/q", "Action=TagQueue&Tag.1.Value=v"), Code::MissingParameter),
    ] {
        assert_eq!(decode(&request).map_err(|error| error.code), Err(code), "{:.80?}", request.body);
    }
    assert_eq!(decode(&document("SendMessage", r#"{"QueueUrl":"q"}"#)), Err(SqsError::missing("MessageBody")));
    // Brackets and commas in a string count for nothing.
    assert!(decode(&listing(format!(r#""\"{}\\""#, "[,".repeat(VALUES_MAX)))).is_ok());
}

#[test]
fn a_message_has_its_digests_in_both_protocols() {
    let message = Message::new("i".into(), "r".into(), "a&<\r".into(), [("n".into(), "1".into())].into(), attributes());
    let output = Output::Messages { messages: vec![message] };
    let json: Value = serde_json::from_str(text(&encode(&document("", ""), "ReceiveMessage", &output, 1))).unwrap();
    assert_eq!(json["Messages"][0]["MD5OfBody"], "5601531cd5d2ad52c3e32d732a987079");
    assert_eq!(json["Messages"][0]["MD5OfMessageAttributes"], "5ec86c5e0013a0b35b535254b0cdc608");
    let xml = encode(&form("/", ""), "ReceiveMessage", &output, 1);
    for part in [
        "<ReceiveMessageResult><Message>",
        "<Body>a&amp;&lt;&#xD;</Body>",
        "<Attribute><Name>n</Name><Value>1</Value></Attribute>",
        "<MessageAttribute><Name>B</Name><Value>",
        "<BinaryValue>AP8=</BinaryValue>",
        "<RequestId>00000000-0000-0000-0000-000000000001</RequestId></ResponseMetadata></ReceiveMessageResponse>",
    ] {
        assert!(text(&xml).contains(part), "{part} in {}", text(&xml));
    }
}

#[test]
fn empty_answers_batches_and_errors_have_the_forms_that_sdks_parse() {
    let new = document("", "");
    let old = form("/", "");
    assert_eq!(text(&encode(&new, "ReceiveMessage", &Output::Messages { messages: Vec::new() }, 0)), "{}");
    assert_eq!(text(&encode(&new, "PurgeQueue", &Output::Done {}, 0)), "{}");
    assert!(!text(&encode(&old, "PurgeQueue", &Output::Done {}, 0)).contains("Result"));
    let error = Code::QueueDoesNotExist.because("no\0");
    let batch = Output::DoneBatch([("a".into(), Ok(())), ("b".into(), Err(error.clone()))].into_iter().collect());
    let xml = encode(&old, "DeleteMessageBatch", &batch, 0);
    assert!(text(&xml).contains("<DeleteMessageBatchResultEntry><Id>a</Id></DeleteMessageBatchResultEntry>"));
    assert!(text(&xml).contains("<SenderFault>true</SenderFault>"));
    let json = encode_error(&new, &error, 0);
    assert!(text(&json).contains(r#""__type":"com.amazonaws.sqs#QueueDoesNotExist""#));
    assert!(json.headers.contains(&("x-amzn-query-error", "AWS.SimpleQueueService.NonExistentQueue;Sender".into())));
    assert!(text(&encode_error(&old, &error, 0)).contains("<Message>no\u{FFFD}</Message>"));
}

#[test]
fn only_the_root_and_the_urls_of_queues_belong_to_sqs() {
    assert!(is_sqs(&form("/", "")) && is_sqs(&form("/000000000000/q", "")) && !is_sqs(&form("/queues/q", "")));
    let mut link = Request { method: "GET".into(), query: "Action=PurgeQueue".into(), ..form("/1/q", "") };
    assert!(!is_sqs(&link));
    link.headers.push(("authorization".into(), "a".into()));
    assert!(is_sqs(&link) && decode(&link).is_ok());
}

proptest! {
    #[test]
    fn no_form_causes_a_panic(body in "((Tag|Entries|Attribute|Name|Key|Value|1|DelaySeconds)[.=&]{1,2}){0,12}") {
        drop(decode(&form("/1/q", &format!("Action=SendMessageBatch&{body}"))));
    }
}
