//! The rights that each request code requires on brokers and filter servers. `docs/reference/rights.md` shows the same
//! table.
//!
//! A `Requirement` is general, such as "may send to the topic named in the field `topic`". Filled in from one request,
//! it becomes a `Right`, such as "may send to `Orders`". A `Need` is a `Right` reduced to what a plain account must
//! have.

use minimq_protocol::code::request;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::header::FOR_GROUP;
use smallvec::SmallVec;

use super::level::AccessLevel;
use super::permission::Permission;
use super::right::{PlainRequirement, Right, Target};

/// What a permission applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    /// A topic of any kind.
    Topic(&'a str),
    Group(&'a str),
}

/// A permission that a request needs on one topic or group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Need<'a> {
    pub resource: Resource<'a>,
    pub permission: Permission,
}

impl<'a> Need<'a> {
    #[must_use]
    pub const fn publish(topic: &'a str) -> Self {
        Self {
            resource: Resource::Topic(topic),
            permission: Permission::PUB,
        }
    }

    #[must_use]
    pub const fn subscribe(topic: &'a str) -> Self {
        Self {
            resource: Resource::Topic(topic),
            permission: Permission::SUB,
        }
    }

    #[must_use]
    pub const fn consume_as(group: &'a str) -> Self {
        Self {
            resource: Resource::Group(group),
            permission: Permission::SUB,
        }
    }
}

/// The needs of one request. Most requests have at most two.
pub type Needs<'a> = SmallVec<[Need<'a>; 2]>;

