//! The table of request code, resource and right, for brokers and filter servers. `docs/reference/rights.md` shows it.

use minimq_protocol::code::request;
use minimq_protocol::header::FOR_GROUP;
use minimq_protocol::internal::request_traits::Trait;
use smallvec::SmallVec;

use super::level::Level;
use super::permission::Permission;
use super::right::{Plain, Right, Target};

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

/// A resource of a request, and the right on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ask {
    /// The topic in this field.
    Topic(&'static str, Level),
    /// The group in this field.
    Group(&'static str, Level),
    /// The cluster.
    Cluster(Level),
    /// Each topic and group in the body.
    Body(Level),
    /// The real topic of each message. The broker checks that when it has read the message.
    Message(Level),
    /// The topic and group of each entry of the answer. The handler leaves the other entries out.
    Entries(Level),
    /// The cluster, to see the clients or quotas of other accounts. The handler leaves them out otherwise.
    OtherAccounts(Level),
}

/// Requests that need the same rights.
#[derive(Debug)]
pub struct Row {
    /// What they do, for the manual.
    pub what: &'static str,
    /// Their codes.
    pub codes: &'static [i32],
    /// All of these are needed. With none, any account will do.
    pub asks: &'static [Ask],
}

/// Every code that a broker or filter server serves. It is searched from the top, so sends come first.
pub const TABLE: &[Row] = {
    use Ask::*;
    use Level::*;
    use request::*;
    &[
        Row {
            what: "send, send a batch, reply",
            codes: &[SEND_MESSAGE_V2, SEND_BATCH_MESSAGE, SEND_REPLY_MESSAGE_V2],
            asks: &[Topic("b", Send), Topic("topic", Send)],
        },
        Row {
            what: "send and reply with long field names; recall",
            codes: &[SEND_MESSAGE, SEND_REPLY_MESSAGE, RECALL_MESSAGE],
            asks: &[Topic("topic", Send)],
        },
        Row {
            what: "end a transaction",
            codes: &[END_TRANSACTION],
            asks: &[Message(Send)],
        },
        Row {
            what: "pull, receive, acknowledge, put off",
            codes: &[
                PULL_MESSAGE,
                LITE_PULL_MESSAGE,
                POP_MESSAGE,
                ACK_MESSAGE,
                CHANGE_MESSAGE_INVISIBLETIME,
            ],
            asks: &[
                Topic("topic", Consume),
                Group("consumerGroup", Consume),
                Group(FOR_GROUP, Consume),
                Message(Consume),
            ],
        },
        Row {
            what: "acknowledge a batch",
            codes: &[BATCH_ACK_MESSAGE],
            asks: &[Body(Consume), Message(Consume)],
        },
        Row {
            what: "heartbeat, lock and unlock queues, ask for an assignment",
            codes: &[HEART_BEAT, LOCK_BATCH_MQ, UNLOCK_BATCH_MQ, QUERY_ASSIGNMENT],
            asks: &[Body(Consume)],
        },
        Row {
            what: "commit an offset",
            codes: &[UPDATE_CONSUMER_OFFSET],
            asks: &[Topic("topic", Commit), Group("consumerGroup", Commit)],
        },
        Row {
            what: "send back; replay or drop dead letters",
            codes: &[CONSUMER_SEND_MSG_BACK, HANDLE_DEAD_LETTERS],
            asks: &[Group("group", Consume), Message(Consume)],
        },
        Row {
            what: "leave a group",
            codes: &[UNREGISTER_CLIENT],
            asks: &[Group("consumerGroup", Consume)],
        },
        Row {
            what: "upload a filter",
            codes: &[REGISTER_MESSAGE_FILTER_CLASS],
            asks: &[Topic("topic", Consume), Group("consumerGroup", Consume)],
        },
        Row {
            what: "route and settings of an SDK client",
            codes: &[DESCRIBE_FOR_SDK],
            asks: &[Topic("topic", Use), Group("consumerGroup", Consume)],
        },
        Row {
            what: "messages by key, waiting timers",
            codes: &[QUERY_MESSAGE, GET_WAITING_MESSAGES],
            asks: &[Topic("topic", Read), Message(Read)],
        },
        Row {
            what: "messages by key in all topics, with their states in groups",
            codes: &[LOCATE_MESSAGES],
            asks: &[Topic("topic", Read), Message(Read), Entries(See)],
        },
        Row {
            what: "a message by id",
            codes: &[VIEW_MESSAGE_BY_ID],
            asks: &[Message(Read)],
        },
        Row {
            what: "give a message to one consumer",
            codes: &[CONSUME_MESSAGE_DIRECTLY],
            asks: &[Group("consumerGroup", Consume), Message(Read)],
        },
        Row {
            what: "entries of a queue",
            codes: &[QUERY_CONSUME_QUEUE],
            asks: &[Topic("topic", Read), Group("consumerGroup", See)],
        },
        Row {
            what: "deployed filters, with the notes of one",
            codes: &[GET_DEPLOYED_FILTERS],
            asks: &[
                Topic("topic", Read),
                Group("consumerGroup", See),
                Entries(See),
            ],
        },
        Row {
            what: "a topic's offsets, figures and settings",
            codes: &[
                SEARCH_OFFSET_BY_TIMESTAMP,
                GET_MAX_OFFSET,
                GET_MIN_OFFSET,
                GET_EARLIEST_MSG_STORETIME,
                GET_TOPIC_STATS_INFO,
                GET_TOPIC_CONFIG,
            ],
            asks: &[Topic("topic", See)],
        },
        Row {
            what: "a group's offsets, members, subscriptions and progress",
            codes: &[
                QUERY_CONSUMER_OFFSET,
                GET_CONSUMER_LIST_BY_GROUP,
                GET_CONSUMER_CONNECTION_LIST,
                GET_CONSUME_STATS,
                GET_CONSUMER_RUNNING_INFO,
                GET_RECEIVED_QUEUES,
            ],
            asks: &[
                Topic("topic", See),
                Group("consumerGroup", See),
                Entries(See),
            ],
        },
        Row {
            what: "a group's status, times, settings and open dead letters",
            codes: &[
                INVOKE_BROKER_TO_GET_CONSUMER_STATUS,
                QUERY_CONSUME_TIME_SPAN,
                GET_SUBSCRIPTIONGROUP_CONFIG,
                GET_DEAD_LETTERS,
            ],
            asks: &[Topic("topic", See), Group("group", See)],
        },
        Row {
            what: "the groups of a topic, and their lowest offsets",
            codes: &[QUERY_TOPIC_CONSUME_BY_WHO, QUERY_CORRECTION_OFFSET],
            asks: &[
                Topic("topic", See),
                Group("compareGroup", See),
                Entries(See),
            ],
        },
        Row {
            what: "the state of the archive; what a shorter time would remove",
            codes: &[GET_ARCHIVE_STATUS, PREVIEW_EXPIRY],
            asks: &[Topic("topic", See), Entries(See)],
        },
        Row {
            what: "all topics, all groups",
            codes: &[GET_ALL_TOPIC_CONFIG, GET_ALL_SUBSCRIPTIONGROUP_CONFIG],
            asks: &[Entries(List)],
        },
        Row {
            what: "all offsets, statistics, damage, mixed subscriptions, held pulls, locks, filters and their modules",
            codes: &[
                GET_ALL_CONSUMER_OFFSET,
                VIEW_BROKER_STATS_DATA,
                GET_BROKER_CONSUME_STATS,
                GET_DAMAGED_RECORDS,
                GET_MIXED_SUBSCRIPTIONS,
                GET_HELD_PULLS,
                GET_QUEUE_LOCKS,
                GET_FILTER_STATS,
                GET_FILTER_MODULE,
                GET_GROUP_LAGS,
                GET_TOPIC_USAGE,
            ],
            asks: &[Entries(See)],
        },
        Row {
            what: "quotas and their use",
            codes: &[GET_QUOTAS],
            asks: &[Entries(See), OtherAccounts(Inspect)],
        },
        Row {
            what: "connected producers",
            codes: &[GET_PRODUCER_CONNECTION_LIST, GET_ALL_PRODUCER_INFO],
            asks: &[OtherAccounts(Inspect)],
        },
        Row {
            what: "the broker's settings, totals, replication and standing in the catalog; the version of the accounts; check an expression",
            codes: &[
                GET_BROKER_CONFIG,
                GET_BROKER_RUNTIME_INFO,
                GET_ALL_DELAY_OFFSET,
                CHECK_CLIENT_CONFIG,
                GET_BROKER_CLUSTER_ACL_INFO,
                GET_SYSTEM_TOPIC_LIST_FROM_BROKER,
                GET_BROKER_HA_STATUS,
                GET_CATALOG_STANDING,
            ],
            asks: &[],
        },
        Row {
            what: "create or change a topic",
            codes: &[UPDATE_AND_CREATE_TOPIC],
            asks: &[Topic("topic", Create)],
        },
        Row {
            what: "create or change groups, or several topics",
            codes: &[
                UPDATE_AND_CREATE_TOPIC_LIST,
                UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
                UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
            ],
            asks: &[Body(Create)],
        },
        Row {
            what: "delete or purge a topic",
            codes: &[DELETE_TOPIC_IN_BROKER, PURGE_TOPIC],
            asks: &[Topic("topic", Delete)],
        },
        Row {
            what: "delete a group",
            codes: &[DELETE_SUBSCRIPTIONGROUP],
            asks: &[Group("groupName", Delete)],
        },
        Row {
            what: "reset or move offsets",
            codes: &[INVOKE_BROKER_TO_RESET_OFFSET, MOVE_QUEUE_OFFSET],
            asks: &[Topic("topic", Update), Group("group", Update)],
        },
        Row {
            what: "clone offsets (without a topic: admin)",
            codes: &[CLONE_GROUP_OFFSET],
            asks: &[
                Topic("topic", Update),
                Group("srcGroup", Update),
                Group("destGroup", Update),
            ],
        },
        Row {
            what: "count what is left at a set",
            codes: &[COUNT_REMAINS],
            asks: &[Cluster(Inspect)],
        },
        Row {
            what: "show users and ACLs, check a right",
            codes: &[
                AUTH_GET_USER,
                AUTH_LIST_USER,
                AUTH_GET_ACL,
                AUTH_LIST_ACL,
                CHECK_ACCESS,
            ],
            asks: &[Cluster(Inspect)],
        },
        Row {
            what: "change users and ACLs",
            codes: &[
                AUTH_CREATE_USER,
                AUTH_UPDATE_USER,
                AUTH_DELETE_USER,
                AUTH_CREATE_ACL,
                AUTH_UPDATE_ACL,
                AUTH_DELETE_ACL,
                FORWARD_USER_CHANGE,
                COPY_USERS,
                COPY_ACLS,
            ],
            asks: &[Cluster(Update)],
        },
        Row {
            what: "change the broker's settings, accounts, consume modes and filters; clean up; resume a transaction; change the master; begin a backup; join a catalog",
            codes: &[
                UPDATE_BROKER_CONFIG,
                UPDATE_AND_CREATE_ACL_CONFIG,
                DELETE_ACL_CONFIG,
                UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
                CLEAN_EXPIRED_CONSUMEQUEUE,
                CLEAN_UNUSED_TOPIC,
                RESUME_CHECK_HALF_MESSAGE,
                DELETE_EXPIRED_COMMITLOG,
                SET_MESSAGE_REQUEST_MODE,
                ELECT_MASTER,
                HAND_OVER,
                DEPLOY_FILTER,
                DELETE_FILTER,
                ATTACH_FILTER,
                DETACH_FILTER,
                BEGIN_BACKUP,
                BACK_UP_USERS,
                GET_SET_SETTINGS,
                JOIN_CATALOG,
            ],
            asks: &[Cluster(Admin)],
        },
        Row {
            what: "verify or adopt the archive; list or remove its orphans",
            codes: &[VERIFY_ARCHIVE, ADOPT_ARCHIVE, FIND_ARCHIVE_ORPHANS],
            asks: &[Cluster(Admin)],
        },
        Row {
            what: "bring expired messages back",
            codes: &[RECOVER_EXPIRED_MESSAGES],
            asks: &[Cluster(Admin)],
        },
        Row {
            what: "change the quotas of an account",
            codes: &[UPDATE_ACCOUNT_QUOTA],
            asks: &[Cluster(Admin)],
        },
        Row {
            what: "read the log; register a filter server, which `filterServerAccessKey` may too",
            codes: &[REGISTER_FILTER_SERVER, READ_LOG],
            asks: &[Cluster(Admin)],
        },
    ]
};

/// What the table asks of a code. `None` if the code has no row.
#[must_use]
pub fn asks_of(code: i32) -> Option<&'static [Ask]> {
    let row = TABLE.iter().find(|row| row.codes.contains(&code))?;
    Some(row.asks)
}

