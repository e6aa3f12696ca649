// SPDX-License-Identifier: Apache-2.0
//! Reply codes, and every error of this head in RabbitMQ 4's wording.
//!
//! Applications and client libraries match on these texts. Each text appears once, and a test compares it with recorded
//! replies of RabbitMQ 4.0.5 (`testdata/rabbitmq-4.0.5.txt`). Other texts are marked "from source" (RabbitMQ's public
//! source) or "our text" (RabbitMQ sends none).
//!
//! Soft codes close the channel, hard codes the connection. On channel 0 every code closes the connection.
//! `errors/of_kernel.rs` maps kernel errors.

mod of_kernel;

pub use of_kernel::{ErrorContext, of_declare, of_delete, of_kernel, of_publish};

use crate::wire::{Malformed, MethodId, ShortString, Value};
use std::fmt;

macro_rules! reply_codes {
    ($( $code:ident $number:literal $name:literal $hard:literal; )*) => {
        /// The reason code of a close or a `basic.return`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ReplyCode {
            $( $code, )*
        }

        impl ReplyCode {
            pub fn number(self) -> u16 {
                match self {
                    $( ReplyCode::$code => $number, )*
                }
            }

            /// The prefix of the reply text, such as `NOT_FOUND`.
            pub fn name(self) -> &'static str {
                match self {
                    $( ReplyCode::$code => $name, )*
                }
            }

            /// Whether the code closes the whole connection.
            pub fn is_hard(self) -> bool {
                match self {
                    $( ReplyCode::$code => $hard, )*
                }
            }
        }
    };
}

// Variant, number, text prefix, hard.
reply_codes! {
    NoRoute 312 "NO_ROUTE" false;
    ConnectionForced 320 "CONNECTION_FORCED" true;
    AccessRefused 403 "ACCESS_REFUSED" false;
    NotFound 404 "NOT_FOUND" false;
    ResourceLocked 405 "RESOURCE_LOCKED" false;
    PreconditionFailed 406 "PRECONDITION_FAILED" false;
    FrameError 501 "FRAME_ERROR" true;
    SyntaxError 502 "SYNTAX_ERROR" true;
    CommandInvalid 503 "COMMAND_INVALID" true;
    ChannelError 504 "CHANNEL_ERROR" true;
    UnexpectedFrame 505 "UNEXPECTED_FRAME" true;
    ResourceError 506 "RESOURCE_ERROR" true;
    NotAllowed 530 "NOT_ALLOWED" true;
    NotImplemented 540 "NOT_IMPLEMENTED" true;
    InternalError 541 "INTERNAL_ERROR" true;
}

/// The kind of a named object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Queue,
    Exchange,
}

/// A queue or exchange as error texts name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub kind: Kind,
    pub name: ShortString,
    pub vhost: ShortString,
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Queue => "queue",
            Kind::Exchange => "exchange",
        };
        write!(f, "{kind} '{}' in vhost '{}'", self.name, self.vhost)
    }
}

/// One side of a comparison that failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Compared {
    /// A property of the declaration itself: `'true'`.
    Property(String),
    /// An argument that the other side does not have: `the value '5' of type 'signedint'`.
    Argument(Box<Value>),
    /// An argument that both sides have: `'5'`.
    Value(Box<Value>),
    None,
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Compared::Property(value) => write!(f, "'{value}'"),
            Compared::Argument(value) => write!(f, "the value '{}' of type '{}'", Plain(value), value.type_name()),
            Compared::Value(value) => write!(f, "'{}'", Plain(value)),
            Compared::None => f.write_str("none"),
        }
    }
}

/// Displays a value without its type, for use between quotes.
struct Plain<'a>(&'a Value);

