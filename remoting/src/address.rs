//! Finds this machine's own address, reserves ports and resolves names.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use tokio::net::TcpSocket;

/// Reserves a port by binding `addr` without listening. The kernel then no longer hands it out as an ephemeral port,
/// but a listener can still bind it explicitly.
///
/// # Errors
/// If the address is in use, or not one of this machine.
pub fn reserve(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}

/// The address at which other machines reach this one. It is the address of the interface with the default route, or
/// else of any interface other than loopback, preferring IPv4. Loopback is the last resort.
pub fn own_ip() -> IpAddr {
    // The two destinations are reserved for documentation, so they normally match only the default route.
    source_ip_for("0.0.0.0:0", "192.0.2.1:9")
        .or_else(|| interface_ip(IpAddr::is_ipv4))
        .or_else(|| source_ip_for("[::]:0", "[2001:db8::1]:9"))
        .or_else(|| interface_ip(IpAddr::is_ipv6))
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// The local address that the kernel would use to reach `destination`. Connecting a datagram socket sends no packet.
pub(crate) fn source_ip_for(bind_addr: &str, destination: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(bind_addr).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

/// The address of any usable interface. Needed on networks without a default route, such as those between containers.
fn interface_ip(is_in_family: fn(&IpAddr) -> bool) -> Option<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().ok()?;
    let usable = interfaces.iter().filter(|interface| {
        interface.is_oper_up() && !interface.is_loopback() && !interface.is_link_local()
    });
    usable.map(if_addrs::Interface::ip).find(is_in_family)
}

/// Resolves `host:port`. Takes an IPv4 address if there is one, as Java does: many machines list `::1` for
/// `localhost` too.
///
/// # Errors
/// The name is unknown or has no address.
pub async fn resolve(address: &str) -> io::Result<SocketAddr> {
    let found = tokio::net::lookup_host(address).await?;
    ipv4_first(found).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it has no address"))
}

fn ipv4_first(found: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    // `is_ipv6` is false for IPv4, which therefore sorts first. Among equals, `min_by_key` takes the first.
    found.map(canonical_addr).min_by_key(SocketAddr::is_ipv6)
}

/// Converts an IPv4-mapped address such as `::ffff:10.0.0.9` to plain IPv4. A dual-stack socket reports IPv4 peers in
/// the mapped form.
pub(crate) fn canonical_addr(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_ipv4_address_of_a_name_is_taken() {
        for (found, taken) in [
            (&["[::1]:1", "127.0.0.1:1", "10.0.0.1:1"][..], "127.0.0.1:1"),
            (&["[::1]:1", "[::ffff:10.0.0.9]:1"], "10.0.0.9:1"),
            (&["[2001:db8::1]:1", "[::1]:1"], "[2001:db8::1]:1"),
        ] {
            let found = found.iter().map(|text| text.parse().unwrap());
            assert_eq!(ipv4_first(found), taken.parse().ok());
        }
    }

    #[test]
    fn this_machine_has_an_address_that_can_be_bound() {
        let own = own_ip();
        assert!(!own.is_unspecified());
        UdpSocket::bind((own, 0)).unwrap();
    }
}
