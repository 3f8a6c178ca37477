//! Tells the name servers of this proxy, so that `mqadmin` and the console can show it.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_common::monitoring::security_warnings;
use minimq_protocol::Command;
use minimq_protocol::body::ProxyReport;
use minimq_protocol::code::{request, response};
use minimq_remoting::Client;
use minimq_remoting::internal::{is_loopback_alias, own_ip_towards};
use tokio::time::sleep;

use crate::transport::port::Port;

/// Reports until the proxy stops. The name servers forget it when the client's connections end after the last report.
pub(crate) async fn run(
    port: Arc<Port>,
    client: Client,
    name_servers: Vec<String>,
    address: SocketAddr,
) {
    let address = reported_address(address, &name_servers).await;
    let report_to_all = || {
        let request =
            Command::request(request::REPORT_PROXY).with_body(report(&port, address).to_wire());
        let time = port.context.timings.name_server_answer;
        join_all(
            name_servers
                .iter()
                .map(|server| client.call(server, request.clone(), time)),
        )
    };
    for stage in [&port.draining, &port.context.stopping] {
        let repeat = async {
            loop {
                // A name server of RocketMQ, or of an earlier release, answers with another code.
                for answer in report_to_all().await.into_iter().flatten() {
                    if answer.code == response::SYSTEM_ERROR {
                        tracing::warn!(
                            "a name server does not list this proxy: {}",
                            answer.remark()
                        );
                    }
                }
                sleep(port.context.timings.report).await;
            }
        };
        let _: Option<()> = stage.run_until_cancelled(repeat).await;
    }
    report_to_all().await;
    client.close_all();
}

/// Each name server completes an unspecified address by the sender's. One that is reached over loopback would list a second proxy.
async fn reported_address(mut address: SocketAddr, name_servers: &[String]) -> SocketAddr {
    let aliases = name_servers.iter().map(|server| is_loopback_alias(server));
    if address.ip().is_unspecified() && join_all(aliases).await.contains(&true) {
        address.set_ip(own_ip_towards(name_servers).await);
    }
    address
}

fn report(port: &Port, address: SocketAddr) -> ProxyReport {
    let most = port.context.config.grpc.max_connections;
    let connections = port.connection_count();
    let clients = port.context.sessions.members().len();
    let mut report = ProxyReport::default();
    report.addr = address.to_string();
    report.version = env!("CARGO_PKG_VERSION").to_owned();
    report.connections = connections as i64;
    report.clients = clients as i64;
    report.ignored_namespaces = port.context.sessions.ignored_namespace_count() as i64;
    report.is_stopping = port.draining.is_cancelled();
    let warnings = security_warnings(None, &port.context.config.client_tls());
    report.warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
    report.trouble = if connections.max(clients) >= most {
        Some(format!(
            "it has {most} connections or clients, no more are allowed (grpcMaxConnections)"
        ))
    } else {
        port.own_trouble()
            .or_else(|| port.reachability.partial_outage())
            .or_else(|| port.gateway.problem())
    };
    report
}
