// SPDX-License-Identifier: Apache-2.0
//! The forms that publish a message: a new message, an exact copy, or an edited copy.
//!
//! A key or a header's value is plain text, a JSON string such as `"a\nb"`, or `base64:` with the encoded bytes. A
//! header without `=` is null. AMQP's headers have types, so every other JSON value keeps its type there.

use super::input::{Fault, Input, quoted, typed};
use super::row::{ACTION, Action, Control, Field};
use crate::fields::Fields;
use crate::pages::message;
use crate::parts::text;
use crate::view::View;
use crate::words::Words;
use ops::admin::AdminError;
use ops::admin::inspect::MessageAnswer;
use ops::admin::messages::{Encoding, Payload};
use serde_json::{Map, Value, json};

/// A message with a larger part cannot be edited.
const EDITED_BYTES_MAX: usize = 256 * 1024;
const BASE64: &str = "base64:";
/// The starts of the headers that a queue adds to a delivery. An edited copy is a new message, without that history.
const HISTORY_HEADERS: [&str; 4] = ["x-death", "x-first-death-", "x-last-death-", "x-delivery-count"];

const EDIT: Words = ("Publish an edited copy", "编辑后重发");
const EDIT_EFFECT: Words = (
    "Publishes a new message with only what this form shows. The original stays.",
    "发送一条新消息，仅包含此表单所示的内容，原消息保留。",
);
const PAYLOAD: Field = Field::new("payload", ("Body", "消息体"), Control::Lines).example(r#"{"hello": "world"}"#);
const FORMAT: Field = Field::new("format", ("Format", "消息体格式"), Control::Choice(&["text", "base64"]));
const HEADERS: Field = Field::new("headers", ("Headers", "消息头"), Control::Lines).example("region=eu").hint((
    r#"One on each line. Write "a\nb" for text with escapes, and base64:AAE= for bytes."#,
    r#"每行一个。含转义的文本写作 "a\nb"，二进制写作 base64:AAE=。"#,
));
/// The routing key, which a queue does not need, three fields for the content, and then AMQP's properties.
const AMQP_FIELDS: &[Field] = &[
    Field::text("key", ("Routing key", "路由键")),
    PAYLOAD,
    HEADERS,
    FORMAT,
    Field::new(
        "delivery_mode",
        ("Delivery mode (2: persistent)", "投递模式（2：持久）"),
        Control::Choice(&["", "1", "2"]),
    ),
    Field::text("content_type", ("Content type", "内容类型")).example("application/json"),
    Field::text("content_encoding", ("Content encoding", "内容编码")),
    Field::text("message_id", ("Message id", "消息 ID")),
    Field::text("correlation_id", ("Correlation id", "关联 ID")),
    Field::text("reply_to", ("Reply to", "回复地址")),
    Field::text("type", ("Type", "类型")),
    Field::text("priority", ("Priority (0 to 255)", "优先级（0 至 255）")),
    Field::text("expiration", ("Expiration (ms)", "有效期（毫秒）")),
    Field::text("app_id", ("App id", "应用 ID")),
    Field::text("timestamp", ("Timestamp (s since 1970)", "时间戳（秒）")),
];
const PROPERTIES: &[Field] = AMQP_FIELDS.split_at(4).1;

const TO_QUEUE: Action = Action {
    id: "publish-queue",
    title: ("Publish", "发送消息"),
    effect: ("Sends one message. Consumers receive it like any other.", "发送一条消息，消费者会照常收到。"),
    fields: AMQP_FIELDS.split_at(1).1,
    operation: "publish",
    names: &[],
    body: |it| amqp_message(it, "", it.get("name")),
    command: |it| piped(it, "produce --queue={name} --namespace={ns}"),
    then: "queue?name",
    ..ACTION
};

const TO_TOPIC: Action = Action {
    id: "publish-topic",
    fields: &[
        Field::text("key", ("Key", "键")),
        Field::text("partition", ("Partition", "分区"))
            .hint(("Without a number, the key decides.", "留空则由键决定。")),
        PAYLOAD,
        Field { control: Control::Choice(&["text", "base64", "null"]), ..FORMAT }
            .hint(("A null value deletes its key from a compacted topic.", "null 值会从压实主题中删除该键。")),
        HEADERS,
    ],
    operation: "append",
    names: &["name"],
    body: record,
    command: |it| piped(it, "produce {name} --partition={partition}").filter(|_| it.optional("key").is_none()),
    then: "topic?name&tab=records",
    ..TO_QUEUE
};

pub static ACTIONS: &[Action] = &[
    TO_TOPIC,
    TO_QUEUE,
    Action {
        id: "publish-exchange",
        fields: AMQP_FIELDS,
        body: |it| amqp_message(it, it.get("name"), it.get("key")),
        command: |it| piped(it, "produce --exchange={name} --routing-key={key} --namespace={ns}"),
        then: "exchange?name",
        ..TO_QUEUE
    },
    Action { id: "edit-record", title: EDIT, effect: EDIT_EFFECT, ..TO_TOPIC },
    Action { id: "edit-message", title: EDIT, effect: EDIT_EFFECT, then: "queue?name&tab=messages", ..TO_QUEUE },
    Action {
        id: "copy-record",
        title: ("Publish a copy", "重发副本"),
        effect: (
            "Appends the same record to its partition again. Every group reads the copy.",
            "把同一条消息再次写入其分区，所有消费组都会读到该副本。",
        ),
        operation: "copy_record",
        names: &["name", "offset"],
        parameters: &["partition"],
        then: "topic?name&tab=records",
        ..ACTION
    },
    Action {
        id: "copy-message",
        title: ("Publish a copy", "重发副本"),
        effect: (
            "Adds the same message to its queue again. The original stays.",
            "把同一条消息再次发到其队列，原消息保留。",
        ),
        operation: "copy_message",
        names: &["name", "offset"],
        then: "queue?name&tab=messages",
        ..ACTION
    },
];

/// The first values of the form that edits a copy, which would not fit into an address. `None` for every other page.
pub async fn values_of_copy(view: &View<'_>) -> Result<Option<Fields>, AdminError> {
    if view.form.is_some() || !matches!(view.page(), "do/edit-record" | "do/edit-message") {
        return Ok(None);
    }
    let MessageAnswer { mut message, .. } = message::ask(view).with("value_bytes_max", EDITED_BYTES_MAX).get().await?;
    if message.is_cut() || message.headers.iter().any(|it| !is_plain(&it.name) || it.name.contains('=')) {
        return Err(AdminError::invalid(
            "the form cannot hold this message: it is too large, or a header has an odd name",
        ));
    }
    if message.partition.is_none() {
        message.headers.retain(|header| !HISTORY_HEADERS.iter().any(|start| header.name.starts_with(start)));
    }
    let headers = message.headers.iter().map(|header| match &header.value {
        None => format!("{}\n", header.name),
        Some(value) if header.typed => format!("{}={}\n", header.name, value.data),
        Some(value) => format!("{}={}\n", header.name, write_value(value)),
    });
    let (format, payload) = match &message.value {
        None => ("null", String::new()),
        Some(body) if body.encoding == Encoding::Base64 => ("base64", body.data.clone()),
        // A text area would change these characters.
        Some(body) if body.data.contains(['\r', '\0']) => {
            ("base64", Payload::new(body.data.as_bytes(), Encoding::Base64, usize::MAX).data)
        }
        Some(body) => ("text", body.data.clone()),
    };
    let values = [
        ("key", message.key.as_ref().map(write_value).unwrap_or_default()),
        ("partition", view.query.get("partition").to_owned()),
        ("payload", payload),
        ("format", format.to_owned()),
        ("headers", headers.collect()),
    ];
    let properties = PROPERTIES.iter().filter_map(|it| Some((it.name, text::plain(message.properties.get(it.name)?))));
    Ok(Some(Fields(values.into_iter().chain(properties).map(|(name, value)| (name.to_owned(), value)).collect())))
}

/// True if a line of a form keeps the text as it is.
fn is_plain(value: &str) -> bool {
    !value.is_empty() && value.trim() == value && !value.contains(text::is_hidden)
}

fn write_value(Payload { data, encoding, .. }: &Payload) -> String {
    match encoding {
        Encoding::Base64 => format!("{BASE64}{data}"),
        Encoding::Text if is_plain(data) && !data.starts_with(BASE64) && typed(data) == *data => data.clone(),
        Encoding::Text => json!(data).to_string(),
    }
}

fn is_base64(data: &str) -> bool {
    let payload = Payload { data: data.to_owned(), encoding: Encoding::Base64, bytes: 0, decoded: None };
    data.is_empty() || !payload.to_bytes().is_empty()
}

fn read_value(value: &str) -> (String, Encoding) {
    match value.strip_prefix(BASE64) {
        Some(data) => (data.to_owned(), Encoding::Base64),
        None => (serde_json::from_str(value).unwrap_or_else(|_| value.to_owned()), Encoding::Text),
    }
}

fn headers<'a>(input: &'a Input) -> impl Iterator<Item = (&'a str, Option<&'a str>)> {
    input
        .lines("headers")
        .map(|line| line.split_once('=').map_or((line, None), |(name, value)| (name.trim(), Some(value.trim()))))
}

