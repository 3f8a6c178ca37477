//! JSON bodies for the settings that RocketMQ 5.x adds to topics and consumer groups, and for the tables and requests
//! that carry them.
//!
//! Applications build [`TopicConfig`] and [`SubscriptionGroupConfig`] with struct literals, so new fields would break
//! their code. `Extended` pairs these types with the extra settings instead. Every extra field is optional, and is not
//! written if absent.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use super::{DataVersion, SubscriptionGroupConfig, TopicConfig, body, body_methods};
use crate::json::{BodyError, FromValue, ObjectWriter, ToJson, Value, Writer};

/// A body whose fields can be flattened into the JSON object of another body.
pub trait Fields {
    /// Writes the members.
    fn write_fields(&self, object: &mut ObjectWriter<'_>);
}

/// A body of 4.x, `B`, and the fields that were added later, `E`, as one JSON object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extended<B, E> {
    /// The settings of 4.x.
    pub base: Arc<B>,
    /// The additional settings.
    pub extras: E,
}

/// A topic with its attributes.
pub type FullTopic = Extended<TopicConfig, TopicExtras>;
/// A group with the settings of 5.x.
pub type FullGroup = Extended<SubscriptionGroupConfig, GroupExtras>;

body_methods!(FullTopic, Fastjson);
body_methods!(FullGroup, Fastjson);

impl<B, E: Default> From<B> for Extended<B, E> {
    fn from(base: B) -> Self {
        Self {
            base: Arc::new(base),
            extras: E::default(),
        }
    }
}

impl<B, E> Deref for Extended<B, E> {
    type Target = B;

    fn deref(&self) -> &B {
        &self.base
    }
}

impl<B: FromValue, E: FromValue> FromValue for Extended<B, E> {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let parts = B::from_value(value)?.zip(E::from_value(value)?);
        Ok(parts.map(|(base, extras)| Self {
            base: Arc::new(base),
            extras,
        }))
    }
}

impl<B: Fields, E: Fields> ToJson for Extended<B, E> {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        self.base.write_fields(&mut object);
        self.extras.write_fields(&mut object);
        object.end();
    }
}

/// Attributes by name. In a request, a name begins with `+` to set it or with `-` to remove it.
pub type Attributes = BTreeMap<String, String>;

/// Parses attribute changes in the syntax of `UPDATE_AND_CREATE_TOPIC` and the admin tools: `+key=value` or `-key`,
/// separated by commas. The keys keep their signs.
///
/// # Errors
/// What is wrong with the text.
pub fn attribute_changes(text: &str) -> Result<Attributes, String> {
    let mut changes = Attributes::new();
    for change in text
        .split(',')
        .map(str::trim)
        .filter(|change| !change.is_empty())
    {
        let (key, value) = match change.split_once('=') {
            Some((key, value)) if key.starts_with('+') && !value.is_empty() => (key, value),
            None if change.starts_with('-') => (change, ""),
            _ => {
                return Err(format!(
                    "the attribute \"{change}\" must be +key=value or -key"
                ));
            }
        };
        if changes.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(format!("the attribute {} is named twice", &key[1..]));
        }
    }
    Ok(changes)
}

body! {
    /// What 5.x adds to a topic.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct TopicExtras: Fastjson {
        /// The topic's attributes.
        attributes: Option<Attributes> = "attributes";
    }
}

impl TopicExtras {
    /// The attribute `message.type`, if it is set.
    pub fn message_type(&self) -> Option<&str> {
        self.attributes
            .as_ref()?
            .get("message.type")
            .map(String::as_str)
    }
}

body! {
    /// What 5.x adds to a group.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct GroupExtras: Fastjson {
        /// The group's attributes.
        attributes: Option<Attributes> = "attributes";
        /// Whether messages with the same ordering key ("message group") are delivered in order. Default: false.
        consume_message_orderly: Option<bool> = "consumeMessageOrderly";
        /// Time limit for consuming a message, in minutes. Default: 15.
        consume_timeout_minute: Option<i32> = "consumeTimeoutMinute";
        /// The backoff between delivery attempts.
        group_retry_policy: Option<RetryPolicy> = "groupRetryPolicy";
        /// RocketMQ's system flags of the group. Default: 0.
        group_sys_flag: Option<i32> = "groupSysFlag";
        /// The subscriptions that an operator has declared.
        subscription_data_set: Option<Vec<DeclaredSubscription>> = "subscriptionDataSet";
    }
}

