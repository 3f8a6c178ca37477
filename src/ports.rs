//! Assigns ports to the roles of an embedded cluster or of a node. An `index` counts the servers of one kind from 0,
//! and port 0 lets the system choose.

use std::net::{IpAddr, Ipv4Addr};

/// The address at which servers that listen on `host` reach each other.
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
    /// Further name servers use the ports 2, 3, … above it, so a fourth name server takes the proxy's port, and the
    /// proxy moves to a free one.
    From(u16),
    /// Free ports that the system chooses.
    Free,
}

impl Ports {
    pub(crate) fn name_server(self, index: usize) -> u16 {
        // Skip the port after the first name server's, because the web console uses it.
        let port_offset = match index {
            0 => 0,
            index => u16::try_from(index + 1).unwrap_or(u16::MAX),
        };
        match self {
            Self::Usual => 9876u16.saturating_add(port_offset),
            Self::From(base) => base.saturating_add(port_offset),
            Self::Free => 0,
        }
    }

    pub(crate) fn broker(self, index: usize) -> u16 {
        let port_offset = u16::try_from(index).unwrap_or(u16::MAX).saturating_mul(10);
        match self {
            Self::Usual => 10_911u16.saturating_add(port_offset),
            Self::From(base) => base.saturating_add(10).saturating_add(port_offset),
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

    /// The filter server's metrics port, which follows that of the name server.
    pub(crate) fn filter_server_metrics(self) -> u16 {
        self.metrics(None).saturating_add(1)
    }

    /// The metrics port of the broker with this index, or of the name server for `None`.
    pub(crate) fn metrics(self, broker_index: Option<usize>) -> u16 {
        let port_offset = u16::try_from(broker_index.unwrap_or(0)).unwrap_or(u16::MAX);
        let port_offset = port_offset.saturating_mul(10);
        match (self, broker_index) {
            (Self::Usual, None) => 5558,
            (Self::Usual, Some(_)) => 5557u16.saturating_add(port_offset),
            (Self::From(base), None) => base.saturating_add(5),
            (Self::From(base), Some(_)) => base.saturating_add(15).saturating_add(port_offset),
            (Self::Free, _) => 0,
        }
    }
}