fn payload(input: &Input) -> (String, Encoding) {
    match input.get("format") {
        "base64" => (input.get("payload").split_whitespace().collect(), Encoding::Base64),
        // A browser sends every line break as CR LF.
        _ => (input.get("payload").replace("\r\n", "\n"), Encoding::Text),
    }
}

fn record(input: &Input) -> Result<Value, Fault> {
    let (value, encoding) = payload(input);
    let value = match input.get("format") {
        "null" if value.is_empty() => None,
        "null" => return Err(input.fault("payload", ("A null value has no body.", "null 值不能带消息体。"))),
        _ => Some(value),
    };
    let (key, key_encoding) = input.optional("key").map(read_value).unzip();
    let headers = headers(input).map(|(name, value)| {
        let (value, encoding) = value.map(read_value).unzip();
        json!({ "name": name, "value": value, "encoding": encoding })
    });
    Ok(json!({
        "partition": input.number("partition")?, "key": key, "key_encoding": key_encoding,
        "value": value, "encoding": encoding, "header_list": headers.collect::<Value>(),
    }))
}

fn amqp_message(input: &Input, exchange: &str, key: &str) -> Result<Value, Fault> {
    let mut table = Map::new();
    for (name, value) in headers(input) {
        let value = match value.and_then(|value| value.strip_prefix(BASE64)) {
            Some(data) if !is_base64(data) => {
                return Err(input.fault("headers", ("A value is not base64.", "有一个值不是 base64。")));
            }
            Some(data) => json!({ "$binary": data }),
            None => value.map_or(Value::Null, typed),
        };
        if table.insert(name.to_owned(), value).is_some() {
            return Err(input.fault("headers", ("AMQP takes each name once.", "AMQP 的消息头不能重名。")));
        }
    }
    let given = PROPERTIES.iter().filter_map(|it| Some((it.name.to_owned(), input.optional(it.name)?.into())));
    let mut properties: Map<String, Value> = given.collect();
    if !table.is_empty() {
        properties.insert("headers".to_owned(), table.into());
    }
    let (payload, encoding) = payload(input);
    Ok(json!({ "exchange": exchange, "key": key, "properties": properties, "payload": payload, "encoding": encoding }))
}

/// The CLI makes one message of each line, and takes only plain text as headers. Other messages have no equal command.
fn piped(input: &Input, template: &str) -> Option<String> {
    let (body, _) = payload(input);
    let is_text = |value: &str| typed(value) == value && !value.starts_with(BASE64);
    let is_simple = matches!(input.get("format"), "" | "text")
        && !body.contains('\n')
        && headers(input).all(|(_, value)| value.is_some_and(is_text))
        && PROPERTIES.iter().all(|field| input.optional(field.name).is_none());
    let line = input.line(&format!("{template} --header={{headers}}")).filter(|_| is_simple)?;
    Some(format!("printf '%s\\n' {} | {line}", quoted(&body)))
}
