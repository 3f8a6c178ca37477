//! Periodically reports this proxy's address, load and health to the name servers, so that `mqadmin` and the console
//! can list it.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::ProxyReport;
use minimq_protocol::code::{request, response};
use minimq_remoting::{Client, is_loopback_alias, own_ip_towards};
use tokio::time::sleep;

use crate::transport::port::ProxyState;

/// Reports until the proxy stops. Then reports that it is stopping, and disconnects. After such a report, a name server
/// forgets the proxy as soon as the connection ends.
pub(crate) async fn run(
    proxy: Arc<ProxyState>,
    client: Client,
    name_servers: Vec<String>,
    address: SocketAddr,
) {
    let address = reported_address(address, &name_servers).await;
    let report_to_all = || {
        let request = Command::request(request::REPORT_PROXY)
            .with_body(build_report(&proxy, address).to_wire());
        let timeout = proxy.context.timings.name_server_timeout;
        join_all(
            name_servers
                .iter()
                .map(|server| client.call(server, request.clone(), timeout)),
        )
    };
    // Run the report loop twice: until the proxy begins draining, and then until it stops. The second run starts with a
    // report, so the name servers learn of the draining at once.
    for shutdown_signal in [&proxy.draining, &proxy.context.stopping] {
        let report_loop = async {
            loop {
                // Warn only of `SYSTEM_ERROR`. A name server of RocketMQ or of an earlier release does not know this
                // request, and answers with another code.
                for answer in report_to_all().await.into_iter().flatten() {
                    if answer.code == response::SYSTEM_ERROR {
                        tracing::warn!(
                            "a name server does not list this proxy: {}",
                            answer.remark()
                        );
                    }
                }
                sleep(proxy.context.timings.report_interval).await;
            }
        };
        let _: Option<()> = shutdown_signal.run_until_cancelled(report_loop).await;
    }
    report_to_all().await;
    client.close_all();
}

/// The address to report. A name server replaces an unspecified IP (0.0.0.0) by the sender's IP. A name server that
/// is reached over loopback would thus record a different IP than the others, and the proxy would be listed twice. In
/// that case, this function fills in the machine's real IP.
async fn reported_address(mut address: SocketAddr, name_servers: &[String]) -> SocketAddr {
    let loopback_checks = name_servers.iter().map(|server| is_loopback_alias(server));
    if address.ip().is_unspecified() && join_all(loopback_checks).await.contains(&true) {
        address.set_ip(own_ip_towards(name_servers).await);
    }
    address
}

fn build_report(proxy: &ProxyState, address: SocketAddr) -> ProxyReport {
    let limit = proxy.context.config.grpc.max_connections;
    let connections = proxy.connection_count();
    let clients = proxy.context.sessions.members().len();
    let mut report = ProxyReport::default();
    report.addr = address.to_string();
    report.version = env!("CARGO_PKG_VERSION").to_owned();
    report.connections = connections as i64;
    report.clients = clients as i64;
    report.is_stopping = proxy.draining.is_cancelled();
    report.warnings = Some(proxy.warnings()).filter(|warnings| !warnings.is_empty());
    report.trouble = if connections.max(clients) >= limit {
        Some(format!(
            "it has {limit} connections or clients, no more are allowed (grpcMaxConnections)"
        ))
    } else {
        proxy
            .local_problem()
            .or_else(|| proxy.reachability.partial_outage())
            .or_else(|| proxy.gateway.problem())
    };
    report
}