/// Whether a code of a broker or filter server declares what it needs.
#[must_use]
pub fn is_declared(code: i32) -> bool {
    asks_of(code).is_some()
}

/// The rights on the cluster and on what the ext fields of a request name. `field` returns the last value of a name.
pub fn rights_in_fields<'a>(
    code: i32,
    field: impl Fn(&str) -> Option<&'a str>,
) -> impl Iterator<Item = Right<'a>> {
    let asks = asks_of(code).unwrap_or_default();
    asks.iter().filter_map(move |ask| match *ask {
        Ask::Topic(name, level) => on_field(field(name), level, Level::on_topic),
        Ask::Group(name, level) => on_field(field(name), level, Level::on_group),
        Ask::Cluster(level) => Some(level.on_cluster()),
        Ask::Body(_) | Ask::Message(_) | Ask::Entries(_) | Ask::OtherAccounts(_) => None,
    })
}

/// A missing field needs no right, because the handler refuses the request or does without it. Tools leave a field blank to mean
/// all topics or groups: a list then shows what the caller may see, and a change needs an admin.
fn on_field<'a>(
    value: Option<&'a str>,
    level: Level,
    right_on: impl Fn(Level, &'a str) -> Right<'a>,
) -> Option<Right<'a>> {
    let is_blank = || value.is_none_or(|name| name.trim().is_empty());
    if level.plain() == Plain::Admin && is_blank() {
        Some(Right::ADMIN)
    } else if level == Level::See && is_blank() {
        None
    } else {
        value.map(|name| right_on(level, name))
    }
}

