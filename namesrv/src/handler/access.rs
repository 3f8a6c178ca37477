//! The name server's access control. With `aclEnable`, the request code decides who is served:
//!
//! * `PUBLIC_CODES`: anybody.
//! * `READING_CODES`: any account. A list of topics has only those that the account may use or list.
//! * `MUTATING_CODES`: admin accounts. The `BROKER_CODES` among them are also open to the accounts in
//!   `brokerAccessKeys`.
//! * Requests that read or change a catalog: admin accounts. These go through `check_catalog_access` instead of
//!   `check_access`.
//! * Any other code: nobody.
//!
//! Without `aclEnable`, the name server may be relying on a firewall, which the gateway bypasses. So the gateway's
//! clients may use only `PUBLIC_CODES`, unless the brokers admit anybody too.

use std::sync::Arc;

use minimq_common::acl::{
    AccessControl, AccessLevel, AclError, AclSettings, AuditedChange, CatalogUsers, Need, Request,
    Rights, ViaGateway, audit_change_via,
};
use minimq_protocol::Command;
use minimq_protocol::catalog::map;
use minimq_protocol::catalog::map::Reason;
use minimq_protocol::code::{request, response};
use minimq_protocol::wire::signature::{ACCESS_KEY, SIGNATURE, SigningKey};
use minimq_remoting::Connection;

use super::{Refusal, State, kv};
use crate::catalog::{self, CommandLog};
use crate::config::NamesrvConfig;

/// Requests that need no account: those that find a server, and `REPORT_PROXY`. Proxies have no account.
const PUBLIC_CODES: &[i32] = &[
    request::GET_ROUTEINFO_BY_TOPIC,
    request::GET_BROKER_CLUSTER_INFO,
    request::CONTROLLER_GET_METADATA_INFO,
    request::GET_TOPOLOGY,
    request::REPORT_PROXY,
];

/// Requests for listings and settings.
const READING_CODES: &[i32] = &[
    request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
    request::GET_TOPICS_BY_CLUSTER,
    request::GET_SYSTEM_TOPIC_LIST_FROM_NS,
    request::GET_UNIT_TOPIC_LIST,
    request::GET_HAS_UNIT_SUB_TOPIC_LIST,
    request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST,
    request::GET_KV_CONFIG,
    request::GET_KVLIST_BY_NAMESPACE,
    request::GET_NAMESRV_CONFIG,
    request::CONTROLLER_GET_SYNC_STATE_DATA,
    request::GET_PROXIES,
    kv::GET_KV_CONFIG_BY_VALUE,
];

/// Requests that change routes, KV configuration or settings. `QUERY_DATA_VERSION` is included because it keeps a
/// broker's registration alive.
const MUTATING_CODES: &[i32] = &[
    request::PUT_KV_CONFIG,
    request::DELETE_KV_CONFIG,
    request::REGISTER_BROKER,
    request::UNREGISTER_BROKER,
    request::WIPE_WRITE_PERM_OF_BROKER,
    request::DELETE_TOPIC_IN_NAMESRV,
    kv::DELETE_KV_CONFIG_BY_VALUE,
    request::UPDATE_NAMESRV_CONFIG,
    request::QUERY_DATA_VERSION,
    request::ADD_WRITE_PERM_OF_BROKER,
    // A broker's heartbeat for elections, and Raft messages between name servers.
    request::REPORT_MEMBER,
    request::AGREE,
    request::ELECT_MASTER,
    request::CLEAN_BROKER_DATA,
];

const BROKER_CODES: [i32; 4] = [
    request::REGISTER_BROKER,
    request::UNREGISTER_BROKER,
    request::QUERY_DATA_VERSION,
    request::REPORT_MEMBER,
];

const GATEWAY_REFUSAL_REMARK: &str = "this name server has no access control, and its brokers may have, so the request \
    does not pass the proxy's port: set aclEnable at the name servers, or use their inner addresses";

const UNKNOWN_READER_REMARK: &str = "a name server shows listings and settings only to the users of its catalogs and the \
    accounts of its aclFile";

pub(crate) fn settings(config: &NamesrvConfig) -> AclSettings {
    let grants = config
        .broker_accounts()
        .flat_map(|key| BROKER_CODES.map(|code| (code, key.to_owned())))
        .collect();
    AclSettings {
        default_file: config.acl_file.clone(),
        folder: None,
        admin_codes: [MUTATING_CODES, &catalog::REQUEST_CODES].concat(),
        grants,
    }
}

/// Makes the catalogs' users accounts of this name server, so that each has one password for brokers and name servers.
/// With `has_broker_users`, they count only while that broker has no users, as after the loss of its store. It gets them
/// from a master, whose election may need an administrator.
pub(crate) async fn follow_catalog_users(state: Arc<State>) {
    let (Some(access), Some(consensus)) = (&state.access, &state.consensus) else {
        return;
    };
    // A catalog user must not override the account with which name servers sign their requests to each other. Otherwise
    // name servers with different revisions of the catalog could disagree about that account, and lock each other out.
    let own_account = state.config.get().access_key.clone();
    let mut catalogs = consensus.catalogs().subscribe();
    let mut applied_revisions = Vec::new();
    loop {
        let revisions = catalogs.borrow_and_update().user_revisions();
        if revisions != applied_revisions {
            let users = catalogs.borrow().users();
            access.set_catalog_users(CatalogUsers::merged(&users, own_account.as_deref()));
            applied_revisions = revisions;
        }
        if catalogs.changed().await.is_err() {
            return;
        }
    }
}

/// Whether a listing may name this topic.
pub(super) fn is_listed_for(rights: &Rights, topic: &str) -> bool {
    rights.may_list([AccessLevel::List.on_topic(topic)])
        || rights.allows([AccessLevel::Send.on_topic(topic)])
}

