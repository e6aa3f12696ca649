// SPDX-License-Identifier: Apache-2.0
//! The messages of the service `apache.rocketmq.v2.MessagingService`, as Protocol Buffers.
//!
//! The members of a `oneof` are optional fields here, and an enumeration is an `i32` with named constants.
//! Both forms have the same bytes on the wire. Fields that the broker never uses are left out, so decoding skips them.
//! Must not know: the meaning of any message.

use bytes::Bytes;
use std::collections::BTreeMap;

/// Declares each field as `number => name: type [encoding]`.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt => $field:ident: $type:ty [$($encoding:tt)*],)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($($encoding)*, tag = $tag)] pub $field: $type,)*
        }
    )*};
}

// Parts that several methods share. An absent `required` message decodes as its default.
messages! {
    /// A point in time since 1970, or a duration. Protocol Buffers gives both the same fields.
    Time {
        1 => seconds: i64 [int64],
        2 => nanos: i32 [int32],
    }
    Status {
        1 => code: i32 [int32],
        2 => message: String [string],
    }
    /// The response of every method that returns only a status, and the failure of every other method.
    StatusResponse {
        1 => status: Status [message, required],
    }
    Resource {
        1 => resource_namespace: String [string],
        2 => name: String [string],
    }
    Address {
        1 => host: String [string],
        2 => port: i32 [int32],
    }
    Endpoints {
        1 => scheme: i32 [int32],
        2 => addresses: Vec<Address> [message, repeated],
    }
    BrokerInfo {
        1 => name: String [string],
        3 => endpoints: Endpoints [message, required],
    }
    MessageQueue {
        1 => topic: Resource [message, required],
        2 => id: i32 [int32],
        3 => permission: i32 [int32],
        4 => broker: BrokerInfo [message, required],
        5 => accept_message_types: Vec<i32> [int32, repeated],
    }
    /// The part of a [`MessageQueue`] that the broker reads in requests.
    QueueName {
        1 => topic: Resource [message, required],
        2 => id: i32 [int32],
    }
    FilterExpression {
        1 => kind: i32 [int32],
        2 => expression: String [string],
    }
    Digest {
        1 => kind: i32 [int32],
        2 => checksum: String [string],
    }
    DeadLetterQueue {
        1 => topic: String [string],
        2 => message_id: String [string],
    }
    SystemProperties {
        1 => tag: Option<String> [string, optional],
        2 => keys: Vec<String> [string, repeated],
        3 => message_id: String [string],
        4 => body_digest: Option<Digest> [message, optional],
        5 => body_encoding: i32 [int32],
        6 => message_type: i32 [int32],
        7 => born_timestamp: Option<Time> [message, optional],
        8 => born_host: String [string],
        9 => store_timestamp: Option<Time> [message, optional],
        10 => store_host: String [string],
        11 => delivery_timestamp: Option<Time> [message, optional],
        12 => receipt_handle: Option<String> [string, optional],
        13 => queue_id: i32 [int32],
        14 => queue_offset: Option<i64> [int64, optional],
        15 => invisible_duration: Option<Time> [message, optional],
        16 => delivery_attempt: Option<i32> [int32, optional],
        17 => message_group: Option<String> [string, optional],
        18 => trace_context: Option<String> [string, optional],
        19 => orphaned_transaction_recovery_duration: Option<Time> [message, optional],
        20 => dead_letter_queue: Option<DeadLetterQueue> [message, optional],
        21 => lite_topic: Option<String> [string, optional],
        22 => priority: Option<i32> [int32, optional],
    }
    WireMessage {
        1 => topic: Resource [message, required],
        2 => user_properties: BTreeMap<String, String> [btree_map = "string, string"],
        3 => system_properties: SystemProperties [message, required],
        4 => body: Bytes [bytes = "bytes"],
    }
}

