//! The schema of a cluster file. A field that is `None` keeps the cluster's current value.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::Attributes;
use serde::Deserialize;

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "sections such as `topics:`")]
pub(super) struct ClusterFile {
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) groups: BTreeMap<String, Group>,
    pub(super) filters: BTreeMap<String, Module>,
    pub(super) users: BTreeMap<String, User>,
    /// Quotas by account name.
    pub(super) quotas: BTreeMap<String, Attributes>,
}

#[derive(Deserialize, Default)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "settings such as `queues: 4`"
)]
pub(super) struct Topic {
    pub(super) queues: Option<i32>,
    pub(super) read_queue_nums: Option<i32>,
    pub(super) write_queue_nums: Option<i32>,
    pub(super) perm: Option<i32>,
    pub(super) topic_sys_flag: Option<i32>,
    pub(super) order: Option<bool>,
    /// The broker sets that have the topic.
    pub(super) sets: Option<BTreeSet<String>>,
    pub(super) attributes: Attributes,
}

#[derive(Deserialize, Default)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "settings such as `retryMaxTimes: 3`"
)]
pub(super) struct Group {
    pub(super) consume_enable: Option<bool>,
    pub(super) consume_from_min_enable: Option<bool>,
    pub(super) consume_broadcast_enable: Option<bool>,
    pub(super) consume_message_orderly: Option<bool>,
    pub(super) consume_timeout_minute: Option<i32>,
    pub(super) retry_queue_nums: Option<i32>,
    pub(super) retry_max_times: Option<i32>,
    pub(super) group_retry_policy: Option<serde_json::Value>,
    pub(super) broker_id: Option<i32>,
    pub(super) which_broker_when_consume_slowly: Option<i32>,
    pub(super) notify_consumer_ids_changed_enable: Option<bool>,
    /// The broker sets that have the group.
    pub(super) sets: Option<BTreeSet<String>>,
    pub(super) attributes: Attributes,
    /// By topic.
    pub(super) filters: BTreeMap<String, Attachment>,
}

/// A filter's WebAssembly module, given either as a file path (`module`) or inline (`base64`).
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "`module: PATH`")]
pub(super) struct Module {
    pub(super) module: Option<String>,
    pub(super) base64: Option<String>,
}

/// The filter that a group uses for one topic: either a name from the `filters` section, or an SQL expression.
#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "`filter: NAME` or `where: EXPRESSION`"
)]
pub(super) struct Attachment {
    pub(super) filter: Option<String>,
    #[serde(rename = "where")]
    pub(super) expression: Option<String>,
    /// Pins the group to another version of the filter than the one in the `filters` section. The version is identified
    /// by its module, because version numbers differ between clusters.
    pub(super) pinned: Option<Module>,
    pub(super) parameters: Option<BTreeMap<String, String>>,
    pub(super) on_error: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "settings such as `passwordVariable: NAME`"
)]
pub(super) struct User {
    /// The name of the environment variable that holds the password.
    pub(super) password_variable: Option<String>,
    pub(super) user_type: Option<String>,
    pub(super) user_status: Option<String>,
    pub(super) policies: Vec<PolicyEntry>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "camelCase",
    expecting = "resource, actions and decision"
)]
pub(super) struct PolicyEntry {
    pub(super) resource: String,
    pub(super) actions: Vec<String>,
    pub(super) decision: String,
    #[serde(default)]
    pub(super) source_ips: Vec<String>,
    pub(super) policy_type: Option<String>,
}
