//! Lets components connect to brokers in the same process, even if a broker's advertised address is reachable only from
//! outside. A proxy connects through in-memory pipes. Other components are redirected to the listening sockets.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use minimq_common::config::Config;
use minimq_remoting::address::reserve;
use minimq_remoting::{Dialer, LocalServer, PipeListener};

use crate::base::{Identity, Mutex};
use crate::config::BrokerConfig;
use crate::start::Running;

/// The brokers in this process. A stopped broker refuses connections until it is added again.
#[derive(Default)]
pub struct LocalBrokers(Arc<Mutex<Vec<Entry>>>);

struct Entry {
    identity: Identity,
    config: Arc<Config<BrokerConfig>>,
    listener: PipeListener,
    source_ip: IpAddr,
    /// Keeps the redirections to the broker's listening sockets alive.
    _redirects: Vec<Arc<LocalServer>>,
}

impl LocalBrokers {
    /// Adds a broker, or replaces the entry from its previous run. Call this after each start of a broker.
    pub fn add(&self, running: &Running) {
        let identity = running.broker.identity.clone();
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.identity.address != identity.address);
        entries.push(Entry {
            config: running.broker.config.clone(),
            listener: PipeListener::of(running.server()),
            source_ip: source_ip(running.broker.identity.resolved_ip),
            _redirects: register_redirects(running),
            identity,
        });
    }

    /// Returns a dialer that opens a pipe if a local broker currently advertises the address. Callers still take the
    /// address from a route, so the route decides whether they reach a master or a slave.
    pub fn dialer(&self) -> Dialer {
        let entries = self.0.clone();
        Arc::new(move |address| {
            let entries = entries.lock();
            let entry = entries
                .iter()
                .rfind(|entry| entry.identity.address_in_routes(&entry.config.get()) == address)?;
            let (listener, source_ip) = (entry.listener.clone(), entry.source_ip);
            drop(entries);
            Some(listener.connect(source_ip))
        })
    }
}

/// Redirects this process's connections from the broker's advertised client and replication addresses to its listening
/// sockets.
fn register_redirects(running: &Running) -> Vec<Arc<LocalServer>> {
    let (broker, listening) = (&running.broker, running.local_addr());
    let (identity, config) = (broker.identity.clone(), broker.config.clone());
    // Access rules may grant extra rights to loopback. So with access control, redirected connections dial the broker's
    // advertised IP if this machine has it.
    let acl_ip = broker
        .access
        .is_some()
        .then_some(broker.identity.resolved_ip);
    let ha_address = identity.ha_address.clone();
    let mut redirects = vec![LocalServer::register(listening, acl_ip, move |address| {
        address == identity.address || address == identity.address_in_routes(&config.get())
    })];
    if let Some(Ok(port)) = ha_address.rsplit(':').next().map(str::parse::<u16>) {
        let listening = SocketAddr::new(listening.ip(), port);
        redirects.push(LocalServer::register(listening, acl_ip, move |address| {
            address == ha_address
        }));
    }
    redirects
}

/// The source address to report for a pipe. It is the one that a TCP connection from this machine would have, so that
/// `trustedProxies` treats an in-process proxy like a separate one.
fn source_ip(advertised: IpAddr) -> IpAddr {
    let is_ipv4_loopback = advertised.is_ipv4() && advertised.is_loopback();
    // Binding a socket succeeds only if the advertised address belongs to this machine.
    if !is_ipv4_loopback && reserve(SocketAddr::new(advertised, 0)).is_ok() {
        advertised
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}
