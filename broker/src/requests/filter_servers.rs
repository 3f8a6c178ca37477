//! Handles the registration of filter servers (`FilterServerManager` of RocketMQ 4.9.8). Each registers its address
//! over its connection, and repeats the request periodically to stay registered. A changed list goes to the name
//! servers at once.

use minimq_common::listen::{host_of, is_loopback};
use minimq_protocol::Command;
use minimq_protocol::gateway::{CHECKS_ACCESS_FIELD, OPEN_ACCESS_FIELD};
use minimq_protocol::header::{
    CONFINED, JUDGES, RegisterFilterServerRequest, RegisterFilterServerResponse,
};
use minimq_remoting::Connection;

use super::context::{Handled, RequestContext, success};
use crate::base::Refusal;
use crate::services::Broker;

pub(crate) fn register(cx: &RequestContext<'_, '_>, request: &Command) -> Handled {
    let broker = cx.broker;
    let header: RegisterFilterServerRequest<'_> = request.header()?;
    if !header.filter_server_addr.contains(':') {
        return Err(Refusal::error(format!(
            "filterServerAddr \"{}\" is not host:port",
            header.filter_server_addr
        )));
    }
    if request.ext.contains(CONFINED) && !is_loopback(host_of(&broker.identity.address)) {
        return Err(Refusal::error(format!(
            "this broker serves other machines, which cannot reach a filter server at {}. Give the filter server users \
             (authenticationEnabled=true), or set its filterServerIP or bindAddress",
            header.filter_server_addr
        )));
    }
    let runs_deployed_filters = request.ext.get(JUDGES).is_some();
    let is_new = broker.filter_servers.register(
        cx.connection(),
        &cx.rights,
        (header.filter_server_addr, runs_deployed_filters),
    )?;
    if is_new {
        tracing::info!(
            address = header.filter_server_addr,
            "filter server registered"
        );
        broker.registration.changed();
    }
    let identity = &broker.identity;
    let answer = RegisterFilterServerResponse {
        broker_name: &identity.name,
        broker_id: broker.config.get().broker.broker_id,
    };
    let mut answer = success(request).with_header(&answer);
    // Only mini-MQ's filter servers send `JUDGES`, and only they understand these fields.
    if request.ext.contains(JUDGES) {
        let config = broker.config.get();
        if config.allows_anonymous() {
            answer.ext.push(OPEN_ACCESS_FIELD, "true");
        } else if config.broker.acl_enable || config.users.authentication_enabled {
            answer.ext.push(CHECKS_ACCESS_FIELD, "true");
        }
    }
    Ok(answer)
}

pub(crate) fn connection_closed(broker: &Broker, connection: &Connection) {
    if let Some(address) = broker.filter_servers.connection_closed(connection) {
        tracing::info!(address, "filter server gone");
        broker.registration.changed();
    }
}
