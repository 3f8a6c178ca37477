//! The proxy's record of one producer or consumer.

use std::collections::BTreeMap;

use minimq_common::byte_count::{ByteCount, Charge};
use minimq_common::clock::Clock;
use minimq_protocol::Language;
use minimq_protocol::body::{ConsumeType, ConsumerRunningInfo, SubscriptionData};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::sessions::stream::TelemetrySender;
use crate::wire::headers::Headers;

/// Identifies a client. The account is included, because clients choose their ids freely.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) client_id: String,
    pub(crate) access_key: Option<String>,
}

#[derive(Clone, Copy)]
pub(crate) struct SendRules {
    /// The `message_type` that the topic is limited to.
    pub(crate) only_type: Option<i32>,
    pub(crate) has_dedup_window: bool,
}

pub(crate) struct PublishedTopic {
    pub(crate) rules: SendRules,
    /// The topic as the client names it, which may be without its namespace.
    pub(crate) requested_name: String,
    /// One charge against the memory limit of this client, and one against that of all clients.
    pub(crate) _charges: [Charge; 2],
}

pub(crate) struct SubscribedTopic {
    pub(crate) data: SubscriptionData,
    /// One charge against the memory limit of this client, and one against that of all clients.
    pub(crate) _charges: [Charge; 2],
}

/// The client's current topics, group and stream. Only calls that a broker has authorized change them.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) published: BTreeMap<String, PublishedTopic>,
    pub(crate) sends_transactions: bool,
    pub(crate) group: Option<String>,
    pub(crate) is_push: bool,
    pub(crate) subscriptions: BTreeMap<String, SubscribedTopic>,
    pub(crate) stream: Option<TelemetrySender>,
    /// How many times the client has announced that it is shutting down. Waiting receive calls end when this changes.
    pub(crate) terminations: u64,
    /// When the proxy last renewed the registration of this client, if it is an HTTP client.
    pub(crate) renewed: Option<Instant>,
}

impl Activity {
    pub(crate) fn consume_type(&self) -> ConsumeType {
        if self.is_push {
            ConsumeType::ConsumePassively
        } else {
            ConsumeType::ConsumeActively
        }
    }

    pub(crate) fn subscription_data(&self) -> impl Iterator<Item = SubscriptionData> {
        self.subscriptions
            .values()
            .map(|subscription| subscription.data.clone())
    }

    /// Whether the client has announced that it is shutting down, and has not registered again since.
    pub(super) fn has_terminated(&self) -> bool {
        self.terminations > 0 && self.group.is_none() && self.published.is_empty()
    }
}

pub(crate) struct Member {
    pub(crate) identity: Identity,
    pub(crate) language: Language,
    pub(crate) version: String,
    /// When this proxy first saw the client.
    started_ms: i64,
    /// The bytes charged against this client's memory limit for its topics and filters.
    pub(crate) subscription_bytes: ByteCount,
    pub(crate) activity: Mutex<Activity>,
    /// Wakes the task that watches the client's rights at the brokers.
    pub(crate) topics_changed: Notify,
}

/// The default limit of gRPC libraries for one received message.
pub(crate) const DEFAULT_GRPC_MESSAGE_LIMIT: usize = 4 << 20;

impl Member {
    pub(super) fn of_sdk(identity: &Identity, headers: &Headers) -> Self {
        const MAX_VERSION_CHARS: usize = 32;
        let version = headers
            .client_version
            .text()
            .chars()
            .take(MAX_VERSION_CHARS)
            .collect();
        Self::new(identity, language_of(headers.language.text()), version)
    }

    pub(crate) fn new(identity: &Identity, language: Language, version: String) -> Self {
        Self {
            identity: identity.clone(),
            language,
            version,
            started_ms: Clock::system().now_ms(),
            subscription_bytes: ByteCount::default(),
            activity: Mutex::default(),
            topics_changed: Notify::new(),
        }
    }

    /// Whether the client's SDK accepts a message of this encoded length. The .NET, Node.js and Rust SDKs keep gRPC's
    /// default limit, and a larger message would fail their whole call.
    pub(crate) fn can_receive(&self, len: usize) -> bool {
        len <= DEFAULT_GRPC_MESSAGE_LIMIT
            || !matches!(
                self.language,
                Language::Dotnet | Language::NodeJs | Language::Rust
            )
    }

    /// The answer to `GET_CONSUMER_RUNNING_INFO`. RocketMQ's `mqadmin consumerStatus` fails without the consume type or
    /// the start time.
    pub(super) fn running_info(&self) -> ConsumerRunningInfo {
        let activity = self.activity.lock();
        let consume_type = activity.consume_type();
        let started = self.started_ms.to_string();
        let properties = [
            (ConsumerRunningInfo::CONSUME_TYPE, consume_type.as_str()),
            (ConsumerRunningInfo::RECEIVES, "true"),
            (ConsumerRunningInfo::CLIENT_VERSION, &self.version),
            (ConsumerRunningInfo::CONSUMER_START_TIMESTAMP, &started),
        ];
        ConsumerRunningInfo {
            properties: properties
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            subscription_set: activity.subscription_data().collect(),
            ..Default::default()
        }
    }
}

fn language_of(name: &str) -> Language {
    match Language::from_name(name.as_bytes()) {
        // The Node.js SDK reports its language as HTTP.
        Language::Http => Language::NodeJs,
        Language::Unknown(_) if name == "GOLANG" => Language::Go,
        Language::Unknown(_) if name == "DOT_NET" => Language::Dotnet,
        Language::Unknown(_) => Language::Other,
        known => known,
    }
}