impl fmt::Display for Plain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Bool(value) => value.fmt(f),
            Value::String(text) | Value::Binary(text) => f.write_str(&String::from_utf8_lossy(text)),
            Value::F32(value) => value.fmt(f),
            Value::F64(value) => value.fmt(f),
            Value::Timestamp(value) => value.fmt(f),
            other => match other.as_integer() {
                Some(value) => value.fmt(f),
                None => fmt::Debug::fmt(other, f),
            },
        }
    }
}

/// The reason why a known argument is invalid. RabbitMQ prints Erlang terms here, and client test suites match on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BadArgument {
    QueueType(ShortString),
    Negative(i64),
    Zero,
    AboveMax(i64),
    Type {
        expected: &'static str,
        got: &'static str,
    },
    /// `{unacceptable_type,longstr}`
    Unacceptable {
        got: &'static str,
    },
    /// `invalid_overflow`
    Word(&'static str),
}

impl fmt::Display for BadArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadArgument::QueueType(kind) => write!(f, "\"unsupported queue type '{kind}'\""),
            BadArgument::Negative(value) => write!(f, "{{value_negative,{value}}}"),
            BadArgument::Zero => f.write_str("{value_zero,0}"),
            BadArgument::AboveMax(value) => write!(f, "{{max_value_exceeded,{value}}}"),
            BadArgument::Type { expected, got } => write!(f, "\"expected {expected}, got {got}\""),
            BadArgument::Unacceptable { got } => write!(f, "{{unacceptable_type,{got}}}"),
            BadArgument::Word(word) => f.write_str(word),
        }
    }
}

/// The reason why a message's `expiration` is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadExpiration {
    NoInteger,
    Negative(i64),
}

impl fmt::Display for BadExpiration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadExpiration::NoInteger => f.write_str("no_integer"),
            BadExpiration::Negative(value) => write!(f, "{{value_negative,{value}}}"),
        }
    }
}

/// A queue type. Displays as RabbitMQ's module name, as in its error texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueType {
    Classic,
    Quorum,
    Stream,
}

impl fmt::Display for QueueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            QueueType::Classic => "rabbit_classic_queue",
            QueueType::Quorum => "rabbit_quorum_queue",
            QueueType::Stream => "rabbit_stream_queue",
        })
    }
}

