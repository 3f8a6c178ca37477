//! Where a server listens unless `bindAddress` is set. It serves other machines only if it checks users, or if the
//! operator has named an address at which those machines reach it. Otherwise it is *confined* to loopback.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::config::{Config, Section};

pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The configuration of a role with the key `bindAddress`.
pub trait Listens: Section {
    /// Ends the sentence "To serve other machines, …".
    const HOW_TO_OPEN: &'static str;

    /// The value of `bindAddress`.
    fn bind_ip(&self) -> IpAddr;

    /// Whether the server itself refuses clients that have no account.
    fn checks_users(&self) -> bool;

    /// The hosts that the operator has named as this server's own.
    fn own_hosts(&self) -> Vec<String>;

    /// The default of `bindAddress`. An open server takes all addresses, because a named one may be that of a NAT, and
    /// the roles beside it connect through loopback.
    fn default_bind_ip(&self) -> IpAddr {
        let hosts = self.own_hosts();
        let mut ips = hosts.iter().filter_map(|host| parse_ip(host));
        if !self.checks_users() && hosts.iter().all(|host| is_loopback(host)) {
            ips.next().map_or(LOOPBACK, |ip| ip.to_canonical())
        } else if ips.any(|ip| ip.is_ipv6()) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        }
    }
}

/// Whether the server listens on loopback although the operator has not asked for that.
pub fn is_confined<T: Listens>(config: &Config<T>) -> bool {
    !config.is_given("bindAddress") && config.get().bind_ip().is_loopback()
}

/// Tells the operator of a confined server how to open it. This is no log line, since the log may go to a file.
pub fn explain<T: Listens>(config: &Config<T>) {
    if is_confined(config) {
        let _ = writeln!(
            std::io::stderr(),
            "note: this server listens on {}, so only this machine can connect. To serve other machines, {}",
            config.get().bind_ip(),
            T::HOW_TO_OPEN
        );
    }
}

/// Checks that a confined server registers only through loopback. Any other registry would give its loopback address to
/// clients on other machines. `key` is the setting that names the `registries`, each as `host:port`.
///
/// # Errors
/// A message with the remedy.
pub fn check_registries<T: Listens>(
    config: &Config<T>,
    key: &str,
    registries: &[String],
) -> Result<(), String> {
    let remote = registries
        .iter()
        .find(|address| !is_loopback(host_of(address)));
    match remote.filter(|_| is_confined(config)) {
        None => Ok(()),
        Some(remote) => Err(format!(
            "{key} names {remote}, but this server would listen only on {ip}, which other machines cannot reach. To \
             serve them, {}. To serve only this machine, set bindAddress={ip}",
            T::HOW_TO_OPEN,
            ip = config.get().bind_ip(),
        )),
    }
}

/// The host of `host:port`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Whether `host` means loopback on every machine. DNS is not asked, because many machines map their own name to
/// loopback.
pub fn is_loopback(host: &str) -> bool {
    match parse_ip(host) {
        Some(ip) => ip.to_canonical().is_loopback(),
        None => host
            .split(['.', '-'])
            .any(|part| part.eq_ignore_ascii_case("localhost")),
    }
}

/// An IPv6 address may be in brackets.
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim().trim_matches(['[', ']']).parse().ok()
}
