//! Headers of the requests that manage the ACL accounts of RocketMQ 4.9.8, and the names of the ext fields that any
//! request may carry.

use super::header;
pub use crate::wire::signature::{ACCESS_KEY, SECURITY_TOKEN, SIGNATURE, UNIQUE_KEY_QUERY};

/// Ext field that C++ clients send and sign.
pub const ONS_CHANNEL: &str = "OnsChannel";
/// Ext field with the request type, sent by clients that set RocketMQ's `enableStreamRequestType`.
pub const REQUEST_TYPE: &str = "ReqT";
/// Ext field with the client's zone. Java 5.x clients add it after signing the request.
pub const ZONE_NAME: &str = "__ZONE_NAME";
/// Ext field that turns on routing by zone. Java 5.x clients add it after signing the request.
pub const ZONE_MODE: &str = "__ZONE_MODE";
/// Ext field: namespace of all topics and groups of a request (5.x).
pub const NAMESPACE: &str = "ns";
/// Ext field: whether the names of topics and groups already start with the [`NAMESPACE`] (5.x).
pub const NAMESPACED: &str = "nsd";

header! {
    /// Request `UPDATE_AND_CREATE_ACL_CONFIG` (50).
    pub struct CreateAccessConfigRequest<'a> {
        /// The account's name.
        access_key: &'a str = b"accessKey",
        /// The secret with which the account signs requests.
        secret_key: Option<&'a str> = b"secretKey",
        /// Client addresses whose requests need no signature.
        white_remote_address: Option<&'a str> = b"whiteRemoteAddress",
        admin: bool = b"admin" or false,
        /// The permission for topics not in `topic_perms`: `DENY`, `PUB`, `SUB` or `PUB|SUB`.
        default_topic_perm: Option<&'a str> = b"defaultTopicPerm",
        /// The permission for groups not in `group_perms`, with the same values.
        default_group_perm: Option<&'a str> = b"defaultGroupPerm",
        /// `topic=PERM` items joined by `,`.
        topic_perms: Option<&'a str> = b"topicPerms",
        /// `group=PERM` items joined by `,`.
        group_perms: Option<&'a str> = b"groupPerms",
    }

    /// Request `DELETE_ACL_CONFIG` (51).
    pub struct DeleteAccessConfigRequest<'a> {
        access_key: &'a str = b"accessKey",
    }

    /// Answer to `GET_BROKER_CLUSTER_ACL_INFO` (52).
    pub struct GetBrokerAclConfigResponse<'a> {
        /// The version of the broker's ACL: a `DataVersion` as JSON.
        version: &'a str = b"version",
        /// JSON object: file path → DataVersion (4.9.3+).
        all_acl_file_version: Option<&'a str> = b"allAclFileVersion",
        broker_name: &'a str = b"brokerName",
        broker_addr: &'a str = b"brokerAddr",
        cluster_name: &'a str = b"clusterName",
    }

    /// Request `UPDATE_GLOBAL_WHITE_ADDRS_CONFIG` (53).
    pub struct UpdateGlobalWhiteAddrsConfigRequest<'a> {
        /// Client addresses that are exempt from access control, joined by `,`.
        global_white_addrs: &'a str = b"globalWhiteAddrs",
        /// The path of the ACL file to change (RocketMQ 4.9.4 and later).
        acl_file_full_path: Option<&'a str> = b"aclFileFullPath",
    }
}