/// The permissions of `plain_acl.yml` on what the ext fields of a request name; `field` returns the last value of a name. `None` for a
/// consumer's request that names its groups and topics in the body.
pub fn needs_of<'a>(code: i32, field: impl Fn(&str) -> Option<&'a str>) -> Option<Needs<'a>> {
    if asks_of(code).is_some_and(|asks| asks.contains(&Ask::Body(Level::Consume))) {
        return None;
    }
    let needs = rights_in_fields(code, field).filter_map(|right| {
        let resource = match right.target {
            Target::Topic(topic) => Resource::Topic(topic),
            Target::Group(group) => Resource::Group(group),
            Target::Cluster => return None,
        };
        let permission = match right.plain {
            Plain::Permission(permission) => permission,
            Plain::Admin if BROKER_ADMIN_CODES.contains(&code) => return None,
            // An internal topic. Only an admin without lists meets this need.
            Plain::Admin => Permission::DENY,
        };
        Some(Need {
            resource,
            permission,
        })
    });
    Some(needs.collect())
}

/// Codes of a broker that change what all its clients share, or show all their messages. They need an admin account. 4.9.8 has only 17, 25, 200,
/// 207 and 215 here; it leaves 50 to 53 open, so any account can make itself admin.
pub const BROKER_ADMIN_CODES: &[i32] = &Trait::Admin.codes::<{ Trait::Admin.count() }>();
