//! Detects host names that resolve to loopback on this machine, and finds a routable address to advertise instead.
//! Debian's `/etc/hosts` maps a machine's own name to 127.0.1.1, which is useless to other machines.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;

use crate::address::{own_ip, source_ip_for};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether `host` is a host name, rather than an IP address or a variant of `localhost`. Such a name may resolve
/// differently on other machines or at other times.
pub fn is_machine_name(host: &str) -> bool {
    let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_ip
        && !host
            .split(['.', '-'])
            .any(|part| part.eq_ignore_ascii_case("localhost"))
}

/// The addresses of `host:port`. Empty if the name is unknown at the moment.
pub async fn look_up(address: &str) -> Vec<IpAddr> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address)).await;
    // A timeout and a failed lookup both give no addresses.
    let found = found.into_iter().flatten().flatten();
    found.map(|address| address.ip()).collect()
}

/// Whether the host in `host:port` is a machine name that resolves to loopback on this machine.
pub async fn is_loopback_alias(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, _)| is_machine_name(host))
        && look_up(address).await.iter().any(IpAddr::is_loopback)
}

/// The source address that this machine uses to reach `servers`. Takes the first server that is not on loopback,
/// preferring IPv4. Falls back to [`own_ip`].
pub async fn own_ip_towards(servers: &[String]) -> IpAddr {
    let found = join_all(servers.iter().map(|server| look_up(server))).await;
    let remote = found.into_iter().flatten().filter(|ip| !ip.is_loopback());
    let source_ips = remote.filter_map(|ip| {
        let bind_addr = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // This only asks the kernel for a route and sends nothing, so the port is arbitrary.
        source_ip_for(bind_addr, &SocketAddr::new(ip, 9).to_string())
    });
    source_ips
        .min_by_key(IpAddr::is_ipv6)
        .unwrap_or_else(own_ip)
}
