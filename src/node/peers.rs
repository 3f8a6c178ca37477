//! Parses `--peers` and `--join`, and finds this machine's slot.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_common::ready;
use minimq_namesrv::MAX_PEERS;
use minimq_remoting::address::reserve;
use minimq_remoting::{is_machine_name, look_up, own_ip_towards};

use super::options::Options;
use crate::defaults::broker_name;
use crate::ports::Ports;

/// The highest port that a peer may have, because the node's other ports are up to 19 higher.
pub(super) const MAX_PORT: u16 = u16::MAX - 19;
const DEFAULT_PORT: u16 = 9876;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// One argument of `--peers` or `--join`. There can be several, because the shell splits a list that contains spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerList(Vec<ListedPeer>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct ListedPeer {
    host: String,
    port: Option<u16>,
}

impl FromStr for PeerList {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let parts = minimq_protocol::text::address_list(list);
        let peers: Vec<ListedPeer> = parts.map(str::parse).collect::<Result<_, _>>()?;
        match peers.is_empty() {
            true => Err("name the machines, as in mq1,mq2,mq3".to_owned()),
            false => Ok(Self(peers)),
        }
    }
}

impl FromStr for ListedPeer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let syntax_error = || {
            format!(
                "`{text}` is no HOST or HOST:PORT with a port up to {MAX_PORT}. Separate the machines by commas"
            )
        };
        let (host, port) = match text.rsplit_once(':') {
            // The last colon starts a port, unless it is inside an IPv6 address.
            Some((host, port)) if text.parse::<Ipv6Addr>().is_err() && !text.ends_with(']') => {
                let port = port
                    .parse()
                    .ok()
                    .filter(|port| (1..=MAX_PORT).contains(port));
                (host, Some(port.ok_or_else(syntax_error)?))
            }
            _ => (text, None),
        };
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_ascii_lowercase();
        let is_dns_label = |label: &str| {
            (1..64).contains(&label.len())
                && label
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
        };
        match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => {
                Err(format!("{ip} is no address that other machines can reach"))
            }
            Err(_) if host.len() > 253 || !host.split('.').all(is_dns_label) => Err(syntax_error()),
            _ => Ok(Self { host, port }),
        }
    }
}

/// Joins the lists. A peer without a port gets `port_option` (`--port`), or else the default.
fn with_ports(lists: &[PeerList], port_option: Option<u16>) -> Result<Vec<Peer>, String> {
    let peer = |listed: &ListedPeer| Peer {
        host: listed.host.clone(),
        port: listed.port.or(port_option).unwrap_or(DEFAULT_PORT),
    };
    let peers = Vec::from_iter(lists.iter().flat_map(|list| &list.0).map(peer));
    match peers.len() {
        count if count > MAX_PEERS => Err(format!(
            "a set has at most {MAX_PEERS} machines, not {count}: add further sets with --join"
        )),
        _ => Ok(peers),
    }
}

/// A node's host, and the port from which its other ports are derived. Its name server, if any, has this address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Peer {
    pub(super) fn address(&self) -> String {
        self.address_with(self.port)
    }

    pub(super) fn address_with(&self, port: u16) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{port}", self.host),
            false => format!("{}:{port}", self.host),
        }
    }

    /// The peer as a user would write it in the list.
    pub(super) fn name(&self) -> String {
        if self.port == DEFAULT_PORT {
            self.host.clone()
        } else {
            self.address()
        }
    }

    pub(super) fn ports(&self) -> Ports {
        if self.port == DEFAULT_PORT {
            Ports::Usual
        } else {
            Ports::From(self.port)
        }
    }
}

pub(super) fn names<'p>(peers: impl IntoIterator<Item = &'p Peer>) -> String {
    Vec::from_iter(peers.into_iter().map(Peer::name)).join(", ")
}

#[derive(Debug)]
pub(super) struct NodeTopology {
    pub(super) peers: Vec<Peer>,
    /// The slot is also the node's `brokerId`, and its name server's id.
    pub(super) slot: usize,
    /// The nodes of `--join`. `None` if this node belongs to the first set.
    first_set_peers: Option<Vec<Peer>>,
    pub(super) set: String,
    pub(super) listen: IpAddr,
    /// The addresses to which `--peers` and `--join` resolved at startup.
    pub(super) known_addresses: Vec<IpAddr>,
}