/// One thing that a request code requires: where to find the resource, and which access level the caller needs on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    /// The topic named by this ext field of the request.
    Topic(&'static str, AccessLevel),
    /// The group named by this ext field of the request.
    Group(&'static str, AccessLevel),
    /// The cluster.
    Cluster(AccessLevel),
    /// Each topic and group in the body.
    Body(AccessLevel),
    /// The topic that the request creates. The handler checks this, because less may do, by the broker's settings.
    NewTopic(AccessLevel),
    /// The original topic of each message, even if the message is stored in a retry topic or an internal topic. The
    /// broker checks this after reading the message.
    Message(AccessLevel),
    /// The topic and group of each item that the answer lists. The handler omits those that the caller may not see.
    Entries(AccessLevel),
    /// The cluster, but only to see other accounts' clients or quotas. A caller without this level gets an answer that
    /// omits them.
    OtherAccounts(AccessLevel),
}

/// Requests that need the same rights.
#[derive(Debug)]
pub struct RequirementRow {
    /// What the requests do, for the manual.
    pub what: &'static str,
    /// The request codes.
    pub codes: &'static [i32],
    /// All requirements must be met. If there are none, any authenticated account is allowed.
    pub requirements: &'static [Requirement],
}

/// The requirements of every request code that a broker or filter server serves. Lookup is linear, so sends, the most
/// frequent requests, come first.
pub const REQUIRED_RIGHTS: &[RequirementRow] = {
    use AccessLevel::*;
    use Requirement::*;
    use request::*;
    &[
        RequirementRow {
            what: "send, send a batch, reply",
            codes: &[SEND_MESSAGE_V2, SEND_BATCH_MESSAGE, SEND_REPLY_MESSAGE_V2],
            // These requests have one-letter field names, and `b` is the topic.
            requirements: &[Topic("b", Send), Topic("topic", Send)],
        },
        RequirementRow {
            what: "send or reply (long field names); recall a timed message",
            codes: &[SEND_MESSAGE, SEND_REPLY_MESSAGE, RECALL_MESSAGE],
            requirements: &[Topic("topic", Send)],
        },
        RequirementRow {
            what: "end a transaction",
            codes: &[END_TRANSACTION],
            requirements: &[Message(Send)],
        },
        RequirementRow {
            what: "pull, receive, acknowledge, change the invisible time",
            codes: &[
                PULL_MESSAGE,
                LITE_PULL_MESSAGE,
                POP_MESSAGE,
                ACK_MESSAGE,
                CHANGE_MESSAGE_INVISIBLETIME,
            ],
            requirements: &[
                Topic("topic", Consume),
                Group("consumerGroup", Consume),
                Group(FOR_GROUP, Consume),
                Message(Consume),
            ],
        },
        RequirementRow {
            what: "acknowledge a batch",
            codes: &[BATCH_ACK_MESSAGE],
            requirements: &[Body(Consume), Message(Consume)],
        },
        RequirementRow {
            what: "heartbeat, lock and unlock queues, ask for an assignment",
            codes: &[HEART_BEAT, LOCK_BATCH_MQ, UNLOCK_BATCH_MQ, QUERY_ASSIGNMENT],
            requirements: &[Body(Consume)],
        },
        RequirementRow {
            what: "commit an offset",
            codes: &[UPDATE_CONSUMER_OFFSET],
            requirements: &[Topic("topic", Commit), Group("consumerGroup", Commit)],
        },
        RequirementRow {
            what: "return a message for a retry; replay or drop dead letters",
            codes: &[CONSUMER_SEND_MSG_BACK, HANDLE_DEAD_LETTERS],
            requirements: &[Group("group", Consume), Message(Consume)],
        },
        RequirementRow {
            what: "leave a group",
            codes: &[UNREGISTER_CLIENT],
            requirements: &[Group("consumerGroup", Consume)],
        },
        RequirementRow {
            what: "upload a filter",
            codes: &[REGISTER_MESSAGE_FILTER_CLASS],
            requirements: &[Topic("topic", Consume), Group("consumerGroup", Consume)],
        },
        RequirementRow {
            what: "route and settings of an SDK client",
            codes: &[DESCRIBE_FOR_SDK],
            requirements: &[Topic("topic", Use), Group("consumerGroup", Consume)],
        },
        RequirementRow {
            what: "messages by key, waiting timed messages",
            codes: &[QUERY_MESSAGE, GET_WAITING_MESSAGES],
            requirements: &[Topic("topic", Read), Message(Read)],
        },
        RequirementRow {
            what: "messages by key in all topics, with their states in groups",
            codes: &[LOCATE_MESSAGES],
            requirements: &[Topic("topic", Read), Message(Read), Entries(Describe)],
        },
        RequirementRow {
            what: "a message by id",
            codes: &[VIEW_MESSAGE_BY_ID],
            requirements: &[Message(Read)],
        },
        RequirementRow {
            what: "give a message to one consumer",
            codes: &[CONSUME_MESSAGE_DIRECTLY],
            requirements: &[Group("consumerGroup", Consume), Message(Read)],
        },
        RequirementRow {
            what: "entries of a queue",
            codes: &[QUERY_CONSUME_QUEUE],
            requirements: &[Topic("topic", Read), Group("consumerGroup", Describe)],
        },
        RequirementRow {
            // A filter's failures and log lines may quote messages, so the topic needs `Read`.
            what: "deployed filters, with one filter's failures and log lines",
            codes: &[GET_DEPLOYED_FILTERS],
            requirements: &[
                Topic("topic", Read),
                Group("consumerGroup", Describe),
                Entries(Describe),
            ],
        },
        RequirementRow {
            what: "a topic's offsets, figures and settings",
            codes: &[
                SEARCH_OFFSET_BY_TIMESTAMP,
                GET_MAX_OFFSET,
                GET_MIN_OFFSET,
                GET_EARLIEST_MSG_STORETIME,
                GET_TOPIC_STATS_INFO,
                GET_TOPIC_CONFIG,
            ],
            requirements: &[Topic("topic", Describe)],
        },
        RequirementRow {
            what: "a group's offsets, members, subscriptions and progress",
            codes: &[
                QUERY_CONSUMER_OFFSET,
                GET_CONSUMER_LIST_BY_GROUP,
                GET_CONSUMER_CONNECTION_LIST,
                GET_CONSUME_STATS,
                GET_CONSUMER_RUNNING_INFO,
                GET_RECEIVED_QUEUES,
                GET_GROUP_BACKLOG,
            ],
            requirements: &[
                Topic("topic", Describe),
                Group("consumerGroup", Describe),
                Entries(Describe),
            ],
        },
        RequirementRow {
            what: "a group's status, times, settings and unhandled dead letters",
            codes: &[
                INVOKE_BROKER_TO_GET_CONSUMER_STATUS,
                QUERY_CONSUME_TIME_SPAN,
                GET_SUBSCRIPTIONGROUP_CONFIG,
                GET_DEAD_LETTERS,
            ],
            requirements: &[Topic("topic", Describe), Group("group", Describe)],
        },
        RequirementRow {
            what: "the groups of a topic, and their lowest offsets",
            codes: &[QUERY_TOPIC_CONSUME_BY_WHO, QUERY_CORRECTION_OFFSET],
            requirements: &[
                Topic("topic", Describe),
                Group("compareGroup", Describe),
                Entries(Describe),
            ],
        },
        RequirementRow {
            what: "the state of the archive; what a shorter retention time would remove",
            codes: &[GET_ARCHIVE_STATUS, PREVIEW_EXPIRY],
            requirements: &[Topic("topic", Describe), Entries(Describe)],
        },
        RequirementRow {
            what: "all topics, all groups",
            codes: &[GET_ALL_TOPIC_CONFIG, GET_ALL_SUBSCRIPTIONGROUP_CONFIG],
            requirements: &[Entries(List)],
        },
        RequirementRow {
            what: "all offsets, statistics, damaged records, mixed subscriptions, held pulls, locks, filters and \
                their modules",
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
            requirements: &[Entries(Describe)],
        },
        RequirementRow {
            what: "quotas and their use",
            codes: &[GET_QUOTAS],
            requirements: &[Entries(Describe), OtherAccounts(Inspect)],
        },
        RequirementRow {
            what: "connected producers and clients",
            codes: &[
                GET_PRODUCER_CONNECTION_LIST,
                GET_ALL_PRODUCER_INFO,
                GET_CLIENTS,
            ],
            requirements: &[OtherAccounts(Inspect)],
        },
        RequirementRow {
            what: "the broker's settings, totals, replication and progress in the catalog; the version of the \
                   accounts; check an expression",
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
            requirements: &[],
        },
        RequirementRow {
            what: "create or change a topic",
            codes: &[UPDATE_AND_CREATE_TOPIC],
            requirements: &[Topic("topic", Create)],
        },
        RequirementRow {
            what: "create or change groups, or several topics",
            codes: &[
                UPDATE_AND_CREATE_TOPIC_LIST,
                UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
                UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
            ],
            requirements: &[Body(Create)],
        },
        RequirementRow {
            what: "delete or purge a topic",
            codes: &[DELETE_TOPIC_IN_BROKER, PURGE_TOPIC],
            requirements: &[Topic("topic", Delete)],
        },
        RequirementRow {
            what: "settings and counts of a queue of SQS",
            codes: &[SQS_DESCRIBE_QUEUE],
            requirements: &[Topic("topic", Use)],
        },
        RequirementRow {
            what: "the queues of SQS",
            codes: &[SQS_LIST_QUEUES],
            requirements: &[Entries(Use)],
        },
        RequirementRow {
            what: "create a queue of SQS; if first use creates topics, Pub or Sub will do for one without retention or \
                   redrive policy",
            codes: &[SQS_CREATE_QUEUE],
            requirements: &[NewTopic(Create)],
        },
        RequirementRow {
            what: "change a queue of SQS",
            codes: &[SQS_ALTER_QUEUE],
            requirements: &[Body(Create)],
        },
        RequirementRow {
            what: "purge or delete a queue of SQS",
            codes: &[SQS_PURGE_QUEUE, SQS_DELETE_QUEUE],
            requirements: &[Body(Delete)],
        },
        RequirementRow {
            what: "delete a group",
            codes: &[DELETE_SUBSCRIPTIONGROUP],
            requirements: &[Group("groupName", Delete)],
        },
        RequirementRow {
            what: "reset or move offsets",
            codes: &[INVOKE_BROKER_TO_RESET_OFFSET, MOVE_QUEUE_OFFSET],
            requirements: &[Topic("topic", Update), Group("group", Update)],
        },
        RequirementRow {
            what: "clone offsets (without a topic: admin)",
            codes: &[CLONE_GROUP_OFFSET],
            requirements: &[
                Topic("topic", Update),
                Group("srcGroup", Update),
                Group("destGroup", Update),
            ],
        },
        RequirementRow {
            what: "count what removing a broker set would lose",
            codes: &[COUNT_REMAINS],
            requirements: &[Cluster(Inspect)],
        },
        RequirementRow {
            what: "show users and ACLs, check a right",
            codes: &[
                AUTH_GET_USER,
                AUTH_LIST_USER,
                AUTH_GET_ACL,
                AUTH_LIST_ACL,
                CHECK_ACCESS,
            ],
            requirements: &[Cluster(Inspect)],
        },
        RequirementRow {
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
            requirements: &[Cluster(Update)],
        },
        RequirementRow {
            what: "change the broker's settings, accounts, consume modes and filters; clean up; resume a transaction; \
                   change the master; begin a backup; join a catalog",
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
                FOLLOW_LOG,
                GET_SET_SETTINGS,
                JOIN_CATALOG,
            ],
            requirements: &[Cluster(Admin)],
        },
        RequirementRow {
            // To "adopt" the archive is to become the one broker that writes to it.
            what: "verify or adopt the archive; list or remove its unused objects",
            codes: &[VERIFY_ARCHIVE, ADOPT_ARCHIVE, FIND_ARCHIVE_ORPHANS],
            requirements: &[Cluster(Admin)],
        },
        RequirementRow {
            what: "bring expired messages back",
            codes: &[RECOVER_EXPIRED_MESSAGES],
            requirements: &[Cluster(Admin)],
        },
        RequirementRow {
            what: "change the quotas of an account",
            codes: &[UPDATE_ACCOUNT_QUOTA],
            requirements: &[Cluster(Admin)],
        },
        RequirementRow {
            what: "read the log; register a filter server (also allowed for the account in `filterServerAccessKey`)",
            codes: &[REGISTER_FILTER_SERVER, READ_LOG],
            requirements: &[Cluster(Admin)],
        },
    ]
};

