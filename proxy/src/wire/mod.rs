//! The messages of the service `apache.rocketmq.v2.MessagingService`, as far as the proxy reads or writes them. Apache
//! defines them in <https://github.com/apache/rocketmq-apis>.
//!
//! The definitions are simplified without changing the protobuf encoding: an enum is an `i32` with constants, a `oneof`
//! is a group of optional fields, and a map is a list of pairs.

pub(crate) mod compression;
pub(crate) mod headers;
pub(crate) mod memory;
pub(crate) mod message;
pub(crate) mod requests;
pub(crate) mod resource;
pub(crate) mod responses;
pub(crate) mod signature;
pub(crate) mod status;
pub(crate) mod transaction_id;

use bytes::Bytes;

/// Declares protobuf messages. Each field is written as `name: Type = "tag" [prost attributes];`.
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        $name:ident { $($(#[$about:meta])* $field:ident: $type:ty = $tag:literal [$($kind:tt)*];)* }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {$(
            $(#[$about])*
            #[prost($($kind)*, tag = $tag)]
            pub $field: $type,
        )*}
    )*};
}

/// The path prefix of the messaging service's methods.
pub const SERVICE: &str = "/apache.rocketmq.v2.MessagingService/";

/// The path prefix of the standard gRPC health service.
pub const HEALTH_SERVICE: &str = "/grpc.health.v1.Health/";

pub mod serving_status {
    pub const SERVING: i32 = 1;
    pub const NOT_SERVING: i32 = 2;
    pub const SERVICE_UNKNOWN: i32 = 3;
}

messages! {
    HealthCheckRequest {
        service: String = "1" [string];
    }
    HealthCheckResponse {
        status: i32 = "1" [int32];
    }
}

pub mod client_type {
    pub const PRODUCER: i32 = 1;
    pub const PUSH_CONSUMER: i32 = 2;
    pub const SIMPLE_CONSUMER: i32 = 3;
}

pub mod message_type {
    pub const NORMAL: i32 = 1;
    pub const FIFO: i32 = 2;
    pub const DELAY: i32 = 3;
    pub const TRANSACTION: i32 = 4;
    pub const PRIORITY: i32 = 6;
    /// The message types that a topic accepts if it declares no type. `PRIORITY` is excluded, because such a topic
    /// would not deliver by priority.
    pub const MIXED: [i32; 4] = [NORMAL, FIFO, DELAY, TRANSACTION];
    /// All types, with their names in the topic attribute `message.type`.
    pub const ALL: [(i32, &str); 5] = [
        (NORMAL, "NORMAL"),
        (FIFO, "FIFO"),
        (DELAY, "DELAY"),
        (TRANSACTION, "TRANSACTION"),
        (PRIORITY, "PRIORITY"),
    ];
}

// Values of the protocol's enums `FilterType`, `DigestType`, `Encoding`, `TransactionResolution` and
// `TransactionSource`.
pub const FILTER_SQL: i32 = 2;
pub const DIGEST_SHA1: i32 = 3;
pub const ENCODING_IDENTITY: i32 = 1;
pub const ENCODING_GZIP: i32 = 2;
pub const COMMIT: i32 = 1;
pub const ROLLBACK: i32 = 2;
pub const SOURCE_CHECK: i32 = 2;