body! {
    /// The backoff between attempts to consume a message.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct RetryPolicy: Fastjson {
        /// For the kind `CUSTOMIZED`.
        customized: Option<ListedPauses> = "customizedRetryPolicy";
        /// For the kind `EXPONENTIAL`.
        exponential: Option<GrowingPauses> = "exponentialRetryPolicy";
        /// `CUSTOMIZED` (the default) or `EXPONENTIAL`.
        kind: Option<String> = "type";
    }
}

body! {
    /// A retry backoff with an explicit delay for each attempt.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ListedPauses: Fastjson {
        /// The delays in ms. Default: RocketMQ's 18 delay levels.
        next: Option<Vec<i64>> = "next";
    }
}

body! {
    /// An exponential retry backoff.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct GrowingPauses: Fastjson {
        /// The first delay, ms. Default: 5 s.
        initial: Option<i64> = "initial";
        /// The maximum delay, ms. Default: 2 h.
        max: Option<i64> = "max";
        /// The factor by which the delay grows with each attempt. Default: 2.
        multiplier: Option<i64> = "multiplier";
    }
}

body! {
    /// A subscription in the settings of a group.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct DeclaredSubscription: Fastjson {
        /// Tags or SQL.
        expression: Option<String> = "expression";
        /// `TAG` or `SQL92`.
        expression_type: Option<String> = "expressionType";
        /// The topic.
        topic: Option<String> = "topic";
        /// The subscription's version.
        version: Option<i64> = "version";
    }
}

body! {
    /// All topics of a broker with their attributes: the answer to `GET_ALL_TOPIC_CONFIG` (21) and `topics.json`.
    #[derive(Eq)]
    pub struct FullTopicTable: Fastjson, large {
        /// Version of the table.
        data_version: DataVersion = "dataVersion";
        /// Topic → its settings.
        topic_config_table: BTreeMap<String, FullTopic> = "topicConfigTable";
    }
}

body! {
    /// All groups of a broker with the settings of 5.x: the answer to `GET_ALL_SUBSCRIPTIONGROUP_CONFIG` (201) and
    /// `subscriptionGroup.json`.
    #[derive(Eq)]
    pub struct FullGroupTable: Fastjson, large {
        /// Version of the table.
        data_version: DataVersion = "dataVersion";
        /// Group → its settings.
        subscription_group_table: BTreeMap<String, FullGroup> = "subscriptionGroupTable";
    }
}

body! {
    /// The uncompressed body with which a broker registers at a name server, including topic attributes.
    pub struct FullRegistration: Fastjson, large {
        /// Addresses of the broker's filter servers.
        filter_server_list: Vec<String> = "filterServerList";
        /// The topics: all of them, or those that changed.
        topics: FullTopicTable = "topicConfigSerializeWrapper";
    }
}

impl FullRegistration {
    /// The registration in its compressed form. This form omits the topics' attributes, because name servers of 4.x
    /// cannot read them.
    #[cfg(feature = "zlib")]
    pub fn to_compressed(&self) -> Vec<u8> {
        let topics = self.topics.topic_config_table.iter();
        let body = super::RegisterBrokerBody {
            filter_server_list: Some(self.filter_server_list.clone()),
            topic_config_serialize_wrapper: super::TopicConfigWrapper {
                data_version: self.topics.data_version,
                topic_config_table: topics
                    .map(|(name, topic)| (name.clone(), (*topic.base).clone()))
                    .collect(),
            },
        };
        body.to_compressed()
    }
}

body! {
    /// Request `UPDATE_AND_CREATE_TOPIC_LIST` (18).
    pub struct TopicsToSet: Fastjson, large {
        /// The topics, with changes of their attributes.
        topics: Vec<FullTopic> = "topicConfigList";
    }
}

body! {
    /// Request `UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST` (225).
    pub struct GroupsToSet: Fastjson, large {
        /// The groups.
        groups: Vec<FullGroup> = "groupConfigList";
    }
}
