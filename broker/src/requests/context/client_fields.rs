//! Carries a client's identity in a request that a slave forwards to its master, so that the master can authorise the
//! client rather than the slave. The slave copies the client's address and credentials into additional header fields,
//! and the master restores the original request from them.
//!
//! Anyone could forge such fields, so the master's trust depends on who has signed:
//!
//! - A slave with an account signs the request itself. If that account is an admin, the master trusts the client's
//!   address.
//! - A slave without an account leaves the client's signature in place. The master checks the restored request as if it
//!   came from the slave's address.
//!
//! The fields also say whether the client came through a gateway, because IP white lists then do not apply.

use std::net::IpAddr;

use minimq_common::acl::{AccessControl, Right, ViaGateway};
use minimq_protocol::Command;
use minimq_protocol::gateway::{CLIENT_ADDRESS_FIELD, CLIENT_GATEWAY_FIELD, Source};
use minimq_protocol::header::FOR_ACCOUNT;
use minimq_protocol::refusal::FORWARDED;
use minimq_protocol::wire::signature::{ACCESS_KEY, SECURITY_TOKEN, SIGNATURE};

/// Each credential field of the client, and the field that carries its value to the master.
const CARRIED_FIELDS: [(&str, &str); 4] = [
    (ACCESS_KEY, "clientAccessKey"),
    (FOR_ACCOUNT, "clientForAccount"),
    (SIGNATURE, "clientSignature"),
    (SECURITY_TOKEN, "clientSecurityToken"),
];

#[derive(Clone, Copy)]
pub(super) struct Signing {
    /// This broker has an account, and replaces the client's signature with its own.
    pub(super) has_account: bool,
    /// The master is known to remove the added fields before it checks a signature. RocketMQ's does not.
    pub(super) master_knows_fields: bool,
}

/// On the slave: builds the request to forward.
pub(super) fn wrap_forwarded(request: &Command, source: Source, signing: Signing) -> Command {
    // A signature covers only the values of the fields, so this field with an empty value does not invalidate it.
    let mut forwarded = request.clone().with_ext(FORWARDED, "");
    // Never pass on values that the client itself has put into these fields.
    forwarded.ext.remove(CLIENT_ADDRESS_FIELD);
    forwarded.ext.remove(CLIENT_GATEWAY_FIELD);
    if !signing.has_account && !signing.master_knows_fields {
        // Add no fields, because RocketMQ's master would check the client's signature against them too,
        // and reject the request.
        return forwarded;
    }
    forwarded
        .ext
        .push(CLIENT_ADDRESS_FIELD, &source.client().to_string());
    source.add_gateway_field(&mut forwarded);
    for (field, carrier) in CARRIED_FIELDS {
        forwarded.ext.remove(carrier);
        if let Some(value) = request.ext.get(field) {
            forwarded.ext.push(carrier, value);
        }
        if signing.has_account {
            forwarded.ext.remove(field);
        }
    }
    if let Some(account) = request.ext.get(ACCESS_KEY).filter(|_| signing.has_account) {
        // The master charges the client's quota, not this broker's.
        forwarded.ext.push(FOR_ACCOUNT, account);
    }
    forwarded
}

/// On the master: restores the client's address and original request. `None` if the request was not forwarded, or its
/// client fields cannot be trusted.
pub(crate) fn unwrap_forwarded(
    control: &AccessControl,
    peer: Source,
    forwarded: &Command,
) -> Option<(Source, Command)> {
    let client: IpAddr = forwarded.ext.get(CLIENT_ADDRESS_FIELD)?.parse().ok()?;
    let claimed = Source::from_forwarded(forwarded, client);
    let mut request = forwarded.clone();
    request.ext.remove(CLIENT_ADDRESS_FIELD);
    request.ext.remove(CLIENT_GATEWAY_FIELD);
    for (field, carrier) in CARRIED_FIELDS {
        request.ext.remove(field);
        request.ext.remove(carrier);
        if let Some(value) = forwarded.ext.get(carrier) {
            request.ext.push(field, value);
        }
    }
    // Trust the client fields if an admin has signed them. `allows` logs no denial, which matters because the code
    // below may still accept the request.
    if control.allows(&control.sender_via(forwarded, peer), Right::ADMIN) {
        return Some((claimed, request));
    }
    // No admin has signed, so assume that the slave has no account and has left the client's signature in place. Anyone
    // could have forged the client address, so use the peer's address instead. A claim that the client used a gateway
    // is safe to accept, because it only disables the IP white lists.
    let gateway_client = peer
        .gateway_client
        .or(claimed.gateway_client.map(|_| peer.peer));
    let trusted_source = Source {
        gateway_client,
        ..peer
    };
    // The signer is no admin, so it may forward only a request that was made under the same access key.
    (request.ext.get(ACCESS_KEY) == forwarded.ext.get(ACCESS_KEY))
        .then_some((trusted_source, request))
}
