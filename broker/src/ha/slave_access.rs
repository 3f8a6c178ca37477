//! Whether a slave may copy the log, when it connects and after each change of the accounts.

use std::net::IpAddr;

use minimq_common::acl::AccessControl;
use minimq_protocol::acl_signature::Proof;

/// What a mini-MQ slave has shown of its account.
pub(super) struct SlaveAccount {
    pub(super) access_key: String,
    pub(super) signed: Vec<u8>,
    pub(super) proof: Proof,
    pub(super) wants_users: bool,
}

impl SlaveAccount {
    pub(super) fn is_admin(&self, access: &AccessControl) -> bool {
        access.is_proved_admin(&self.access_key, &self.signed, &self.proof)
    }
}

/// A refusal goes to the audit log. A slave of RocketMQ has no account.
pub(super) fn may_copy(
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

/// Ends when the slave may no longer copy.
pub(super) async fn withdrawn(
    access: Option<&AccessControl>,
    address: IpAddr,
    account: Option<&SlaveAccount>,
) {
    let Some(mut changes) = access.map(AccessControl::changes) else {
        return std::future::pending().await;
    };
    while may_copy(access, address, account) && changes.changed().await.is_ok() {}
}
