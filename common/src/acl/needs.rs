//! Which permissions a request needs (`PlainPermissionManager` of RocketMQ 4.9.8). Closes gaps of 4.9.8: every
//! request that sends needs PUB on its topic, also batches and replies.
//!
//! Retry and dead-letter topics belong to a group: an account that may consume as the group may use them.

use minimq_protocol::code::request;
use smallvec::SmallVec;

use super::permission::Permission;

/// What a permission applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    /// A topic of any kind.
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
}

/// A permission that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Need<'a> {
    /// The topic or group.
    pub resource: Resource<'a>,
    /// The permission on it.
    pub permission: Permission,
}

impl<'a> Need<'a> {
    /// The need to publish to a topic.
    #[must_use]
    pub const fn publish(topic: &'a str) -> Self {
        Self {
            resource: Resource::Topic(topic),
            permission: Permission::PUB,
        }
    }

    /// The need to subscribe to a topic.
    #[must_use]
    pub const fn subscribe(topic: &'a str) -> Self {
        Self {
            resource: Resource::Topic(topic),
            permission: Permission::SUB,
        }
    }

    /// The need to consume as a group.
    #[must_use]
    pub const fn consume_as(group: &'a str) -> Self {
        Self {
            resource: Resource::Group(group),
            permission: Permission::SUB,
        }
    }
}

/// The needs of one request. Most have none or few.
pub type Needs<'a> = SmallVec<[Need<'a>; 2]>;

/// What a request code needs at a broker or filter server.
#[derive(Debug, Clone, Copy)]
enum Access {
    AnyAccount,
    Admin,
    /// PUB on the topic. The header may have one-letter names if `short`.
    Publish {
        short: bool,
    },
    /// SUB on the topic.
    Topic,
    /// SUB on the group in this field.
    Group(&'static str),
    /// SUB on the topic and on the consumer group.
    TopicAndGroup,
    /// PUB or SUB on the topic, and SUB on the consumer group.
    Describe,
    /// SUB on the groups and topics in the body.
    InBody,
}

/// The declaration of each code that a broker or filter server serves.
fn declared(code: i32) -> Option<Access> {
    use request::*;
    Some(match code {
        SEND_MESSAGE | SEND_REPLY_MESSAGE | RECALL_MESSAGE => Access::Publish { short: false },
        SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE | SEND_REPLY_MESSAGE_V2 => {
            Access::Publish { short: true }
        }
        PULL_MESSAGE
        | LITE_PULL_MESSAGE
        | UPDATE_CONSUMER_OFFSET
        | POP_MESSAGE
        | ACK_MESSAGE
        | CHANGE_MESSAGE_INVISIBLETIME
        | GET_DEPLOYED_FILTERS
        | REGISTER_MESSAGE_FILTER_CLASS => Access::TopicAndGroup,
        QUERY_MESSAGE | GET_WAITING_MESSAGES => Access::Topic,
        CONSUMER_SEND_MSG_BACK | HANDLE_DEAD_LETTERS => Access::Group("group"),
        UNREGISTER_CLIENT | GET_CONSUMER_LIST_BY_GROUP => Access::Group("consumerGroup"),
        DESCRIBE_FOR_SDK => Access::Describe,
        HEART_BEAT | BATCH_ACK_MESSAGE => Access::InBody,
        QUERY_CONSUMER_OFFSET
        | GET_MAX_OFFSET
        | GET_MIN_OFFSET
        | SEARCH_OFFSET_BY_TIMESTAMP
        | GET_EARLIEST_MSG_STORETIME
        | INVOKE_BROKER_TO_GET_CONSUMER_STATUS
        | CHECK_CLIENT_CONFIG
        | GET_CONSUMER_CONNECTION_LIST
        | GET_PRODUCER_CONNECTION_LIST
        | GET_ALL_PRODUCER_INFO
        | QUERY_TOPIC_CONSUME_BY_WHO
        | LOCK_BATCH_MQ
        | UNLOCK_BATCH_MQ
        | GET_ALL_SUBSCRIPTIONGROUP_CONFIG
        | END_TRANSACTION
        | VIEW_MESSAGE_BY_ID
        | QUERY_CONSUME_QUEUE
        | GET_ALL_TOPIC_CONFIG
        | GET_ALL_CONSUMER_OFFSET
        | GET_ALL_DELAY_OFFSET
        | GET_SYSTEM_TOPIC_LIST_FROM_BROKER
        | GET_BROKER_CONFIG
        | GET_BROKER_RUNTIME_INFO
        | VIEW_BROKER_STATS_DATA
        | GET_TOPIC_STATS_INFO
        | GET_CONSUME_STATS
        | GET_BROKER_CONSUME_STATS
        | QUERY_CONSUME_TIME_SPAN
        | QUERY_CORRECTION_OFFSET
        | GET_CONSUMER_RUNNING_INFO
        | CONSUME_MESSAGE_DIRECTLY
        | GET_BROKER_CLUSTER_ACL_INFO
        | GET_TOPIC_CONFIG
        | GET_SUBSCRIPTIONGROUP_CONFIG
        | GET_BROKER_HA_STATUS
        | GET_DAMAGED_RECORDS
        | GET_MIXED_SUBSCRIPTIONS
        | GET_HELD_PULLS
        | GET_DEAD_LETTERS
        | GET_QUEUE_LOCKS
        | QUERY_ASSIGNMENT
        | GET_RECEIVED_QUEUES
        | GET_FILTER_MODULE
        | GET_FILTER_STATS => Access::AnyAccount,
        _ if BROKER_ADMIN_CODES.contains(&code) => Access::Admin,
        _ => return None,
    })
}

/// Whether a code of a broker or filter server declares what it needs.
#[must_use]
pub fn is_declared(code: i32) -> bool {
    declared(code).is_some()
}

/// The needs of a request, from its ext fields; `field` returns the last value of a name. `None` for HEART_BEAT (34)
/// and BATCH_ACK_MESSAGE, whose needs are in the body: [`Need::consume_as`] for each consumer group and [`Need::subscribe`] for each of its
/// topics.
///
/// A missing field makes no need, because the request's handler refuses the request.
pub fn needs_of<'a>(code: i32, field: impl Fn(&str) -> Option<&'a str>) -> Option<Needs<'a>> {
    let mut needs = Needs::new();
    let topic = || field("topic").map(Need::subscribe);
    let group = |name| field(name).map(Need::consume_as);
    match declared(code) {
        Some(Access::InBody) => return None,
        // Reads the short name of V2 headers and the long one: otherwise a client could evade the check by its choice
        // of header.
        Some(Access::Publish { short }) => {
            let short = if short { field("b") } else { None };
            let long = field("topic").filter(|long| Some(*long) != short);
            needs.extend(short.into_iter().chain(long).map(Need::publish));
        }
        Some(Access::Topic) => needs.extend(topic()),
        Some(Access::Group(name)) => needs.extend(group(name)),
        Some(Access::TopicAndGroup) => {
            needs.extend(topic().into_iter().chain(group("consumerGroup")))
        }
        Some(Access::Describe) => {
            let any = topic().map(|need| Need {
                permission: Permission::ANY,
                ..need
            });
            needs.extend(any.into_iter().chain(group("consumerGroup")))
        }
        Some(Access::AnyAccount | Access::Admin) | None => {}
    }
    Some(needs)
}

