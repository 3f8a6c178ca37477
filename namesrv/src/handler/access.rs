//! Access control (`aclEnable`). Requests that change something must be signed by an admin account; registrations may
//! also be signed by one of `brokerAccessKeys`. Only admin accounts may read a catalog. Any other code that is in
//! neither [`OPEN`] nor [`CHANGING`] is not served.

use std::sync::Arc;

use minimq_common::acl::internal::{AuditedChange, CatalogUsers, ViaGateway, audit_change_via};
use minimq_common::acl::{AccessControl, AclError, AclSettings, Need, Request};
use minimq_protocol::Command;
use minimq_protocol::acl_signature::{ACCESS_KEY, SIGNATURE, SigningKey};
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::catalog::map::{self, Reason};
use minimq_remoting::Connection;
use minimq_remoting::internal::source_of;

use super::{Refusal, State, kv};
use crate::catalog::{self, CommandLog};
use crate::config::NamesrvConfig;

/// Requests that need no account: those that only read, and the report of a proxy, which has none.
const OPEN: &[i32] = &[
    request::GET_ROUTEINFO_BY_TOPIC,
    request::GET_BROKER_CLUSTER_INFO,
    request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
    request::GET_TOPICS_BY_CLUSTER,
    request::GET_SYSTEM_TOPIC_LIST_FROM_NS,
    request::GET_UNIT_TOPIC_LIST,
    request::GET_HAS_UNIT_SUB_TOPIC_LIST,
    request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST,
    request::GET_KV_CONFIG,
    request::GET_KVLIST_BY_NAMESPACE,
    request::GET_NAMESRV_CONFIG,
    request::CONTROLLER_GET_METADATA_INFO,
    request::CONTROLLER_GET_SYNC_STATE_DATA,
    request::GET_PROXIES,
    request::GET_TOPOLOGY,
    request::REPORT_PROXY,
    kv::GET_KV_CONFIG_BY_VALUE,
];

/// Requests that change routes, KV configuration or settings. 322 counts as a sign of life of a broker.
const CHANGING: &[i32] = &[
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
    request::REPORT_MEMBER,
    request::AGREE,
    request::ELECT_MASTER,
    request::CLEAN_BROKER_DATA,
];

/// Requests that brokers send.
const OF_BROKERS: [i32; 4] = [
    request::REGISTER_BROKER,
    request::UNREGISTER_BROKER,
    request::QUERY_DATA_VERSION,
    request::REPORT_MEMBER,
];

const CLOSED_TO_GATEWAYS: &str = "this name server has no access control, and its brokers may have, so the request does not pass the \
                                  proxy's port: set aclEnable at the name servers, or use their inner addresses";

/// The settings for [`AccessControl`](minimq_common::acl::AccessControl).
pub(crate) fn settings(config: &NamesrvConfig) -> AclSettings {
    let grants = config
        .broker_accounts()
        .flat_map(|key| OF_BROKERS.map(|code| (code, key.to_owned())))
        .collect();
    AclSettings {
        default_file: config.acl_file.clone(),
        folder: None,
        admin_codes: [CHANGING, &catalog::REQUEST_CODES].concat(),
        grants,
    }
}

/// Keeps the Super users of the catalogs in force as admin accounts, so that an operator has one password for all roles.
pub(crate) async fn follow_administrators(state: Arc<State>) {
    // A broker's file of users has them already.
    let (Some(access), Some(consensus), false) =
        (&state.access, &state.consensus, state.has_broker_users)
    else {
        return;
    };
    // A name server that lags must still be let in by the others, so their own account stays as the file has it.
    let own_account = state.config.get().access_key.clone();
    let mut catalogs = consensus.catalogs().subscribe();
    let mut in_force = Vec::new();
    loop {
        let revisions = catalogs.borrow_and_update().user_revisions();
        if revisions != in_force {
            let users = catalogs.borrow().users();
            access.set_fixed_users(CatalogUsers::administrators(&users, own_account.as_deref()));
            in_force = revisions;
        }
        if catalogs.changed().await.is_err() {
            return;
        }
    }
}

