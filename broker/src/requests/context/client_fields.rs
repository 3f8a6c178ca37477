//! A slave signs the requests that it passes on. It adds the client's address and signature, so that the master checks the client.

use std::net::IpAddr;

use minimq_common::acl::AccessControl;
use minimq_common::acl::internal::{Right, ViaGateway};
use minimq_protocol::Command;
use minimq_protocol::acl_signature::{ACCESS_KEY, SECURITY_TOKEN, SIGNATURE};
use minimq_protocol::header::FOR_ACCOUNT;
use minimq_protocol::internal::gateway::{CLIENT_ADDRESS_FIELD, CLIENT_GATEWAY_FIELD, Source};
use minimq_protocol::refusal::FORWARDED;

/// The client's field, and the one that carries its value to the master.
const CARRIED: [(&str, &str); 4] = [
    (ACCESS_KEY, "clientAccessKey"),
    (FOR_ACCOUNT, "clientForAccount"),
    (SIGNATURE, "clientSignature"),
    (SECURITY_TOKEN, "clientSecurityToken"),
];

/// How this broker and its master tell who has sent a request.
#[derive(Clone, Copy)]
pub(super) struct Signing {
    /// This broker signs in the client's place.
    pub(super) has_account: bool,
    /// The master removes the added fields before it checks a signature.
    pub(super) master_knows_fields: bool,
}

pub(super) fn for_master(request: &Command, source: Source, signing: Signing) -> Command {
    // A signature covers the values of all fields, so an empty one leaves the client's valid.
    let mut passed = request.clone().with_ext(FORWARDED, "");
    passed.ext.remove(CLIENT_ADDRESS_FIELD);
    passed.ext.remove(CLIENT_GATEWAY_FIELD);
    if !signing.has_account && !signing.master_knows_fields {
        return passed;
    }
    passed
        .ext
        .push(CLIENT_ADDRESS_FIELD, &source.client().to_string());
    source.name_gateway_in(&mut passed);
    for (own, carrier) in CARRIED {
        passed.ext.remove(carrier);
        if let Some(value) = request.ext.get(own) {
            passed.ext.push(carrier, value);
        }
        if signing.has_account {
            passed.ext.remove(own);
        }
    }
    if let Some(account) = request.ext.get(ACCESS_KEY).filter(|_| signing.has_account) {
        // Its quota applies.
        passed.ext.push(FOR_ACCOUNT, account);
    }
    passed
}

/// The client's address and request, if a slave has passed it on.
pub(crate) fn of_client(
    control: &AccessControl,
    peer: Source,
    passed: &Command,
) -> Option<(Source, Command)> {
    let client: IpAddr = passed.ext.get(CLIENT_ADDRESS_FIELD)?.parse().ok()?;
    let source = Source::of_forwarded(passed, client);
    let mut request = passed.clone();
    request.ext.remove(CLIENT_ADDRESS_FIELD);
    request.ext.remove(CLIENT_GATEWAY_FIELD);
    for (own, carrier) in CARRIED {
        request.ext.remove(own);
        request.ext.remove(carrier);
        if let Some(value) = passed.ext.get(carrier) {
            request.ext.push(own, value);
        }
    }
    // The audit log must not show a refusal if the second check lets the request pass.
    if control.allows(&control.sender_via(passed, peer), Right::ADMIN) {
        return Some((source, request));
    }
    // A slave without an account has left the client's signature in place. Its word about the address does not count.
    // Its word about a gateway does, because that only takes the white lists away.
    let gateway_client = peer
        .gateway_client
        .or(source.gateway_client.map(|_| peer.peer));
    let peer = Source {
        gateway_client,
        ..peer
    };
    (request.ext.get(ACCESS_KEY) == passed.ext.get(ACCESS_KEY)).then_some((peer, request))
}
