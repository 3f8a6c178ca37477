//! The server side of `INTRODUCE_CLIENT`. A gateway sends this request first on each connection, to pass on the
//! client's real address, much like the PROXY protocol.

use std::net::SocketAddr;

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::gateway::{CERTIFIED_FIELD, CLIENT_FIELD};

use crate::address::canonical_addr;
use crate::answers::Answers;
use crate::connection::GatewayClient;
use crate::service::Service;
use crate::tls::{ClientAuth, ServerTls};

/// Whether these TLS settings require every client to present a certificate from a trusted authority.
pub fn verifies_clients(tls: &ServerTls) -> bool {
    !tls.test_mode && tls.auth_client && tls.client_auth == ClientAuth::Require
}

/// Records the client address that the request names. Only the first introduction counts.
///
/// Anyone may send this request without authentication. That is safe, because the claimed address is trusted only if
/// the service trusts the sender as a gateway. Any other sender gains nothing, and loses the rights that IP white lists
/// would give it.
pub(crate) fn accept<S: Service>(service: &S, request: &Command, answers: &mut Answers<'_>) {
    let connection = answers.connection().clone();
    let client = request.ext.get(CLIENT_FIELD).unwrap_or_default();
    let Ok(address) = client.parse::<SocketAddr>() else {
        return answers.refuse(
            request.id(),
            response::SYSTEM_ERROR,
            "an introduction needs the client's ip:port",
        );
    };
    // The client's TLS connection ends at the gateway, so only the gateway can verify the client's certificate. The
    // gateway sends `CERTIFIED_FIELD` if it has done so.
    if connection.requires_certificate() && !request.ext.contains(CERTIFIED_FIELD) {
        let remark = "this server verifies the certificates of its clients, so the proxy must too: give it \
                      tls.server.need.client.auth=require and tls.server.authClient=true, and connect with TLS";
        return answers.refuse(request.id(), response::NO_PERMISSION, remark);
    }
    connection
        .shared
        .gateway_client
        .get_or_init(|| GatewayClient {
            address: canonical_addr(address),
            is_trusted: service.trusts_gateway(connection.peer().ip()),
        });
    answers.answer(
        request.id(),
        Command::response_to(request, response::SUCCESS),
    );
}
