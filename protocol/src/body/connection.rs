//! JSON answers that list the producers and consumers connected to a broker.

use super::{
    ConsumeFromWhere, ConsumeType, Extended, MessageModel, SubscriptionData, body, body_methods,
};
use std::collections::BTreeMap;

/// A consumer group's connections, with the client versions that mini-MQ adds.
#[doc(hidden)]
pub type FullConsumerConnection = Extended<ConsumerConnection, ClientVersions>;
/// A producer group's connections, with the client versions that mini-MQ adds.
#[doc(hidden)]
pub type FullProducerConnection = Extended<ProducerConnection, ClientVersions>;

body_methods!(FullConsumerConnection, Fastjson);
body_methods!(FullProducerConnection, Fastjson);

body! {
    /// The fields that mini-MQ adds to a list of connections. RocketMQ's tools ignore them.
    #[derive(Eq)]
    #[non_exhaustive]
    #[doc(hidden)]
    pub struct ClientVersions: Fastjson {
        /// Client id → the version of its library, for clients that report it.
        client_versions: Option<BTreeMap<String, String>> = "clientVersions";
    }
}

impl ClientVersions {
    /// The ext field in which a client's heartbeat carries its library version. The version number in the frame header
    /// can only denote a RocketMQ release.
    pub const FIELD: &str = "clientVersion";

    /// Adds a client.
    pub fn insert(&mut self, client_id: &str, version: &str) {
        let versions = self.client_versions.get_or_insert_default();
        versions.insert(client_id.to_owned(), version.to_owned());
    }

    /// The library version that the client has reported, or else the name of the RocketMQ release that its `version`
    /// number denotes.
    pub fn of(&self, client: &Connection) -> String {
        let reported = self
            .client_versions
            .as_ref()
            .and_then(|versions| versions.get(&client.client_id));
        reported
            .cloned()
            .unwrap_or_else(|| crate::version::name(client.version).into_owned())
    }
}

body! {
    /// One client connection.
    #[derive(Eq)]
    pub struct Connection: Fastjson {
        /// `ip:port`.
        client_addr: String = "clientAddr";
        /// The id that the client has chosen.
        client_id: String = "clientId";
        /// Name of the client's language, such as `JAVA`.
        language: Option<String> = "language";
        /// The client's RocketMQ version, as an ordinal of Java's `MQVersion`.
        version: i32 = "version";
    }
}

body! {
    /// Answer to GET_CONSUMER_CONNECTION_LIST (203).
    #[derive(Eq)]
    pub struct ConsumerConnection: Fastjson {
        /// The members of the group.
        connection_set: Vec<Connection> = "connectionSet";
        /// Where the group begins without a stored offset.
        consume_from_where: Option<ConsumeFromWhere> = "consumeFromWhere";
        /// Pull or push.
        consume_type: Option<ConsumeType> = "consumeType";
        /// Clustering or broadcasting.
        message_model: Option<MessageModel> = "messageModel";
        /// Topic → subscription.
        subscription_table: BTreeMap<String, SubscriptionData> = "subscriptionTable";
    }
}

body! {
    /// Answer to GET_PRODUCER_CONNECTION_LIST (204).
    #[derive(Eq)]
    pub struct ProducerConnection: Fastjson {
        /// The members of the group.
        connection_set: Vec<Connection> = "connectionSet";
    }
}

body! {
    /// One producer in the answer to `GET_ALL_PRODUCER_INFO` (328).
    #[derive(Eq)]
    pub struct ProducerInfo: Fastjson {
        /// The id that the client has chosen.
        client_id: String = "clientId";
        /// Name of the client's language.
        language: Option<String> = "language";
        /// Time of its last heartbeat, ms since 1970.
        last_update_timestamp: i64 = "lastUpdateTimestamp";
        /// `/ip:port`, with the slash.
        remote_ip: String = "remoteIP";
        /// The client's RocketMQ version, as an ordinal of Java's `MQVersion`.
        version: i32 = "version";
    }
}

body! {
    /// Answer to GET_ALL_PRODUCER_INFO (328).
    #[derive(Eq)]
    pub struct ProducerTableInfo: Fastjson, large {
        /// Producer group → members.
        data: BTreeMap<String, Vec<ProducerInfo>> = "data";
    }
}