// Routes and producers.
messages! {
    QueryRouteRequest {
        1 => topic: Resource [message, required],
        2 => endpoints: Endpoints [message, required],
    }
    QueryRouteResponse {
        1 => status: Status [message, required],
        2 => message_queues: Vec<MessageQueue> [message, repeated],
    }
    QueryAssignmentRequest {
        1 => topic: Resource [message, required],
        2 => group: Resource [message, required],
        3 => endpoints: Endpoints [message, required],
    }
    Assignment {
        1 => message_queue: MessageQueue [message, required],
    }
    QueryAssignmentResponse {
        1 => status: Status [message, required],
        2 => assignments: Vec<Assignment> [message, repeated],
    }
    SendMessageRequest {
        1 => messages: Vec<WireMessage> [message, repeated],
    }
    SendResultEntry {
        1 => status: Status [message, required],
        2 => message_id: String [string],
        3 => transaction_id: String [string],
        4 => offset: i64 [int64],
        5 => recall_handle: String [string],
    }
    SendMessageResponse {
        1 => status: Status [message, required],
        2 => entries: Vec<SendResultEntry> [message, repeated],
    }
    EndTransactionRequest {
        1 => topic: Resource [message, required],
        3 => transaction_id: String [string],
        4 => resolution: i32 [int32],
    }
    RecallMessageRequest {
        1 => topic: Resource [message, required],
        2 => recall_handle: String [string],
    }
    RecallMessageResponse {
        1 => status: Status [message, required],
        2 => message_id: String [string],
    }
}

// Consumers with leases.
messages! {
    ReceiveMessageRequest {
        1 => group: Resource [message, required],
        2 => message_queue: QueueName [message, required],
        3 => filter_expression: FilterExpression [message, required],
        4 => batch_size: i32 [int32],
        5 => invisible_duration: Option<Time> [message, optional],
        6 => auto_renew: bool [bool],
        7 => long_polling_timeout: Option<Time> [message, optional],
        8 => attempt_id: Option<String> [string, optional],
    }
    /// Exactly one field is set.
    ReceiveMessageResponse {
        1 => status: Option<Status> [message, optional],
        2 => message: Option<WireMessage> [message, optional],
        3 => delivery_timestamp: Option<Time> [message, optional],
    }
    AckMessageResultEntry {
        1 => message_id: String [string],
        2 => receipt_handle: String [string],
        3 => status: Status [message, required],
    }
    AckMessageEntry {
        1 => message_id: String [string],
        2 => receipt_handle: String [string],
    }
    AckMessageRequest {
        1 => group: Resource [message, required],
        2 => topic: Resource [message, required],
        3 => entries: Vec<AckMessageEntry> [message, repeated],
    }
    AckMessageResponse {
        1 => status: Status [message, required],
        2 => entries: Vec<AckMessageResultEntry> [message, repeated],
    }
    ChangeInvisibleDurationRequest {
        1 => group: Resource [message, required],
        2 => topic: Resource [message, required],
        3 => receipt_handle: String [string],
        4 => invisible_duration: Time [message, required],
        7 => suspend: bool [bool],
    }
    ChangeInvisibleDurationResponse {
        1 => status: Status [message, required],
        2 => receipt_handle: String [string],
    }
    ForwardMessageToDeadLetterQueueRequest {
        1 => group: Resource [message, required],
        2 => topic: Resource [message, required],
        3 => receipt_handle: String [string],
    }
    /// Exactly one field is set.
    OffsetOption {
        1 => policy: Option<i32> [int32, optional],
        2 => offset: Option<i64> [int64, optional],
        3 => tail_n: Option<i64> [int64, optional],
        4 => timestamp: Option<i64> [int64, optional],
    }
    SyncLiteSubscriptionRequest {
        1 => action: i32 [int32],
        2 => topic: Resource [message, required],
        3 => group: Resource [message, required],
        4 => lite_topic_set: Vec<String> [string, repeated],
        6 => offset_option: Option<OffsetOption> [message, optional],
    }
}

// Consumers with offsets.
messages! {
    PullMessageRequest {
        1 => group: Resource [message, required],
        2 => message_queue: QueueName [message, required],
        3 => offset: i64 [int64],
        4 => batch_size: i32 [int32],
        5 => filter_expression: FilterExpression [message, required],
        6 => long_polling_timeout: Option<Time> [message, optional],
    }
    /// Exactly one field is set.
    PullMessageResponse {
        1 => status: Option<Status> [message, optional],
        2 => message: Option<WireMessage> [message, optional],
        3 => next_offset: Option<i64> [int64, optional],
    }
    /// The request of `UpdateOffset` and, without the offset, of `GetOffset`.
    GroupOffsetRequest {
        1 => group: Resource [message, required],
        2 => message_queue: QueueName [message, required],
        3 => offset: i64 [int64],
    }
    QueryOffsetRequest {
        1 => message_queue: QueueName [message, required],
        2 => query_offset_policy: i32 [int32],
        3 => timestamp: Option<Time> [message, optional],
    }
    /// The response of `GetOffset` and `QueryOffset`.
    OffsetResponse {
        1 => status: Status [message, required],
        2 => offset: i64 [int64],
    }
}

