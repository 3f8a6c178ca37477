//! Access control for replication: a slave may copy the log if its address is white-listed or it has an admin account.
//! This is checked when it connects and after each change of the accounts.

use std::net::IpAddr;

use minimq_common::acl::AccessControl;
use minimq_protocol::wire::signature::Proof;

/// The credentials that a mini-MQ slave presented in the handshake.
pub(super) struct SlaveAccount {
    pub(super) access_key: String,
    pub(super) signed_bytes: Vec<u8>,
    pub(super) proof: Proof,
    /// Whether the slave asks for the master's users of ACL 2.0.
    pub(super) wants_users: bool,
}

impl SlaveAccount {
    pub(super) fn is_admin(&self, access: &AccessControl) -> bool {
        access.is_proved_admin(&self.access_key, &self.signed_bytes, &self.proof)
    }
}

/// Whether the slave at `address` may copy the log. A refusal goes to the audit log. `access` is `None` if access
/// control is off. `account` is `None` for an Apache RocketMQ slave, which presents no credentials.
pub(super) fn may_replicate(
    access: Option<&AccessControl>,
    address: IpAddr,
    account: Option<&SlaveAccount>,
) -> bool {
    let Some(access) = access else { return true };
    let is_admin = |account: &SlaveAccount| account.is_admin(access);
    let is_allowed = access.is_white_listed(address) || account.is_some_and(is_admin);
    if !is_allowed {
        access.audit_refused_slave(account.map_or("", |account| &account.access_key), address);
    }
    is_allowed
}

pub(super) async fn wait_until_revoked(
    access: Option<&AccessControl>,
    address: IpAddr,
    account: Option<&SlaveAccount>,
) {
    let Some(mut changes) = access.map(AccessControl::changes) else {
        return std::future::pending().await;
    };
    while may_replicate(access, address, account) && changes.changed().await.is_ok() {}
}
