//! Maps the addresses that this process's servers advertise to the addresses on which they listen. Clients in the same
//! process dial the listening address, because an advertised one may work only from outside, as behind NAT. From this
//! machine it may even lead to another server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::address::reserve;

static SERVERS: Mutex<Vec<Weak<LocalServer>>> = Mutex::new(Vec::new());

/// A registered listening port of this process. [`local_address`] finds it until this value is dropped.
pub struct LocalServer {
    listening: SocketAddr,
    acl_ip: Option<IpAddr>,
    is_advertised: Box<dyn Fn(&str) -> bool + Send + Sync>,
}

impl LocalServer {
    /// Registers a listening socket. `is_advertised` tests whether an address is one that the server advertises.
    ///
    /// A server with access control passes its advertised IP address as `acl_ip`. If the socket listens on all
    /// addresses, local clients prefer `acl_ip` to loopback, because access rules may grant loopback extra permissions.
    /// They fall back to loopback if this machine does not have `acl_ip`.
    pub fn register(
        listening: SocketAddr,
        acl_ip: Option<IpAddr>,
        is_advertised: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        let server = Arc::new(Self {
            listening,
            acl_ip,
            is_advertised: Box::new(is_advertised),
        });
        let mut servers = SERVERS.lock();
        servers.retain(|server| server.strong_count() > 0);
        servers.push(Arc::downgrade(&server));
        server
    }

    fn address(&self) -> SocketAddr {
        if !self.listening.ip().is_unspecified() {
            return self.listening;
        }
        // `reserve` tests whether this machine has `acl_ip`.
        let ip = self
            .acl_ip
            .filter(|ip| reserve(SocketAddr::new(*ip, 0)).is_ok())
            .unwrap_or(Ipv4Addr::LOCALHOST.into());
        SocketAddr::new(ip, self.listening.port())
    }
}

/// The address to dial instead of `advertised`, if `advertised` belongs to a server of this process.
pub fn local_address(advertised: &str) -> Option<SocketAddr> {
    let servers = Vec::from_iter(SERVERS.lock().iter().filter_map(Weak::upgrade));
    let server = servers
        .iter()
        .rfind(|server| (server.is_advertised)(advertised))?;
    Some(server.address())
}
