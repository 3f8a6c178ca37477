//! Tracks the gRPC proxies that send periodic status reports to this name server. Reports are not authenticated, so
//! anybody can send one. The list is therefore only displayed to operators: no route comes from it, and nothing
//! connects to its addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use minimq_common::escape::escape_line;
use minimq_protocol::body::{KnownProxy, ProxyList, ProxyReport};

/// A proxy that is silent for this long is listed as "away" (presumably down). Proxies report every 5 s.
const AWAY_AFTER_MS: i64 = 20_000;
/// A proxy that is silent for this long is dropped, because it may have been replaced by one at another address.
const EXPIRE_AFTER_MS: i64 = 600_000;
const MAX_PROXIES: usize = 1024;
const MAX_PROXIES_PER_HOST: usize = 64;
const MAX_REPORT_BYTES: usize = 1024;

struct Entry {
    report: ProxyReport,
    reported_ms: i64,
    /// The connection of the last report; `None` once it has closed.
    connection: Option<u64>,
}

/// The proxies, keyed by sender IP and reported address, so that one host cannot change another's entry.
#[derive(Default)]
pub(crate) struct Proxies(BTreeMap<(IpAddr, SocketAddr), Entry>);

impl Proxies {
    pub(crate) fn record_report(
        &mut self,
        body: &[u8],
        sender: IpAddr,
        connection: u64,
        now_ms: i64,
    ) -> Result<(), String> {
        if body.len() > MAX_REPORT_BYTES {
            return Err(format!(
                "the report of a proxy has at most {MAX_REPORT_BYTES} bytes"
            ));
        }
        let mut report = ProxyReport::from_json(body).map_err(|error| error.to_string())?;
        let Ok(mut addr) = report.addr.parse::<SocketAddr>() else {
            return Err("the report of a proxy needs its ip:port in addr".to_owned());
        };
        // A wildcard address does not identify the proxy, nor does a loopback address in a report from another host.
        if addr.ip().is_unspecified() || (addr.ip().is_loopback() && !sender.is_loopback()) {
            addr.set_ip(sender);
        }
        if !self.0.contains_key(&(sender, addr)) {
            self.remove_expired(now_ms);
            let proxies_of_sender = self.0.keys().filter(|(host, _)| *host == sender).count();
            if self.0.len() >= MAX_PROXIES || proxies_of_sender >= MAX_PROXIES_PER_HOST {
                return Err(format!(
                    "a name server lists {MAX_PROXIES} proxies, and {MAX_PROXIES_PER_HOST} of one host"
                ));
            }
        }
        report.addr = addr.to_string();
        report.version = escape_line(&report.version).to_string();
        report.trouble = report.trouble.map(|why| escape_line(&why).to_string());
        let entry = Entry {
            report,
            reported_ms: now_ms,
            connection: Some(connection),
        };
        self.0.insert((sender, addr), entry);
        Ok(())
    }

    /// Removes a proxy that used this connection, if its last report announced a shutdown. Otherwise the proxy stays
    /// listed, as away.
    pub(crate) fn connection_closed(&mut self, connection: u64) {
        self.0.retain(|_, entry| {
            let used_this_connection = entry.connection.take_if(|id| *id == connection).is_some();
            !(used_this_connection && entry.report.is_stopping)
        });
    }

    pub(crate) fn list(&mut self, now_ms: i64) -> ProxyList {
        self.remove_expired(now_ms);
        let mut list = ProxyList::default();
        for entry in self.0.values() {
            let mut known = KnownProxy::default();
            known.report = entry.report.clone();
            known.silent_ms = now_ms - entry.reported_ms;
            known.is_away = entry.connection.is_none() || known.silent_ms >= AWAY_AFTER_MS;
            list.proxies.push(known);
        }
        list
    }

    fn remove_expired(&mut self, now_ms: i64) {
        self.0
            .retain(|_, entry| now_ms - entry.reported_ms < EXPIRE_AFTER_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(proxies: &mut Proxies, host: u8, port: usize, now_ms: i64) -> Result<(), String> {
        let body = format!(r#"{{"addr":"0.0.0.0:{port}","version":"1\n2"}}"#);
        proxies.record_report(body.as_bytes(), [192, 0, 2, host].into(), 1, now_ms)
    }

    #[test]
    fn a_silent_proxy_is_away_and_later_forgotten() {
        let mut proxies = Proxies::default();
        report(&mut proxies, 7, 8081, 0).unwrap();
        let unrelated_connection = 2;
        proxies.connection_closed(unrelated_connection);
        let known = proxies.list(AWAY_AFTER_MS - 1).proxies.remove(0);
        assert_eq!(known.report.addr, "192.0.2.7:8081");
        assert!(!known.is_away && !known.report.version.contains('\n'));
        assert!(proxies.list(AWAY_AFTER_MS).proxies[0].is_away);
        assert!(proxies.list(EXPIRE_AFTER_MS).proxies.is_empty());
    }

    #[test]
    fn reports_are_limited_in_number_and_size() {
        let mut proxies = Proxies::default();
        let large = format!(r#"{{"addr":"0.0.0.0:1","trouble":"{:1024}"}}"#, "");
        for body in ["", "{}", r#"{"addr":"here"}"#, &large] {
            proxies
                .record_report(body.as_bytes(), [192, 0, 2, 1].into(), 1, 0)
                .unwrap_err();
        }
        // Together, 16 full hosts reach `MAX_PROXIES`.
        for host in 0..16 {
            for port in 0..MAX_PROXIES_PER_HOST {
                report(&mut proxies, host, port, 0).unwrap();
            }
            report(&mut proxies, host, 8081, 0).unwrap_err();
        }
        // A listed proxy can still report, but a new one must wait until others have expired.
        report(&mut proxies, 16, 1, 0).unwrap_err();
        report(&mut proxies, 0, 1, 0).unwrap();
        report(&mut proxies, 16, 1, EXPIRE_AFTER_MS).unwrap();
    }
}