/// An error for the client. Displays as the reply text without the code's name.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    // Connection errors.
    Login {
        mechanism: ShortString,
    },
    NoVhost {
        vhost: ShortString,
    },
    /// From source.
    VhostAccess {
        vhost: ShortString,
        user: ShortString,
    },
    /// The token of `connection.update-secret` is invalid, or names another user.
    NewSecret,
    /// From source.
    VhostConnectionLimit {
        vhost: ShortString,
        user: ShortString,
        limit: u64,
    },
    /// From source.
    UserConnectionLimit {
        user: ShortString,
        limit: u64,
    },
    /// RabbitMQ closes the socket without a word.
    NodeConnectionLimit,
    /// From source.
    UnknownMechanism {
        mechanism: ShortString,
    },
    /// Our text: RabbitMQ sends none.
    LoginResponse {
        mechanism: &'static str,
    },
    /// From source.
    Negotiation {
        field: &'static str,
        value: u32,
        bound: u32,
        is_floor: bool,
    },
    /// From source.
    ConnectionState {
        state: &'static str,
    },
    /// The reason comes from an operator or from the node.
    Forced {
        reason: String,
    },

    // Frame errors; texts from source.
    FrameTooLarge {
        kind: u8,
        payload_bytes: u32,
        payload_bytes_max: u32,
    },
    FrameEnd {
        kind: u8,
        payload: Snippet,
        end: u8,
    },
    UnknownFrame {
        kind: u8,
        payload: Snippet,
    },
    UnexpectedFrame {
        kind: u8,
        payload: Snippet,
    },
    NoContentHeader {
        class_id: u16,
    },
    ContentHeaderClass {
        class_id: u16,
        got: u16,
    },
    NoContentBody,
    NoMethod,
    /// Our text: RabbitMQ waits forever.
    BodyTooLong {
        bytes: u64,
        announced: u64,
    },
    /// Our text: RabbitMQ silently closes the socket.
    UnknownMethod(MethodId),
    /// Our text, with the code that RabbitMQ uses for malformed tables.
    Syntax(Malformed),
    /// From source.
    NotForServers,

    // Channel errors; texts from source unless recorded.
    ChannelNotOpen,
    ChannelOpenTwice,
    TooManyChannels {
        count: u32,
        channel_max: u16,
    },
    FlowOff,
    MessageTooLarge {
        bytes: u64,
        bytes_max: u64,
    },
    /// Our text: RabbitMQ has no such limit.
    TransactionTooLarge {
        bytes_max: u64,
    },
    /// Our text: RabbitMQ has no limit by default.
    TooManyConsumers {
        consumers_max: usize,
    },
    /// Our text: RabbitMQ has no such limit. Only `basic.get` fails; deliveries to consumers pause instead.
    TooManyUnacked {
        unacked_max: usize,
    },

    // Permission errors; texts from source.
    Access {
        permission: &'static str,
        object: Box<Object>,
        user: ShortString,
    },
    TopicAccess {
        permission: &'static str,
        key: ShortString,
        exchange: Box<Object>,
        user: ShortString,
    },

    // Kernel errors; our texts unless marked.
    /// Names must be UTF-8. RabbitMQ accepts any octets.
    Name {
        name: ShortString,
    },
    /// From the source of the delayed-message plugin.
    DelayedType,
    HashSource,
    BindingWeight {
        key: ShortString,
        weight_max: u32,
    },
    /// Our text: a stream is a topic, so the rules for topics apply.
    StreamName {
        queue: Box<Object>,
        why: &'static str,
    },
    /// This node does not serve the vhost or the stream. Clients reconnect after the reply code 320.
    NotOwner,
    /// The count of `what` exceeds `max`.
    TooMany {
        what: &'static str,
        max: usize,
    },
    TooCostly,
    /// A message does not fit the schema of its topic or exchange, or the arguments name no usable subject.
    Schema {
        reason: String,
    },
    /// From source.
    ConsumerTimeout {
        channel: u16,
        ms: u64,
    },
    /// From source.
    QueueLimit {
        queue: ShortString,
        vhost: ShortString,
        limit: u64,
    },
    /// Our text, with RabbitMQ's code: the quota can also belong to a vhost or a client id.
    ChannelLimit {
        user: ShortString,
    },
    Full(kernel::api::error::Full),
    NoSessionMemory,
    Busy,
    StorageFull,
    Internal {
        what: &'static str,
    },

    // All texts below are in the recording.
    None {
        object: Box<Object>,
    },
    NoneDeclared,
    Inequivalent {
        argument: &'static str,
        object: Box<Object>,
        received: Compared,
        current: Compared,
    },
    /// A consumer or a `basic.get` without acknowledgements met `x-order-by-key`.
    Ordered {
        queue: Box<Object>,
    },
    /// An argument needs a newer stored format.
    Format {
        reason: String,
    },
    Leased {
        queue: Box<Object>,
    },
    Locked {
        queue: Box<Object>,
    },
    Argument {
        argument: &'static str,
        queue: Box<Object>,
        why: BadArgument,
    },
    ArgumentType {
        argument: &'static str,
        queue: Box<Object>,
        got: &'static str,
    },
    ArgumentOfOtherType {
        argument: &'static str,
        queue: Box<Object>,
        queue_type: QueueType,
    },
    Property {
        property: &'static str,
        queue: Box<Object>,
    },
    ServerNamed {
        queue_type: QueueType,
    },
    ReservedName {
        kind: Kind,
        name: ShortString,
    },
    InUse {
        object: Box<Object>,
    },
    NotEmpty {
        queue: Box<Object>,
    },
    DefaultExchange,
    SystemExchange {
        exchange: Box<Object>,
    },
    InternalExchange {
        exchange: Box<Object>,
    },
    /// A type that RabbitMQ has.
    LackingExchangeType {
        kind: ShortString,
        reason: &'static str,
    },
    ExchangeType {
        kind: ShortString,
    },
    Match {
        value: ShortString,
    },
    UserId {
        given: ShortString,
        user: ShortString,
    },
    Expiration {
        given: ShortString,
        why: BadExpiration,
    },
    HeaderType {
        header: &'static str,
        got: &'static str,
    },
    NoReplyConsumer,
    ReplyConsumerAcknowledges,
    ReplyConsumerTwice,
    DeliveryTag(u64),
    GetFromSingleActive {
        queue: Box<Object>,
    },
    ConsumerTagInUse {
        tag: ShortString,
    },
    ExclusiveUse {
        queue: Box<Object>,
    },
    PrefetchSize(u32),
    RecoverWithoutRequeue,
    Immediate,
    TxToConfirm,
    ConfirmToTx,
    NotTransactional,
    /// A full queue rejected a publish of the transaction. The rest of the transaction is committed.
    PartialCommit,
    /// A transaction settles a delivery that its queue has taken back. Nothing is committed. The text is ours.
    DeliveryEnded,
    StreamWithoutPrefetch {
        queue: Box<Object>,
    },
    StreamWithoutAcks {
        queue: Box<Object>,
    },
    StreamPurge {
        queue: Box<Object>,
    },
    StreamGet {
        queue: Box<Object>,
    },
}