messages! {
    /// A duration, or a time since 1970.
    Time {
        seconds: i64 = "1" [int64];
        nanos: i32 = "2" [int32];
    }
    Status {
        code: i32 = "1" [int32];
        message: String = "2" [string];
    }
    /// A response with only a status. Every response type has its status in field 1, so this can stand in for any of
    /// them.
    Outcome {
        status: Option<Status> = "1" [message, optional];
    }
    Resource {
        namespace: String = "1" [string];
        name: String = "2" [string];
    }
    Address {
        host: String = "1" [string];
        port: i32 = "2" [int32];
    }
    Endpoints {
        scheme: i32 = "1" [int32];
        addresses: Vec<Address> = "2" [message, repeated];
    }
    Broker {
        name: String = "1" [string];
        endpoints: Option<Endpoints> = "3" [message, optional];
    }
    MessageQueue {
        topic: Option<Resource> = "1" [message, optional];
        id: i32 = "2" [int32];
        permission: i32 = "3" [int32];
        broker: Option<Broker> = "4" [message, optional];
        accept_message_types: Vec<i32> = "5" [int32, repeated];
    }
    Assignment {
        message_queue: Option<MessageQueue> = "1" [message, optional];
    }
    FilterExpression {
        kind: i32 = "1" [int32];
        expression: String = "2" [string];
    }
    SubscriptionEntry {
        topic: Option<Resource> = "1" [message, optional];
        expression: Option<FilterExpression> = "2" [message, optional];
    }
    Digest {
        kind: i32 = "1" [int32];
        checksum: String = "2" [string];
    }
    DeadLetterQueue {
        topic: String = "1" [string];
        message_id: String = "2" [string];
    }
    Property {
        key: String = "1" [string];
        value: String = "2" [string];
    }
    Message {
        topic: Option<Resource> = "1" [message, optional];
        user_properties: Vec<Property> = "2" [message, repeated];
        system_properties: Option<SystemProperties> = "3" [message, optional];
        body: Bytes = "4" [bytes = "bytes"];
    }
    SystemProperties {
        tag: Option<String> = "1" [string, optional];
        keys: Vec<String> = "2" [string, repeated];
        message_id: String = "3" [string];
        body_digest: Option<Digest> = "4" [message, optional];
        body_encoding: i32 = "5" [int32];
        message_type: i32 = "6" [int32];
        born_timestamp: Option<Time> = "7" [message, optional];
        born_host: String = "8" [string];
        store_timestamp: Option<Time> = "9" [message, optional];
        store_host: String = "10" [string];
        delivery_timestamp: Option<Time> = "11" [message, optional];
        receipt_handle: Option<String> = "12" [string, optional];
        queue_id: i32 = "13" [int32];
        queue_offset: Option<i64> = "14" [int64, optional];
        invisible_duration: Option<Time> = "15" [message, optional];
        delivery_attempt: Option<i32> = "16" [int32, optional];
        message_group: Option<String> = "17" [string, optional];
        trace_context: Option<String> = "18" [string, optional];
        transaction_recovery: Option<Time> = "19" [message, optional];
        dead_letter_queue: Option<DeadLetterQueue> = "20" [message, optional];
        lite_topic: Option<String> = "21" [string, optional];
        priority: Option<i32> = "22" [int32, optional];
    }

    RetryPolicy {
        max_attempts: i32 = "1" [int32];
        exponential: Option<ExponentialBackoff> = "2" [message, optional];
        customized: Option<CustomizedBackoff> = "3" [message, optional];
    }
    ExponentialBackoff {
        initial: Option<Time> = "1" [message, optional];
        max: Option<Time> = "2" [message, optional];
        multiplier: f32 = "3" [float];
    }
    CustomizedBackoff {
        next: Vec<Time> = "1" [message, repeated];
    }
    Settings {
        client_type: Option<i32> = "1" [int32, optional];
        access_point: Option<Endpoints> = "2" [message, optional];
        backoff_policy: Option<RetryPolicy> = "3" [message, optional];
        request_timeout: Option<Time> = "4" [message, optional];
        publishing: Option<Publishing> = "5" [message, optional];
        subscription: Option<Subscription> = "6" [message, optional];
        /// Not decoded, and echoed to the client.
        user_agent: Option<Bytes> = "7" [bytes = "bytes", optional];
        metric: Option<Metric> = "8" [message, optional];
    }
    Publishing {
        topics: Vec<Resource> = "1" [message, repeated];
        max_body_size: i32 = "2" [int32];
        validate_message_type: bool = "3" [bool];
    }
    Subscription {
        group: Option<Resource> = "1" [message, optional];
        subscriptions: Vec<SubscriptionEntry> = "2" [message, repeated];
        fifo: Option<bool> = "3" [bool, optional];
        receive_batch_size: Option<i32> = "4" [int32, optional];
        long_polling_timeout: Option<Time> = "5" [message, optional];
    }
    Metric {
        on: bool = "1" [bool];
    }
    TelemetryCommand {
        status: Option<Status> = "1" [message, optional];
        settings: Option<Settings> = "2" [message, optional];
        recover_transaction: Option<RecoverTransaction> = "5" [message, optional];
    }
    RecoverTransaction {
        message: Option<Message> = "1" [message, optional];
        transaction_id: String = "2" [string];
    }

    QueryRouteRequest {
        topic: Option<Resource> = "1" [message, optional];
        endpoints: Option<Endpoints> = "2" [message, optional];
    }
    QueryRouteResponse {
        status: Option<Status> = "1" [message, optional];
        message_queues: Vec<MessageQueue> = "2" [message, repeated];
    }
    QueryAssignmentRequest {
        topic: Option<Resource> = "1" [message, optional];
        group: Option<Resource> = "2" [message, optional];
        endpoints: Option<Endpoints> = "3" [message, optional];
    }
    QueryAssignmentResponse {
        status: Option<Status> = "1" [message, optional];
        assignments: Vec<Assignment> = "2" [message, repeated];
    }
    /// Also decodes the request of `NotifyClientTermination`, which has the same `group` field and no `client_type`.
    HeartbeatRequest {
        group: Option<Resource> = "1" [message, optional];
        client_type: i32 = "2" [int32];
    }
    SendMessageRequest {
        /// Each element is an encoded [`Message`]. Decoding is deferred so that the number of messages can be checked
        /// first: an empty message takes 2 bytes on the wire, but 600 in memory.
        messages: Vec<Bytes> = "1" [bytes = "bytes", repeated];
    }
    SendResult {
        status: Option<Status> = "1" [message, optional];
        message_id: String = "2" [string];
        transaction_id: String = "3" [string];
        offset: i64 = "4" [int64];
        recall_handle: String = "5" [string];
    }
    SendMessageResponse {
        status: Option<Status> = "1" [message, optional];
        entries: Vec<SendResult> = "2" [message, repeated];
    }
    EndTransactionRequest {
        topic: Option<Resource> = "1" [message, optional];
        message_id: String = "2" [string];
        transaction_id: String = "3" [string];
        resolution: i32 = "4" [int32];
        source: i32 = "5" [int32];
    }
    RecallMessageRequest {
        topic: Option<Resource> = "1" [message, optional];
        recall_handle: String = "2" [string];
    }
    RecallMessageResponse {
        status: Option<Status> = "1" [message, optional];
        message_id: String = "2" [string];
    }
    ReceiveMessageRequest {
        group: Option<Resource> = "1" [message, optional];
        message_queue: Option<MessageQueue> = "2" [message, optional];
        filter_expression: Option<FilterExpression> = "3" [message, optional];
        batch_size: i32 = "4" [int32];
        invisible_duration: Option<Time> = "5" [message, optional];
        auto_renew: bool = "6" [bool];
        long_polling_timeout: Option<Time> = "7" [message, optional];
        attempt_id: Option<String> = "8" [string, optional];
    }
    ReceiveMessageResponse {
        status: Option<Status> = "1" [message, optional];
        message: Option<Message> = "2" [message, optional];
        delivery_timestamp: Option<Time> = "3" [message, optional];
    }
    AckEntry {
        message_id: String = "1" [string];
        receipt_handle: String = "2" [string];
    }
    AckMessageRequest {
        group: Option<Resource> = "1" [message, optional];
        topic: Option<Resource> = "2" [message, optional];
        entries: Vec<AckEntry> = "3" [message, repeated];
    }
    AckResult {
        message_id: String = "1" [string];
        receipt_handle: String = "2" [string];
        status: Option<Status> = "3" [message, optional];
    }
    AckMessageResponse {
        status: Option<Status> = "1" [message, optional];
        entries: Vec<AckResult> = "2" [message, repeated];
    }
    ChangeInvisibleDurationRequest {
        group: Option<Resource> = "1" [message, optional];
        topic: Option<Resource> = "2" [message, optional];
        receipt_handle: String = "3" [string];
        invisible_duration: Option<Time> = "4" [message, optional];
        suspend: Option<bool> = "7" [bool, optional];
    }
    ChangeInvisibleDurationResponse {
        status: Option<Status> = "1" [message, optional];
        receipt_handle: String = "2" [string];
    }
    ForwardMessageToDeadLetterQueueRequest {
        group: Option<Resource> = "1" [message, optional];
        topic: Option<Resource> = "2" [message, optional];
        receipt_handle: String = "3" [string];
    }
}

impl Time {
    pub fn of_ms(ms: i64) -> Self {
        Self {
            seconds: ms.div_euclid(1000),
            nanos: ms.rem_euclid(1000) as i32 * 1_000_000,
        }
    }

    /// The value in milliseconds, rounded up so that no timed message is delivered early.
    pub fn ms(&self) -> i64 {
        let subsecond_ms = (i64::from(self.nanos) + 999_999).div_euclid(1_000_000);
        self.seconds
            .saturating_mul(1000)
            .saturating_add(subsecond_ms)
    }
}

impl Resource {
    pub fn named(name: &str) -> Option<Self> {
        Some(Self {
            namespace: String::new(),
            name: name.to_owned(),
        })
    }
}
