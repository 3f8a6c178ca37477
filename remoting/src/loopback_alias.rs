//! Debian's `/etc/hosts` gives a machine's own name the address 127.0.1.1. Other machines know that name by another address, so the local
//! one must not be passed on.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;

use crate::address::{leading_to, own_ip};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether this host may stand for different addresses on different machines, or at different times.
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
    let found = found.into_iter().flatten().flatten();
    found.map(|address| address.ip()).collect()
}

/// Whether `host:port` has a machine's name that stands for loopback here.
pub async fn is_loopback_alias(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, _)| is_machine_name(host))
        && look_up(address).await.iter().any(IpAddr::is_loopback)
}

/// This machine's address on the way to the first of these servers that is not on loopback, IPv4 first. Without one, [`own_ip`].
pub async fn own_ip_towards(servers: &[String]) -> IpAddr {
    let found = join_all(servers.iter().map(|server| look_up(server))).await;
    let remote = found.into_iter().flatten().filter(|ip| !ip.is_loopback());
    let own = remote.filter_map(|ip| {
        let any = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        leading_to(any, &SocketAddr::new(ip, 9).to_string())
    });
    own.min_by_key(IpAddr::is_ipv6).unwrap_or_else(own_ip)
}
