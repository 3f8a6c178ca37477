//! JSON answers that list the producers and consumers connected to a broker.

use std::collections::BTreeMap;

use super::{ConsumeFromWhere, ConsumeType, MessageModel, SubscriptionData, body};
use crate::json::{BodyError, FromValue, ToJson, Value, Writer};

/// The library versions of the clients that report one, by client id. Only mini-MQ's brokers list them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientVersions(BTreeMap<String, String>);

impl ClientVersions {
    /// The ext field in which a client's heartbeat carries its library version. The version number in the frame header
    /// can only denote a RocketMQ release.
    pub const FIELD: &str = "clientVersion";

    /// Adds the clients of another list.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The library version that the client has reported, or else the name of the RocketMQ release that its `version`
    /// number denotes.
    pub fn of(&self, client: &Connection) -> String {
        let reported = self.0.get(&client.client_id).cloned();
        reported.unwrap_or_else(|| crate::wire::version::name(client.version).into_owned())
    }
}

impl FromIterator<(String, String)> for ClientVersions {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(versions: I) -> Self {
        Self(BTreeMap::from_iter(versions))
    }
}

impl FromValue for ClientVersions {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        Ok(BTreeMap::from_value(value)?.map(Self))
    }
}

impl ToJson for ClientVersions {
    fn write(&self, writer: &mut Writer) {
        self.0.write(writer);
    }

    /// Without a version to report, the answer is exactly RocketMQ's.
    fn is_null(&self) -> bool {
        self.0.is_empty()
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
    } then {
        /// The members' library versions.
        client_versions: ClientVersions = "clientVersions";
    }
}

body! {
    /// Answer to GET_PRODUCER_CONNECTION_LIST (204).
    #[derive(Eq)]
    pub struct ProducerConnection: Fastjson {
        /// The members of the group.
        connection_set: Vec<Connection> = "connectionSet";
    } then {
        /// The members' library versions.
        client_versions: ClientVersions = "clientVersions";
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