// The telemetry stream.
messages! {
    ExponentialBackoff {
        1 => initial: Time [message, required],
        2 => max: Time [message, required],
        3 => multiplier: f32 [float],
    }
    CustomizedBackoff {
        1 => next: Vec<Time> [message, repeated],
    }
    /// Exactly one backoff is set.
    BackoffPolicy {
        1 => max_attempts: i32 [int32],
        2 => exponential_backoff: Option<ExponentialBackoff> [message, optional],
        3 => customized_backoff: Option<CustomizedBackoff> [message, optional],
    }
    Publishing {
        1 => topics: Vec<Resource> [message, repeated],
        2 => max_body_size: i32 [int32],
        3 => validate_message_type: bool [bool],
    }
    SubscriptionEntry {
        1 => topic: Resource [message, required],
        2 => expression: FilterExpression [message, required],
    }
    Subscribing {
        1 => group: Resource [message, required],
        2 => subscriptions: Vec<SubscriptionEntry> [message, repeated],
        3 => fifo: Option<bool> [bool, optional],
        4 => receive_batch_size: Option<i32> [int32, optional],
        5 => long_polling_timeout: Option<Time> [message, optional],
        6 => lite_subscription_quota: Option<i32> [int32, optional],
        7 => max_lite_topic_size: Option<i32> [int32, optional],
    }
    UserAgent {
        1 => language: i32 [int32],
        2 => version: String [string],
    }
    Metric {
        1 => on: bool [bool],
    }
    /// Either `publishing` or `subscription` is set.
    ClientSettings {
        1 => client_type: Option<i32> [int32, optional],
        3 => backoff_policy: Option<BackoffPolicy> [message, optional],
        4 => request_timeout: Option<Time> [message, optional],
        5 => publishing: Option<Publishing> [message, optional],
        6 => subscription: Option<Subscribing> [message, optional],
        7 => user_agent: UserAgent [message, required],
        8 => metric: Metric [message, required],
    }
    /// Pairs a command of the broker with the client's result.
    Nonce {
        1 => nonce: String [string],
    }
    ThreadStackTrace {
        1 => nonce: String [string],
        2 => thread_stack_trace: String [string],
    }
    VerifyMessageCommand {
        1 => nonce: String [string],
        2 => message: WireMessage [message, required],
    }
    RecoverOrphanedTransactionCommand {
        1 => message: WireMessage [message, required],
        2 => transaction_id: String [string],
    }
    NotifyUnsubscribeLiteCommand {
        1 => lite_topic: String [string],
    }
    /// One field beside the status is set.
    TelemetryCommand {
        1 => status: Option<Status> [message, optional],
        2 => settings: Option<ClientSettings> [message, optional],
        3 => thread_stack_trace: Option<ThreadStackTrace> [message, optional],
        4 => verify_message_result: Option<Nonce> [message, optional],
        5 => recover_orphaned_transaction_command: Option<RecoverOrphanedTransactionCommand> [message, optional],
        6 => print_thread_stack_trace_command: Option<Nonce> [message, optional],
        7 => verify_message_command: Option<VerifyMessageCommand> [message, optional],
        9 => notify_unsubscribe_lite_command: Option<NotifyUnsubscribeLiteCommand> [message, optional],
    }
}

impl Time {
    pub fn from_ms(ms: u64) -> Time {
        Time { seconds: (ms / 1000) as i64, nanos: (ms % 1000) as i32 * 1_000_000 }
    }

    /// Whole milliseconds, rounded down. `None` for a negative or an absurdly large time.
    pub fn ms(&self) -> Option<u64> {
        self.seconds.checked_mul(1000)?.checked_add(i64::from(self.nanos) / 1_000_000)?.try_into().ok()
    }
}