/// The requirements of a request code. `None` if the code is not in the table.
#[must_use]
pub fn requirements_of(code: i32) -> Option<&'static [Requirement]> {
    let row = REQUIRED_RIGHTS
        .iter()
        .find(|row| row.codes.contains(&code))?;
    Some(row.requirements)
}

/// Whether the table has a row for this request code.
#[must_use]
pub fn is_declared(code: i32) -> bool {
    requirements_of(code).is_some()
}

/// The rights that a request needs on the cluster and on the topics and groups in its ext fields. `field` looks up an
/// ext field, and returns the last value if the field is repeated.
pub fn rights_in_fields<'a>(
    code: i32,
    field: impl Fn(&str) -> Option<&'a str>,
) -> impl Iterator<Item = Right<'a>> {
    let requirements = requirements_of(code).unwrap_or_default();
    requirements
        .iter()
        .filter_map(move |requirement| match *requirement {
            Requirement::Topic(name, level) => {
                right_for_field(field(name), level, AccessLevel::on_topic)
            }
            Requirement::Group(name, level) => {
                right_for_field(field(name), level, AccessLevel::on_group)
            }
            Requirement::Cluster(level) => Some(level.on_cluster()),
            Requirement::Body(_)
            | Requirement::NewTopic(_)
            | Requirement::Message(_)
            | Requirement::Entries(_)
            | Requirement::OtherAccounts(_) => None,
        })
}