/// Codes of a broker that change what all its clients share, or show all their messages. They need an admin account. 4.9.8 has only 17, 25, 200,
/// 207 and 215 here; it leaves 50 to 53 open, so any account can make itself admin.
pub const BROKER_ADMIN_CODES: &[i32] = &[
    request::UPDATE_AND_CREATE_TOPIC,
    request::UPDATE_AND_CREATE_TOPIC_LIST,
    request::UPDATE_BROKER_CONFIG,
    request::UPDATE_AND_CREATE_ACL_CONFIG,
    request::DELETE_ACL_CONFIG,
    request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
    request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
    request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
    request::DELETE_SUBSCRIPTIONGROUP,
    request::DELETE_TOPIC_IN_BROKER,
    request::INVOKE_BROKER_TO_RESET_OFFSET,
    request::REGISTER_FILTER_SERVER,
    request::CLEAN_EXPIRED_CONSUMEQUEUE,
    request::CLONE_GROUP_OFFSET,
    request::CLEAN_UNUSED_TOPIC,
    request::RESUME_CHECK_HALF_MESSAGE,
    request::DELETE_EXPIRED_COMMITLOG,
    request::ELECT_MASTER,
    request::HAND_OVER,
    request::MOVE_QUEUE_OFFSET,
    request::SET_MESSAGE_REQUEST_MODE,
    request::DEPLOY_FILTER,
    request::DELETE_FILTER,
    request::ATTACH_FILTER,
    request::DETACH_FILTER,
    request::BEGIN_BACKUP,
    request::READ_LOG,
];