impl NodeTopology {
    /// Finds this machine in `--peers`. Retries while DNS may not have the machine's address yet, as for a new
    /// Kubernetes pod.
    pub(super) async fn find(options: &Options) -> Result<Self, String> {
        let peers = with_ports(&options.peers, options.port)?;
        let first_set_peers =
            Some(with_ports(&options.join, options.port)?).filter(|joined| !joined.is_empty());
        let all = Vec::from_iter(peers.iter().chain(first_set_peers.iter().flatten()));
        if let Some((_, duplicate)) = all
            .iter()
            .enumerate()
            .find(|(at, peer)| all[..*at].contains(peer))
        {
            return Err(format!(
                "{} is listed twice: name each machine once, and in --join only those of the first set",
                duplicate.name()
            ));
        }
        let listed = Vec::from_iter(all.iter().map(|peer| peer.address()));
        let mut announced_reason = String::new();
        let (slot, addresses) = loop {
            let addresses = join_all(listed.iter().map(|address| look_up(address))).await;
            match local_slot(options, &peers, &addresses) {
                Ok(slot) => break (slot, addresses),
                Err(NoSlot::Misconfigured(reason)) => return Err(reason),
                Err(NoSlot::AwaitsDns(reason)) if reason == announced_reason => {}
                Err(NoSlot::AwaitsDns(reason)) => {
                    ready::announce(&reason);
                    announced_reason = reason;
                }
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        };
        let local_ip =
            local_address(options, &addresses[slot]).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let are_all_on_loopback = addresses
            .iter()
            .all(|found| found.iter().any(IpAddr::is_loopback));
        // Debian resolves a machine's own name to loopback, although other machines can reach it by that name. So this
        // node is confined to loopback only if it is listed as a literal loopback address or as `localhost`.
        let is_literal_or_localhost = !is_machine_name(&peers[slot].host);
        let outward_ip = match local_ip.is_loopback() && !is_literal_or_localhost {
            true => own_ip_towards(&listed).await,
            false => local_ip,
        };
        // If the whole cluster is on loopback, listen only there. Otherwise listen on all addresses of the IP version
        // of `outward_ip`.
        let listen = match outward_ip {
            _ if are_all_on_loopback && is_literal_or_localhost => local_ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        if local_ip.is_loopback() && is_literal_or_localhost && !are_all_on_loopback {
            return Err(format!(
                "other machines cannot reach this one as {}: put its name or its address in --peers",
                peers[slot].name()
            ));
        }
        // By default the first set is `broker-a`, and a further set is named after its first machine.
        let set = match (options.setting("brokerName"), &first_set_peers) {
            (Some(name), _) => name.to_owned(),
            (None, None) => broker_name(0),
            (None, Some(_)) => format!(
                "broker-{}",
                peers[0]
                    .name()
                    .replace(|c: char| !c.is_ascii_alphanumeric(), "-")
            ),
        };
        Ok(Self {
            slot,
            set,
            listen: options.host.unwrap_or(listen),
            known_addresses: addresses.concat(),
            peers,
            first_set_peers,
        })
    }

    pub(super) fn local_peer(&self) -> &Peer {
        &self.peers[self.slot]
    }

    pub(super) fn is_in_first_set(&self) -> bool {
        self.first_set_peers.is_none()
    }

    pub(super) fn name_servers(&self) -> &[Peer] {
        self.first_set_peers.as_ref().unwrap_or(&self.peers)
    }

    pub(super) fn name_server_list(&self) -> String {
        Vec::from_iter(self.name_servers().iter().map(Peer::address)).join(";")
    }

    pub(super) fn majority(&self) -> usize {
        self.peers.len() / 2 + 1
    }
}

/// The first of these addresses that belongs to this machine and that `--host` allows. IPv4 is preferred.
fn local_address(options: &Options, addresses: &[IpAddr]) -> Option<IpAddr> {
    let is_allowed = |ip: &IpAddr| {
        options
            .host
            .is_none_or(|host| host.is_unspecified() || host == *ip)
    };
    let local = addresses
        .iter()
        .copied()
        .filter(is_allowed)
        // An address belongs to this machine if a socket can be bound to it.
        .filter(|ip| reserve(SocketAddr::new(*ip, 0)).is_ok());
    local.min_by_key(IpAddr::is_ipv6)
}

/// Why a node does not find itself in the list. Each has a message for the operator.
enum NoSlot {
    /// DNS may not have a name's current address yet, so waiting can help.
    AwaitsDns(String),
    Misconfigured(String),
}

/// Finds the one peer that is this machine and matches `--host` and `--port`. `addresses` has the resolved addresses of
/// each peer, by slot.
fn local_slot(
    options: &Options,
    peers: &[Peer],
    addresses: &[Vec<IpAddr>],
) -> Result<usize, NoSlot> {
    let all_slots = Vec::from_iter(0..peers.len());
    let slots_matching_port = || {
        (0..peers.len()).filter(|slot| options.port.is_none_or(|port| port == peers[*slot].port))
    };
    let local_slots = Vec::from_iter(
        slots_matching_port().filter(|slot| local_address(options, &addresses[*slot]).is_some()),
    );
    let is_dns_name = |slot: usize| is_machine_name(&peers[slot].host);
    let is_on_loopback = |slot: usize| addresses[slot].iter().any(IpAddr::is_loopback);
    let describe = |slots: &[usize]| {
        let lines = slots
            .iter()
            .map(|&slot| match addresses[slot].iter().min() {
                Some(ip) => format!(
                    "{} is {}",
                    peers[slot].name(),
                    SocketAddr::new(*ip, peers[slot].port)
                ),
                None => format!("{} has no address", peers[slot].name()),
            });
        Vec::from_iter(lines).join(", ")
    };
    let options_hint = if options.host.is_some() || options.port.is_some() {
        " with this --host and --port"
    } else {
        ""
    };
    Err(match local_slots[..] {
        [slot] => return Ok(slot),
        [] if let Some(host) = options.host
            && let Some(slot) =
                slots_matching_port().find(|slot| is_dns_name(*slot) && is_on_loopback(*slot)) =>
        {
            NoSlot::Misconfigured(format!(
                "{} on this machine, so a node that listens only on {host} could not reach itself. Give that name the \
                 address {host} in /etc/hosts, or leave out --host",
                describe(&[slot])
            ))
        }
        [] if slots_matching_port().any(is_dns_name) => NoSlot::AwaitsDns(format!(
            "waiting for an address of this machine{options_hint} among the names in --peers: {}. DNS may be behind. \
             If this lasts, correct the list, DNS or /etc/hosts",
            describe(&all_slots)
        )),
        [] => NoSlot::Misconfigured(format!(
            "--peers does not name this machine{options_hint}: {}. Add it to the list of all nodes",
            describe(&all_slots)
        )),
        // Two nodes cannot have the same address and port, so DNS must be stale: this machine has taken over another
        // peer's former address.
        [a, b]
            if (is_dns_name(a) || is_dns_name(b))
                && peers[a].port == peers[b].port
                && addresses[a] == addresses[b] =>
        {
            NoSlot::AwaitsDns(format!(
                "waiting until only one name in --peers is this machine: {}. DNS may be behind. If this lasts, correct \
                 the list, DNS or /etc/hosts",
                describe(&local_slots)
            ))
        }
        _ => NoSlot::Misconfigured(format!(
            "{} are all on this machine ({}): say which one this node is, with --host ADDRESS or --port PORT, or \
             correct /etc/hosts",
            names(local_slots.iter().map(|slot| &peers[*slot])),
            describe(&local_slots)
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_takes_names_and_addresses_with_or_without_ports() {
        let list: PeerList = " MQ1, mq-2.example:7000;10.0.0.3,::1,[fe80::1],[::2]:8,"
            .parse()
            .unwrap();
        let addresses = Vec::from_iter(
            with_ports(&[list], Some(5))
                .unwrap()
                .iter()
                .map(Peer::address),
        );
        assert_eq!(
            addresses,
            [
                "mq1:5",
                "mq-2.example:7000",
                "10.0.0.3:5",
                "[::1]:5",
                "[fe80::1]:5",
                "[::2]:8"
            ]
        );
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_remedy() {
        for (list, remedy) in [
            ("", "name the machines"),
            ("mq1 mq2", "Separate the machines by commas"),
            ("mq1:0", "HOST:PORT"),
            ("mq1:65535", "a port up to"),
            ("http://mq1", "HOST:PORT"),
            ("0.0.0.0", "no address that other machines can reach"),
            ("a,b,c,d,e,f,g,h,i,j", "--join"),
        ] {
            let error = list
                .parse()
                .and_then(|list| with_ports(&[list], None))
                .unwrap_err();
            assert!(error.contains(remedy), "{list}: {error}");
        }
    }
}
