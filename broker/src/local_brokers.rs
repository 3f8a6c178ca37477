//! How a process reaches its own brokers, whose advertised addresses may work only from outside. A proxy uses pipes, and the other parts
//! dial the listening sockets.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use minimq_common::config::Config;
use minimq_remoting::address::reserve;
use minimq_remoting::internal::{Dialer, LocalServer, PipeListener};

use crate::base::{Identity, Mutex};
use crate::config::BrokerConfig;
use crate::start::Running;

/// The brokers of one process. One that has stopped refuses connections until it is added again.
#[derive(Default)]
pub struct LocalBrokers(Arc<Mutex<Vec<Entry>>>);

struct Entry {
    identity: Identity,
    config: Arc<Config<BrokerConfig>>,
    listener: PipeListener,
    source_ip: IpAddr,
    _ports: Vec<Arc<LocalServer>>,
}

impl LocalBrokers {
    /// Call this after each start of a broker.
    pub fn add(&self, running: &Running) {
        let identity = running.broker.identity.clone();
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.identity.address != identity.address);
        entries.push(Entry {
            config: running.broker.config.clone(),
            listener: PipeListener::of(running.server()),
            source_ip: source_ip(identity.resolved_ip),
            _ports: register_ports(running),
            identity,
        });
    }

    /// Knows each broker by the address that it has in routes now. Routes thus still decide which member of a set is asked.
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

/// Registers the port for clients, and the one for slaves.
fn register_ports(running: &Running) -> Vec<Arc<LocalServer>> {
    let (broker, listening) = (&running.broker, running.local_addr());
    let (identity, config) = (broker.identity.clone(), broker.config.clone());
    let ip_in_rules = broker.access.is_some().then_some(identity.resolved_ip);
    let ha_address = identity.ha_address.clone();
    let mut ports = vec![LocalServer::register(
        listening,
        ip_in_rules,
        move |address| {
            address == identity.address || address == identity.address_in_routes(&config.get())
        },
    )];
    if let Some(Ok(port)) = ha_address.rsplit(':').next().map(str::parse::<u16>) {
        let listening = SocketAddr::new(listening.ip(), port);
        ports.push(LocalServer::register(
            listening,
            ip_in_rules,
            move |address| address == ha_address,
        ));
    }
    ports
}

/// Where a socket of this machine would come from, so that `trustedProxies` means the same for an inner proxy and a separate one.
fn source_ip(advertised: IpAddr) -> IpAddr {
    let is_ipv4_loopback = advertised.is_ipv4() && advertised.is_loopback();
    if !is_ipv4_loopback && reserve(SocketAddr::new(advertised, 0)).is_ok() {
        advertised
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}