impl Refusal {
    /// The limit that the log names for a closed channel. `None` if the kernel has logged, or if nothing went wrong.
    pub fn deciding_setting(&self) -> Option<&'static str> {
        match self {
            Refusal::Access { .. } | Refusal::TopicAccess { .. } | Refusal::QueueLimit { .. } => None,
            // A passive declaration is the usual way to ask whether an object exists.
            Refusal::None { .. } => None,
            Refusal::MessageTooLarge { .. } => Some("message size"),
            Refusal::ConsumerTimeout { .. } => Some("consumer-timeout"),
            Refusal::Schema { .. } => None,
            Refusal::TooCostly => Some("routing steps"),
            _ => Some("protocol"),
        }
    }

    pub fn code(&self) -> ReplyCode {
        match self {
            Refusal::Forced { .. } | Refusal::NotOwner => ReplyCode::ConnectionForced,
            Refusal::Login { .. }
            | Refusal::ReservedName { .. }
            | Refusal::DefaultExchange
            | Refusal::SystemExchange { .. }
            | Refusal::InternalExchange { .. }
            | Refusal::ExclusiveUse { .. }
            | Refusal::Access { .. }
            | Refusal::TopicAccess { .. } => ReplyCode::AccessRefused,
            Refusal::None { .. } | Refusal::NoneDeclared => ReplyCode::NotFound,
            Refusal::Locked { .. } | Refusal::Leased { .. } | Refusal::GetFromSingleActive { .. } => {
                ReplyCode::ResourceLocked
            }
            Refusal::MessageTooLarge { .. }
            | Refusal::Name { .. }
            | Refusal::DelayedType
            | Refusal::HashSource
            | Refusal::BindingWeight { .. }
            | Refusal::StreamName { .. }
            | Refusal::TooMany { .. }
            | Refusal::TooCostly
            | Refusal::Schema { .. }
            | Refusal::Ordered { .. }
            | Refusal::Format { .. }
            | Refusal::QueueLimit { .. }
            | Refusal::ConsumerTimeout { .. }
            | Refusal::Inequivalent { .. }
            | Refusal::Argument { .. }
            | Refusal::ArgumentType { .. }
            | Refusal::ArgumentOfOtherType { .. }
            | Refusal::Property { .. }
            | Refusal::ServerNamed { .. }
            | Refusal::InUse { .. }
            | Refusal::NotEmpty { .. }
            | Refusal::ExchangeType { .. }
            | Refusal::LackingExchangeType { .. }
            | Refusal::Match { .. }
            | Refusal::UserId { .. }
            | Refusal::Expiration { .. }
            | Refusal::HeaderType { .. }
            | Refusal::NoReplyConsumer
            | Refusal::ReplyConsumerAcknowledges
            | Refusal::ReplyConsumerTwice
            | Refusal::DeliveryTag(_)
            | Refusal::TxToConfirm
            | Refusal::ConfirmToTx
            | Refusal::NotTransactional
            | Refusal::PartialCommit
            | Refusal::DeliveryEnded
            | Refusal::StreamWithoutPrefetch { .. } => ReplyCode::PreconditionFailed,
            Refusal::FrameTooLarge { .. }
            | Refusal::FrameEnd { .. }
            | Refusal::UnknownFrame { .. }
            | Refusal::BodyTooLong { .. } => ReplyCode::FrameError,
            Refusal::Syntax(_) | Refusal::LoginResponse { .. } => ReplyCode::SyntaxError,
            Refusal::UnknownMechanism { .. } | Refusal::NotForServers => ReplyCode::CommandInvalid,
            Refusal::ConnectionState { .. } | Refusal::ChannelNotOpen | Refusal::ChannelOpenTwice => {
                ReplyCode::ChannelError
            }
            Refusal::UnexpectedFrame { .. }
            | Refusal::NoContentHeader { .. }
            | Refusal::ContentHeaderClass { .. }
            | Refusal::NoContentBody
            | Refusal::NoMethod => ReplyCode::UnexpectedFrame,
            Refusal::TransactionTooLarge { .. }
            | Refusal::TooManyConsumers { .. }
            | Refusal::TooManyUnacked { .. }
            | Refusal::Busy
            | Refusal::Full(_)
            | Refusal::NoSessionMemory
            | Refusal::StorageFull => ReplyCode::ResourceError,
            Refusal::Internal { .. } => ReplyCode::InternalError,
            Refusal::NoVhost { .. }
            | Refusal::VhostAccess { .. }
            | Refusal::NewSecret
            | Refusal::VhostConnectionLimit { .. }
            | Refusal::UserConnectionLimit { .. }
            | Refusal::NodeConnectionLimit
            | Refusal::Negotiation { .. }
            | Refusal::TooManyChannels { .. }
            | Refusal::ChannelLimit { .. }
            | Refusal::ConsumerTagInUse { .. } => ReplyCode::NotAllowed,
            Refusal::UnknownMethod(_)
            | Refusal::FlowOff
            | Refusal::PrefetchSize(_)
            | Refusal::RecoverWithoutRequeue
            | Refusal::Immediate
            | Refusal::StreamWithoutAcks { .. }
            | Refusal::StreamPurge { .. }
            | Refusal::StreamGet { .. } => ReplyCode::NotImplemented,
        }
    }

    /// The text of a close: the code's name and the message, truncated to fit a short string.
    pub fn reply_text(&self) -> ShortString {
        ShortString::clipped(&format!("{} - {self}", self.code().name()))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Login { mechanism } => write!(
                f,
                "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
            ),
            Refusal::NoVhost { vhost } => write!(f, "vhost {vhost} not found"),
            Refusal::NewSecret => write!(f, "the new secret was refused"),
            Refusal::VhostAccess { vhost, user } => write!(f, "access to vhost '{vhost}' refused for user '{user}'"),
            Refusal::VhostConnectionLimit { vhost, user, limit } => {
                write!(f, "access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached")
            }
            Refusal::UserConnectionLimit { user, limit } => {
                write!(f, "connection refused for user '{user}': user connection limit ({limit}) is reached")
            }
            Refusal::NodeConnectionLimit => f.write_str("connection refused: node connection limit is reached"),
            Refusal::UnknownMechanism { mechanism } => write!(f, "unknown authentication mechanism '{mechanism}'"),
            Refusal::LoginResponse { mechanism } => write!(f, "malformed {mechanism} response"),
            Refusal::Negotiation { field, value, bound, is_floor } => {
                let no_limit = if *value == 0 && *field == "channel_max" { " (no limit)" } else { "" };
                let (than, allowed) = if *is_floor { ("lower", "minimum") } else { ("higher", "maximum") };
                write!(f, "negotiated {field} = {value}{no_limit} is {than} than the {allowed} allowed value ({bound})")
            }
            Refusal::ConnectionState { state } => write!(f, "unexpected method in connection state {state}"),
            Refusal::Forced { reason } => f.write_str(reason),
            Refusal::FrameTooLarge { kind, payload_bytes, payload_bytes_max } => {
                write!(f, "type {kind}, all octets = <<>>: {{frame_too_large,{payload_bytes},{payload_bytes_max}}}")
            }
            Refusal::FrameEnd { kind, payload, end } => {
                write!(f, "type {kind}, {payload}: {{invalid_frame_end_marker,{end}}}")
            }
            Refusal::UnknownFrame { kind, payload } => write!(f, "type {kind}, {payload}: unknown_frame"),
            Refusal::UnexpectedFrame { kind, payload } => write!(f, "type {kind}, {payload}"),
            Refusal::NoContentHeader { class_id } => {
                write!(f, "expected content header for class {class_id}, got non content header frame instead")
            }
            Refusal::ContentHeaderClass { class_id, got } => {
                write!(f, "expected content header for class {class_id}, got one for class {got} instead")
            }
            Refusal::NoContentBody => f.write_str("expected content body, got non content body frame instead"),
            Refusal::NoMethod => f.write_str("expected method frame, got non method frame instead"),
            Refusal::BodyTooLong { bytes, announced } => {
                write!(f, "content header announced {announced} octets, but the body has {bytes}")
            }
            Refusal::UnknownMethod(id) => write!(f, "unknown method {id}"),
            Refusal::Syntax(malformed) => write!(f, "malformed frame: {malformed}"),
            Refusal::NotForServers => f.write_str("unimplemented method"),
            Refusal::ChannelNotOpen => f.write_str("expected 'channel.open'"),
            Refusal::ChannelOpenTwice => f.write_str("second 'channel.open' seen"),
            Refusal::TooManyChannels { count, channel_max } => {
                write!(f, "number of channels opened ({count}) has reached the negotiated channel_max ({channel_max})")
            }
            Refusal::FlowOff => f.write_str("active=false"),
            Refusal::MessageTooLarge { bytes, bytes_max } => {
                write!(f, "message size {bytes} is larger than configured max size {bytes_max}")
            }
            Refusal::TransactionTooLarge { bytes_max } => {
                write!(f, "uncommitted transactions exceed the limit of {bytes_max} octets")
            }
            Refusal::TooManyConsumers { consumers_max } => {
                write!(f, "channel has reached the limit of {consumers_max} consumers")
            }
            Refusal::TooManyUnacked { unacked_max } => {
                write!(f, "channel has reached the limit of {unacked_max} unacknowledged deliveries")
            }
            Refusal::Access { permission, object, user } => {
                write!(f, "{permission} access to {object} refused for user '{user}'")
            }
            Refusal::TopicAccess { permission, key, exchange, user } => {
                let Object { name, vhost, .. } = &**exchange;
                write!(
                    f,
                    "{permission} access to topic '{key}' in exchange topic '{name}' in vhost '{vhost}' \
                     refused for user '{user}'"
                )
            }
            Refusal::Name { name } => write!(f, "the name '{name}' is not UTF-8"),
            Refusal::DelayedType => f.write_str("Invalid argument, 'x-delayed-type' must be an existing exchange type"),
            Refusal::HashSource => f.write_str(
                "an exchange hashes either a header (hash-header) or one of message_id, correlation_id and timestamp \
                 (hash-property)",
            ),
            Refusal::BindingWeight { key, weight_max } => {
                write!(f, "the binding key must be a weight from 1 to {weight_max}, not '{key}'")
            }
            Refusal::StreamName { queue, why } => write!(f, "stream {queue}: {why}"),
            Refusal::NotOwner => f.write_str("this node does not serve the vhost or stream; connect again"),
            Refusal::TooMany { what, max } => write!(f, "exceeded the limit of {max} {what}"),
            Refusal::Schema { reason } | Refusal::Format { reason } => f.write_str(reason),
            Refusal::Ordered { queue } => {
                write!(f, "{queue} has 'x-order-by-key', which needs manual acknowledgements")
            }
            Refusal::TooCostly => f.write_str("routing this message through the bindings is too expensive"),
            Refusal::ConsumerTimeout { channel, ms } => write!(
                f,
                "delivery acknowledgement on channel {channel} timed out. Timeout value used: {ms} ms. This timeout \
                 value can be configured, see consumers doc guide to learn more"
            ),
            Refusal::QueueLimit { queue, vhost, limit } => {
                write!(f, "cannot declare queue '{queue}': queue limit in vhost '{vhost}' ({limit}) is reached")
            }
            Refusal::ChannelLimit { user } => {
                write!(f, "number of channels opened for user '{user}' has reached the maximum allowed limit")
            }
            Refusal::Full(full) => write!(f, "{full}"),
            Refusal::NoSessionMemory => f.write_str("the memory for sessions is full (memory.session_bytes_max)"),
            Refusal::Busy => f.write_str("the broker is overloaded, try again later"),
            Refusal::StorageFull => f.write_str("the broker's storage is full"),
            Refusal::Internal { what } => f.write_str(what),
            Refusal::None { object } => write!(f, "no {object}"),
            Refusal::NoneDeclared => f.write_str("no previously declared queue"),
            Refusal::Inequivalent { argument, object, received, current } => {
                write!(f, "inequivalent arg '{argument}' for {object}: received {received} but current is {current}")
            }
            Refusal::Leased { queue } => {
                write!(f, "{queue} has messages in flight over HTTP. Try again when their leases have ended.")
            }
            Refusal::Locked { queue } => write!(
                f,
                "cannot obtain exclusive access to locked {queue}. It could be originally declared on another \
                 connection or the exclusive property value does not match that of the original declaration."
            ),
            Refusal::Argument { argument, queue, why } => write!(f, "invalid arg '{argument}' for {queue}: {why}"),
            Refusal::ArgumentType { argument, queue, got } => {
                write!(f, "invalid type '{got}' for arg '{argument}' in {queue}")
            }
            Refusal::ArgumentOfOtherType { argument, queue, queue_type } => {
                write!(f, "invalid arg '{argument}' for {queue} of queue type {queue_type}")
            }
            Refusal::Property { property, queue } => write!(f, "invalid property '{property}' for {queue}"),
            Refusal::ServerNamed { queue_type } => {
                write!(f, "Cannot declare a server-named queue for type {queue_type}")
            }
            Refusal::ReservedName { kind, name } => {
                let kind = if *kind == Kind::Queue { "queue" } else { "exchange" };
                write!(f, "{kind} name '{name}' contains reserved prefix 'amq.*'")
            }
            Refusal::InUse { object } => write!(f, "{object} in use"),
            Refusal::NotEmpty { queue } => write!(f, "{queue} not empty"),
            Refusal::DefaultExchange => f.write_str("operation not permitted on the default exchange"),
            Refusal::SystemExchange { exchange } => write!(f, "deletion of system {exchange} not allowed"),
            Refusal::InternalExchange { exchange } => write!(f, "cannot publish to internal {exchange}"),
            Refusal::LackingExchangeType { kind, reason } => write!(f, "invalid exchange type '{kind}': {reason}"),
            Refusal::ExchangeType { kind } => write!(f, "invalid exchange type '{kind}'"),
            Refusal::Match { value } => {
                let value = Snippet::term(value.as_bytes());
                write!(f, "Invalid x-match field value {value}; expected all, any, all-with-x, or any-with-x")
            }
            Refusal::UserId { given, user } => {
                write!(f, "user_id property set to '{given}' but authenticated user was '{user}'")
            }
            Refusal::Expiration { given, why } => write!(f, "invalid expiration '{given}': {why}"),
            Refusal::HeaderType { header, got } => {
                write!(f, "invalid message: {{unacceptable_type_in_header,\"{header}\",{got}}}")
            }
            Refusal::NoReplyConsumer => f.write_str("fast reply consumer does not exist"),
            Refusal::ReplyConsumerAcknowledges => f.write_str("reply consumer cannot acknowledge"),
            Refusal::ReplyConsumerTwice => f.write_str("reply consumer already set"),
            Refusal::DeliveryTag(tag) => write!(f, "unknown delivery tag {tag}"),
            Refusal::GetFromSingleActive { queue } => write!(
                f,
                "cannot obtain access to locked {queue}. basic.get operations are not supported by quorum queues with \
                 single active consumer"
            ),
            Refusal::ConsumerTagInUse { tag } => write!(f, "attempt to reuse consumer tag '{tag}'"),
            Refusal::ExclusiveUse { queue } => write!(f, "{queue} in exclusive use"),
            Refusal::PrefetchSize(bytes) => write!(f, "prefetch_size!=0 ({bytes})"),
            Refusal::RecoverWithoutRequeue => f.write_str("requeue=false"),
            Refusal::Immediate => f.write_str("immediate=true"),
            Refusal::TxToConfirm => f.write_str("cannot switch from tx to confirm mode"),
            Refusal::ConfirmToTx => f.write_str("cannot switch from confirm to tx mode"),
            Refusal::NotTransactional => f.write_str("channel is not transactional"),
            Refusal::PartialCommit => f.write_str("partial tx completion"),
            Refusal::DeliveryEnded => f.write_str("the transaction settles a delivery that was already requeued"),
            Refusal::StreamWithoutPrefetch { queue } => {
                write!(f, "consumer prefetch count is not set for stream {queue}")
            }
            Refusal::StreamWithoutAcks { queue } => {
                write!(f, "automatic acknowledgement not supported by stream {queue}")
            }
            Refusal::StreamPurge { queue } => write!(f, "queue.purge not supported by stream queues {queue}"),
            Refusal::StreamGet { queue } => write!(f, "basic.get not supported by stream queues {queue}"),
        }
    }
}

/// The start of a payload in Erlang notation: `first 16 octets = <<1,2,...>>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snippet(String);

/// Number of payload bytes shown.
const SNIPPET_BYTES_MAX: usize = 16;

impl Snippet {
    pub fn of(payload: &[u8]) -> Snippet {
        match payload.get(..SNIPPET_BYTES_MAX) {
            Some(first) if payload.len() > SNIPPET_BYTES_MAX => {
                Snippet(format!("first 16 octets = {}", Snippet::term(first)))
            }
            _ => Snippet(format!("all octets = {}", Snippet::term(payload))),
        }
    }

    /// `<<"text">>` if every byte is printable, otherwise `<<1,2,3>>`.
    fn term(bytes: &[u8]) -> String {
        if bytes.is_empty() {
            return "<<>>".to_string();
        }
        if bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) {
            return format!("<<\"{}\">>", String::from_utf8_lossy(bytes).replace('\\', "\\\\").replace('"', "\\\""));
        }
        let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
        format!("<<{}>>", numbers.join(","))
    }
}

impl fmt::Display for Snippet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