impl State {
    fn check(
        &self,
        access: &AccessControl,
        request: &Command,
        connection: &Connection,
    ) -> Result<(), AclError> {
        if self.is_from_own_program(request) {
            return Ok(());
        }
        if self.has_broker_users {
            // A user that the broker has just created or deleted counts at once.
            access.poll();
        }
        let source = source_of(connection);
        let checked = Request {
            code: request.code,
            fields: || request.ext.iter(),
            body: &request.body,
            peer: source.peer,
        };
        let needs: [Need<'_>; 0] = [];
        access
            .check_via(&checked, source.gateway_client, needs)
            .map(drop)
    }

    /// The servers of one program share an account, and need each other before a broker has written its users.
    fn is_from_own_program(&self, request: &Command) -> bool {
        let keys = self.config.get();
        let (Some(name), Some(secret)) = (&keys.access_key, &keys.secret_key) else {
            return false;
        };
        let field = |name| request.ext.get(name).unwrap_or_default();
        self.has_broker_users
            && field(ACCESS_KEY) == name
            && SigningKey::new(secret).verify(request.ext.iter(), &request.body, field(SIGNATURE))
    }

    /// Without access control of its own, a name server trusts the clients of a gateway only if all brokers do.
    fn is_closed_to(&self, connection: &Connection) -> bool {
        if source_of(connection).gateway_client.is_none() {
            return false;
        }
        let sets = self.view.cluster_info_with_absent_sets().broker_addr_table;
        let open = self.open_sets.read();
        sets.is_empty() || sets.keys().any(|set| !open.contains(set))
    }

    pub(super) fn check_access(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Result<(), Refusal> {
        let Some(access) = &self.access else {
            if !OPEN.contains(&request.code) && self.is_closed_to(connection) {
                return Err(Refusal::With(
                    response::NO_PERMISSION,
                    CLOSED_TO_GATEWAYS.to_owned(),
                ));
            }
            return Ok(());
        };
        if OPEN.contains(&request.code) {
            return Ok(());
        }
        if !CHANGING.contains(&request.code) {
            return Err(Refusal::not_supported(request.code));
        }
        self.check(access, request, connection)
            .map_err(|error| Refusal::With(AclError::CODE, error.remark()))
    }

    /// A catalog holds passwords, so no white list stands in for the signature.
    pub(super) fn check_catalog_access(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Result<(), map::Refusal> {
        let Some(access) = &self.access else {
            if self.is_closed_to(connection) {
                return Err(map::Refusal::new(
                    Reason::Denied,
                    CLOSED_TO_GATEWAYS.to_owned(),
                ));
            }
            return Ok(());
        };
        let cause = match self.check(access, request, connection) {
            Ok(()) if self.is_from_own_program(request) || access.is_signed_by_admin(request) => {
                return Ok(());
            }
            Ok(()) => "no such account has signed the request".to_owned(),
            Err(error) => error.to_string(),
        };
        let remark = format!(
            "the catalog needs an account with `admin: true` in the aclFile of the name servers: {cause}"
        );
        Err(map::Refusal::new(Reason::Denied, remark))
    }

    /// Begins the audit line of a change by an operator. What servers send all the time has none.
    pub(super) fn audit(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> Option<AuditedChange> {
        let access = self.access.as_ref()?;
        let is_routine = OF_BROKERS.contains(&request.code) || request.code == request::AGREE;
        let is_change = CHANGING.contains(&request.code) || catalog::is_change(request.code);
        if is_routine || !is_change {
            return None;
        }
        let mut change = audit_change_via(access, request, source_of(connection));
        if request.code == request::UPDATE_NAMESRV_CONFIG {
            change.add_settings::<NamesrvConfig>(&request.body);
        }
        Some(change)
    }
}
