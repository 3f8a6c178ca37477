//! How a proxy reaches the brokers of its own process: without a socket, because their advertised addresses may work only from outside.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use minimq_common::config::Config;
use minimq_remoting::address::reserve;
use minimq_remoting::internal::{Dialer, PipeListener};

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

/// Where a socket of this machine would come from, so that `trustedProxies` means the same for an inner proxy and a separate one.
fn source_ip(advertised: IpAddr) -> IpAddr {
    let is_ipv4_loopback = advertised.is_ipv4() && advertised.is_loopback();
    if !is_ipv4_loopback && reserve(SocketAddr::new(advertised, 0)).is_ok() {
        advertised
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}