impl State {
    /// Reloads the user file if it has changed, so that the broker's creation or deletion of a user takes effect at once.
    fn reload_broker_users(&self, access: &AccessControl) {
        if self.has_broker_users {
            access.poll();
        }
    }

    fn identify_reader(
        &self,
        access: &Arc<AccessControl>,
        request: &Command,
        connection: &Connection,
    ) -> Result<Rights, Refusal> {
        if self.is_signed_by_embedded_server(request) {
            return Ok(Rights::UNLIMITED);
        }
        self.reload_broker_users(access);
        let reader = access.sender_via(request, connection.source());
        let name = reader.name();
        // Brokers in other processes may well know this account, so "no such account" would mislead.
        let is_unknown_here =
            !self.has_broker_users && !name.is_empty() && !access.has_account(name);
        let admission = if is_unknown_here && !access.is_valid(&reader) {
            Err(access.refuse(
                &reader,
                format_args!("{UNKNOWN_READER_REMARK}: add {name} there"),
            ))
        } else {
            access.require(&reader, [])
        };
        admission.map_err(|denied| Refusal::With(denied.code(), denied.remark()))?;
        Ok(Rights::of(access, reader))
    }

    fn check_acl(
        &self,
        access: &AccessControl,
        request: &Command,
        connection: &Connection,
    ) -> Result<(), AclError> {
        if self.is_signed_by_embedded_server(request) {
            return Ok(());
        }
        self.reload_broker_users(access);
        let source = connection.source();
        let acl_request = Request {
            code: request.code,
            fields: || request.ext.iter(),
            body: &request.body,
            peer: source.peer,
        };
        // No rights on topics or groups are needed: the request code alone decides.
        let needs: [Need<'_>; 0] = [];
        access
            .check_via(&acl_request, source.gateway_client, needs)
            .map(drop)
    }

    /// Whether the request is signed with the shared account of the servers that are embedded in one program. These
    /// servers must reach each other even before the broker has written its user file.
    fn is_signed_by_embedded_server(&self, request: &Command) -> bool {
        let config = self.config.get();
        let (Some(name), Some(secret)) = (&config.access_key, &config.secret_key) else {
            return false;
        };
        let field = |name| request.ext.get(name).unwrap_or_default();
        self.has_broker_users
            && field(ACCESS_KEY) == name
            && SigningKey::new(secret).verify(request.ext.iter(), &request.body, field(SIGNATURE))
    }

    /// Without access control, a client of the gateway is trusted only if every broker set admits anybody. Until a set
    /// has registered, it may only read.
    fn refuses_gateway_client(&self, request: &Command, connection: &Connection) -> bool {
        if connection.source().gateway_client.is_none() {
            return false;
        }
        // Take the set names from the cluster table, which also lists the sets that are down.
        let clusters = self.view.cluster_info_with_absent_sets().cluster_addr_table;
        let sets = Vec::from_iter(clusters.into_values().flatten());
        let open = self.open_sets.read();
        (sets.is_empty() && !READING_CODES.contains(&request.code))
            || sets.iter().any(|set| !open.contains(set))
    }

    /// Returns the rights that limit a listing.
    pub(super) fn check_access(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Result<Rights, Refusal> {
        if PUBLIC_CODES.contains(&request.code) {
            return Ok(Rights::UNLIMITED);
        }
        let Some(access) = &self.access else {
            if self.refuses_gateway_client(request, connection) {
                return Err(Refusal::With(
                    response::NO_PERMISSION,
                    GATEWAY_REFUSAL_REMARK.to_owned(),
                ));
            }
            return Ok(Rights::UNLIMITED);
        };
        if READING_CODES.contains(&request.code) {
            return self.identify_reader(access, request, connection);
        }
        if !MUTATING_CODES.contains(&request.code) {
            return Err(Refusal::not_supported(request.code));
        }
        self.check_acl(access, request, connection)
            .map(|()| Rights::UNLIMITED)
            .map_err(|error| Refusal::With(AclError::CODE, error.remark()))
    }

    /// Requires an admin's signature. A white list of addresses is not enough, because a catalog holds passwords.
    pub(super) fn check_catalog_access(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Result<(), map::Refusal> {
        let Some(access) = &self.access else {
            if self.refuses_gateway_client(request, connection) {
                return Err(map::Refusal::new(
                    Reason::Denied,
                    GATEWAY_REFUSAL_REMARK.to_owned(),
                ));
            }
            return Ok(());
        };
        let cause = match self.check_acl(access, request, connection) {
            Ok(())
                if self.is_signed_by_embedded_server(request)
                    || access.is_signed_by_admin(request) =>
            {
                return Ok(());
            }
            Ok(()) => "no such account has signed the request".to_owned(),
            Err(error) => error.to_string(),
        };
        let remark = format!(
            "the catalog needs a Super user, or an account with `admin: true` in the aclFile of the name servers: \
             {cause}"
        );
        Err(map::Refusal::new(Reason::Denied, remark))
    }

    /// Starts the audit record of an operator's change. Routine requests between servers are not audited.
    pub(super) fn audit(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Option<AuditedChange> {
        let access = self.access.as_ref()?;
        let is_routine = BROKER_CODES.contains(&request.code) || request.code == request::AGREE;
        let is_change = MUTATING_CODES.contains(&request.code) || catalog::is_change(request.code);
        if is_routine || !is_change {
            return None;
        }
        let mut change = audit_change_via(access, request, connection.source());
        if request.code == request::UPDATE_NAMESRV_CONFIG {
            change.add_settings::<NamesrvConfig>(&request.body);
        }
        Some(change)
    }
}
