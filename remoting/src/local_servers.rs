//! The servers of this process, by the addresses that they advertise. Such an address may work only from outside, or lead to another
//! server from here, so the other parts of the process dial the listening socket.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::address::reserve;

static SERVERS: Mutex<Vec<Weak<LocalServer>>> = Mutex::new(Vec::new());

/// A port of this process. [`local_address`] finds it until this is dropped.
pub struct LocalServer {
    listening: SocketAddr,
    ip_in_rules: Option<IpAddr>,
    is_advertised: Box<dyn Fn(&str) -> bool + Send + Sync>,
}

impl LocalServer {
    /// A server with access control gives its advertised IP address as `ip_in_rules`. While this machine has that address, connections
    /// come from there, and do not gain what address rules grant to loopback.
    pub fn register(
        listening: SocketAddr,
        ip_in_rules: Option<IpAddr>,
        is_advertised: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        let server = Arc::new(Self {
            listening,
            ip_in_rules,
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
        let ip = self
            .ip_in_rules
            .filter(|ip| reserve(SocketAddr::new(*ip, 0)).is_ok())
            .unwrap_or(Ipv4Addr::LOCALHOST.into());
        SocketAddr::new(ip, self.listening.port())
    }
}

/// The address to dial, if a server of this process advertises this one.
pub fn local_address(advertised: &str) -> Option<SocketAddr> {
    let servers = Vec::from_iter(SERVERS.lock().iter().filter_map(Weak::upgrade));
    let server = servers
        .iter()
        .rfind(|server| (server.is_advertised)(advertised))?;
    Some(server.address())
}
