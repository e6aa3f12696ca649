// SPDX-License-Identifier: Apache-2.0
//! The typed fields for the settings of topics, queues, exchanges, bindings, policies and quotas.
//!
//! A field bears the name of its setting. The broker judges each value, so this file repeats no limit and no default.

use super::row::{Control, DURATION, Field, SIZE};

const TTL: Field = Field::new("message-ttl", ("Message TTL", "消息存活时间"), DURATION)
    .example("1h")
    .hint(("An older message expires.", "超过此时长的消息会过期。"));
const LENGTH: Field = Field::new("max-length", ("Maximum length", "消息数上限"), Control::Number)
    .hint(("Counts the ready messages.", "按待消费的消息计数。"));
const BYTES: Field = Field::new("max-length-bytes", ("Maximum size", "大小上限"), SIZE)
    .example("1GiB")
    .hint(("Counts the ready messages, or a whole stream.", "按待消费的消息或整个流计算。"));
const OVERFLOW: Field = Field::new(
    "overflow",
    ("Overflow", "队列已满时"),
    Control::Choice(&["", "drop-head", "reject-publish", "reject-publish-dlx"]),
)
.hint(("By default, the oldest message goes.", "默认丢弃最早的消息。"));
const DEAD_EXCHANGE: Field = Field::new("dead-letter-exchange", ("Dead-letter exchange", "死信交换机"), Control::Text)
    .hint(("Gets rejected and expired messages.", "接收被拒绝和过期的消息。"));
const DEAD_KEY: Field = Field::new("dead-letter-routing-key", ("Dead-letter routing key", "死信路由键"), Control::Text)
    .hint(("By default, a message keeps its key.", "默认保留消息原有的路由键。"));
const DELIVERIES: Field = Field::new("delivery-limit", ("Delivery limit", "重投次数上限"), Control::Number)
    .hint(("Only for quorum queues.", "仅适用于仲裁队列。"));
const EXPIRES: Field = Field::new("expires", ("Delete when unused for", "闲置多久后删除"), DURATION)
    .example("1d")
    .hint(("The queue goes with its messages.", "队列及其消息会一并删除。"));
const ALTERNATE: Field = Field::new("alternate-exchange", ("Alternate exchange", "备用交换机"), Control::Text)
    .hint(("Gets the messages that match no binding.", "接收不匹配任何绑定的消息。"));

pub const TOPIC: &[Field] = &[
    Field::new("retention.ms", ("Retention by age", "保留时长"), DURATION)
        .example("7d")
        .hint(("Older records are deleted. -1 keeps them.", "更早的消息会被删除，-1 表示永久保留。")),
    Field::new("retention.bytes", ("Retention per partition", "每个分区的保留大小"), SIZE)
        .example("1GiB")
        .hint(("The oldest records go first. -1 sets no limit.", "先删除最早的消息，-1 表示不限。")),
    Field::new(
        "cleanup.policy",
        ("Cleanup policy", "清理策略"),
        Control::Choice(&["", "delete", "compact", "compact,delete"]),
    )
    .hint(("compact keeps the last record of each key.", "compact 保留每个键的最后一条消息。")),
    Field::new("max.message.bytes", ("Largest batch", "批次大小上限"), SIZE)
        .example("1MiB")
        .hint(("A larger batch is refused.", "更大的批次会被拒绝。")),
    Field::new(
        "message.timestamp.type",
        ("Timestamps", "时间戳"),
        Control::Choice(&["", "CreateTime", "LogAppendTime"]),
    )
    .hint(("The producer's clock, or the broker's.", "使用生产者或服务器的时钟。")),
    Field::new("delete.retention.ms", ("Retention of tombstones", "墓碑保留时长"), DURATION)
        .example("1d")
        .hint(("Only for compacted topics.", "仅适用于压实的主题。")),
];

pub const QUEUE: &[Field] = &[
    Field { name: "x-message-ttl", ..TTL },
    Field { name: "x-max-length", ..LENGTH },
    Field { name: "x-max-length-bytes", ..BYTES },
    Field { name: "x-overflow", ..OVERFLOW },
    Field { name: "x-dead-letter-exchange", ..DEAD_EXCHANGE },
    Field { name: "x-dead-letter-routing-key", ..DEAD_KEY },
    Field { name: "x-delivery-limit", ..DELIVERIES },
    Field { name: "x-expires", ..EXPIRES },
    Field::new("x-max-priority", ("Maximum priority", "最高优先级"), Control::Number)
        .hint(("Only for classic queues.", "仅适用于经典队列。")),
    Field::new(
        "x-single-active-consumer",
        ("Single active consumer", "单一活跃消费者"),
        Control::Choice(&["", "true", "false"]),
    )
    .hint(("The other consumers stand by.", "其他消费者处于待命状态。")),
];

pub const POLICY: &[Field] = &[TTL, LENGTH, BYTES, OVERFLOW, DEAD_EXCHANGE, DEAD_KEY, DELIVERIES, EXPIRES, ALTERNATE];

pub const EXCHANGE: &[Field] = &[ALTERNATE];

pub const BINDING: &[Field] = &[Field::new(
    "x-match",
    ("Headers that must match", "须匹配的消息头"),
    Control::Choice(&["", "all", "any", "all-with-x", "any-with-x"]),
)
.hint(("Only for a headers exchange. List the headers below.", "仅适用于 headers 交换机，请在下方列出消息头。"))];

pub const QUOTA: &[Field] = &[
    Field::new("in_bytes_per_s", ("Writes per second", "每秒写入"), SIZE)
        .example("1MiB")
        .hint(("A faster client is delayed.", "更快的客户端会被延迟。")),
    Field::new("out_bytes_per_s", ("Reads per second", "每秒读取"), SIZE)
        .example("1MiB")
        .hint(("A faster client is delayed.", "更快的客户端会被延迟。")),
    Field::new("requests_per_s", ("Requests per second", "每秒请求数"), Control::Number)
        .hint(("Each AMQP publish is one request.", "每次 AMQP 发送计为一个请求。")),
    Field::new("busy_percent", ("Processor time in percent", "处理器时间（%）"), Control::Number)
        .hint(("100 is one thread.", "100 表示一个线程。")),
    Field::new("connections_per_s", ("New connections per second", "每秒新建连接数"), Control::Number)
        .hint(("Counted after the login.", "登录后计数。")),
    Field::new("declarations_per_s", ("Declarations per second", "每秒声明数"), Control::Number)
        .hint(("Partitions, queues, exchanges and bindings.", "分区、队列、交换机和绑定。")),
    Field::new("burst", ("Burst factor", "突发倍数"), Control::Number)
        .hint(("5 lets the rates rise fivefold.", "5 表示速率最多可突发到 5 倍。")),
    Field::new("connections_max", ("Open connections", "连接数上限"), Control::Number)
        .hint(("A further connection is refused.", "更多的连接会被拒绝。")),
    Field::new("channels_max", ("Open channels", "通道数上限"), Control::Number)
        .hint(("Only for AMQP.", "仅适用于 AMQP。")),
    Field::new("queues_max", ("Queues", "队列数上限"), Control::Number)
        .hint(("Includes MQTT sessions.", "包括 MQTT 会话。")),
    Field::new("declared_bytes_max", ("Memory of objects", "对象内存上限"), SIZE)
        .example("1MiB")
        .hint(("For a namespace or a user.", "适用于命名空间或用户。")),
    Field::new("stored_bytes_max", ("Stored messages", "存储上限"), SIZE)
        .example("1GiB")
        .hint(("For a namespace.", "适用于命名空间。")),
];