/// The right needed on the topic or group that a field names, or `None` if no right is needed.
///
/// Tools omit a field, or leave it blank, to mean "all topics" or "all groups":
///
/// - Changing all of them needs an admin.
/// - Describing all of them needs no right, because the answer shows only what the caller may see.
/// - At other levels, a missing field needs no right: the handler either refuses the request or does not use the field.
fn right_for_field<'a>(
    value: Option<&'a str>,
    level: AccessLevel,
    right_on: impl Fn(AccessLevel, &'a str) -> Right<'a>,
) -> Option<Right<'a>> {
    let is_blank = || value.is_none_or(|name| name.trim().is_empty());
    if level.plain() == PlainRequirement::Admin && is_blank() {
        Some(Right::ADMIN)
    } else if level == AccessLevel::Describe && is_blank() {
        None
    } else {
        value.map(|name| right_on(level, name))
    }
}

/// The permissions that a plain account needs on the topics and groups in a request's ext fields. `field` looks up the
/// last value of an ext field. Returns `None` for a consumer's request that names its groups and topics in the body.
pub fn needs_of<'a>(code: i32, field: impl Fn(&str) -> Option<&'a str>) -> Option<Needs<'a>> {
    if requirements_of(code)
        .is_some_and(|requirements| requirements.contains(&Requirement::Body(AccessLevel::Consume)))
    {
        return None;
    }
    let needs = rights_in_fields(code, field).filter_map(|right| {
        let resource = match right.target {
            Target::Topic(topic) => Resource::Topic(topic),
            Target::Group(group) => Resource::Group(group),
            Target::Cluster => return None,
        };
        let permission = match right.plain {
            PlainRequirement::Permission(permission) => permission,
            // `AccessControl::check` itself requires an admin account for these codes, so they get no `Need`.
            PlainRequirement::Admin if BROKER_ADMIN_CODES.contains(&code) => return None,
            // The request names an internal topic, which only admins may use. A `Need` cannot say "admin", so it asks
            // for `DENY`, which no permission satisfies. Only an admin account without `topicPerms` and `groupPerms`
            // passes, because its permissions are not checked.
            PlainRequirement::Admin => Permission::DENY,
        };
        Some(Need {
            resource,
            permission,
        })
    });
    Some(needs.collect())
}

/// The broker request codes that need an admin account, because they change shared state or expose all clients'
/// messages.
///
/// This is stricter than RocketMQ 4.9.8, which protects only changes of topics, groups and the broker's settings (17,
/// 25, 200, 207 and 215). In RocketMQ, any account can make itself admin with the ACL requests (50 to 53).
pub const BROKER_ADMIN_CODES: &[i32] = &Trait::Admin.codes::<{ Trait::Admin.count() }>();
