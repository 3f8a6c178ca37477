//! Header fields and bodies that clients and servers exchange with a gateway.
//!
//! With `SELECT_SERVER`, a client chooses the server to which the gateway relays its connection. With
//! `INTRODUCE_CLIENT`, the gateway tells a server which client is behind a connection.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use crate::Command;
use crate::body::body;

/// In a request to a name server: the client understands [`GATEWAY_FIELD`], so a gateway does not replace the inner
/// addresses in the answer.
pub const KNOWS_GATEWAYS_FIELD: &str = "knowsGateways";

/// A gateway adds this field to a name server's answer, to tell the client to reach every server through the gateway.
/// The value lists the inner addresses of the name servers, separated by `;`.
pub const GATEWAY_FIELD: &str = "gateway";

/// In `SELECT_SERVER`: the inner address of a broker, filter server or name server.
pub const SERVER_FIELD: &str = "server";

/// In `INTRODUCE_CLIENT`: the client's `ip:port`.
pub const CLIENT_FIELD: &str = "client";

/// In `INTRODUCE_CLIENT`: the gateway has verified a certificate of the client.
pub const CERTIFIED_FIELD: &str = "certified";

/// In a request that a slave forwards: the IP address of the client that sent it.
pub const CLIENT_ADDRESS_FIELD: &str = "clientAddress";

/// In a request that a slave forwards: the IP address of the gateway through which the client has come.
pub const CLIENT_GATEWAY_FIELD: &str = "clientGateway";

/// In a broker's registration, and in its answer to a filter server's registration: the broker admits any client.
///
/// A server without access control may be relying on a firewall, which a gateway bypasses. So such a server accepts a
/// gateway's clients only if it has received this field. A filter server needs the field from its broker, and a name
/// server needs it from every broker set.
pub const OPEN_ACCESS_FIELD: &str = "admitsAnybody";

/// In a broker's answer to a filter server's registration: the broker has access control. RocketMQ's brokers send neither
/// this field nor [`OPEN_ACCESS_FIELD`].
pub const CHECKS_ACCESS_FIELD: &str = "checksAccess";

/// The configuration key and registration field for a broker set's *advertised* address, at which classic clients reach
/// the set's gateways.
pub const ACCESS_ADDRESS: &str = "remotingAccessAddr";

/// Returns an error message if the broker set `other` advertises an address, and `set` advertises none or the same one.
/// Classic clients that connect through the gateways of `other` would then get no route for a topic with queues at
/// `set`.
pub fn address_conflict(
    set: &str,
    address: Option<&str>,
    other: &str,
    other_address: Option<&str>,
) -> Option<String> {
    let other_address = other_address.filter(|_| set != other)?;
    let fault = match address {
        None => "no address",
        Some(address) if address == other_address => "the same address",
        Some(_) => return None,
    };
    Some(format!(
        "RocketMQ's classic clients reach {other} at {other_address}, but {set} has {fault}, so they lose the route of \
         each topic that gets queues there. Give {set} an address of its own, with --advertise or the key \
         {ACCESS_ADDRESS}"
    ))
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// The other end of the connection.
    pub peer: IpAddr,
    /// The client's address, as claimed by a gateway. Not trustworthy by itself: any peer can pose as a gateway.
    pub gateway_client: Option<IpAddr>,
}

impl Source {
    /// The client's address: the one that a gateway claims, or else the peer's.
    pub fn client(self) -> IpAddr {
        self.gateway_client.unwrap_or(self.peer).to_canonical()
    }

    /// Adds the gateway's address, if any, to a request that a slave forwards to its master.
    pub fn add_gateway_field(self, forwarded: &mut Command) {
        if self.gateway_client.is_some() {
            forwarded
                .ext
                .push(CLIENT_GATEWAY_FIELD, &self.peer.to_string());
        }
    }

    /// Reconstructs the source of a forwarded request as the forwarding slave saw it.
    pub fn from_forwarded(forwarded: &Command, client: IpAddr) -> Self {
        let gateway: Option<IpAddr> = forwarded
            .ext
            .get(CLIENT_GATEWAY_FIELD)
            .and_then(|address| address.parse().ok());
        Self {
            peer: gateway.unwrap_or(client),
            gateway_client: gateway.map(|_| client),
        }
    }
}

impl From<IpAddr> for Source {
    fn from(peer: IpAddr) -> Self {
        Self {
            peer,
            gateway_client: None,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(client) = self.gateway_client {
            write!(out, "{client} via ")?;
        }
        self.peer.to_canonical().fmt(out)
    }
}

body! {
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct SetTopology: Standard {
        /// The set's advertised address (`ACCESS_ADDRESS`).
        advertised: Option<String> = "advertised";
        cluster: Option<String> = "cluster";
        /// The filter servers, by the address of their broker.
        filter_servers: BTreeMap<String, Vec<String>> = "filterServers";
        /// The brokers' addresses by id. The master has 0.
        members: BTreeMap<i64, String> = "members";
    }
}

body! {
    /// Answer to `GET_TOPOLOGY`.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Topology: Standard {
        /// Whether this name server is cut off from the other name servers. They may then know newer masters.
        is_in_doubt: bool = "inDoubt";
        /// All sets by name, including those that are down.
        sets: BTreeMap<String, SetTopology> = "sets";
    }
}
