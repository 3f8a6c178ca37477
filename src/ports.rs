//! The ports on which the servers of a cluster or a node listen, and the address at which they reach each other.

use std::net::{IpAddr, Ipv4Addr};

/// The address by which roles on this machine reach each other.
pub(crate) fn internal_ip(host: IpAddr) -> IpAddr {
    match host.is_unspecified() {
        true => Ipv4Addr::LOCALHOST.into(),
        false => host,
    }
}

/// Which ports a cluster listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ports {
    /// 9876 for the name server, 10911, 10921, … for the brokers, 8081 for the proxy.
    Usual,
    /// This port for the name server; the brokers use the ports 10, 20, … above it, and the proxy the port 4 above it.
    From(u16),
    /// Free ports that the system chooses.
    Free,
}

impl Ports {
    pub(crate) fn name_server(self, index: usize) -> u16 {
        // The port above the first one is the console's.
        let step = match index {
            0 => 0,
            index => u16::try_from(index + 1).unwrap_or(u16::MAX),
        };
        match self {
            Self::Usual => 9876u16.saturating_add(step),
            Self::From(base) => base.saturating_add(step),
            Self::Free => 0,
        }
    }

    pub(crate) fn broker(self, index: usize) -> u16 {
        let step = u16::try_from(index).unwrap_or(u16::MAX).saturating_mul(10);
        match self {
            Self::Usual => 10_911u16.saturating_add(step),
            Self::From(base) => base.saturating_add(10).saturating_add(step),
            Self::Free => 0,
        }
    }

    pub(crate) fn proxy(self) -> u16 {
        match self {
            Self::Usual => 8081,
            Self::From(base) => base.saturating_add(4),
            Self::Free => 0,
        }
    }

    /// The port of the filter server in `minimq node`. An embedded cluster's filter servers take free ports.
    pub(crate) fn filter_server(self) -> u16 {
        self.broker(0).saturating_add(9)
    }

    pub(crate) fn filter_server_metrics(self) -> u16 {
        self.metrics(None).saturating_add(1)
    }

    /// The metrics port, if metrics are enabled: 5558 for the name server, 5557, 5567, … for the brokers.
    pub(crate) fn metrics(self, broker: Option<usize>) -> u16 {
        let step = u16::try_from(broker.unwrap_or(0)).unwrap_or(u16::MAX);
        let step = step.saturating_mul(10);
        match (self, broker) {
            (Self::Usual, None) => 5558,
            (Self::Usual, Some(_)) => 5557u16.saturating_add(step),
            (Self::From(base), None) => base.saturating_add(5),
            (Self::From(base), Some(_)) => base.saturating_add(15).saturating_add(step),
            (Self::Free, _) => 0,
        }
    }
}
