//! Chooses the filter server for a pull, avoiding those that have recently failed.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::system::random;

const AVOID_DURATION: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct FilterServers {
    /// By the server's address.
    avoided_until: Mutex<HashMap<String, Instant>>,
}

impl FilterServers {
    /// If every server has recently failed, picks any of them.
    pub(super) fn pick<'a>(&self, addresses: &'a [String], now: Instant) -> Option<&'a str> {
        let mut avoided = self.avoided_until.lock();
        avoided.retain(|_, until| *until > now);
        let healthy: Vec<&String> = addresses
            .iter()
            .filter(|addr| !avoided.contains_key(*addr))
            .collect();
        match healthy.is_empty() {
            false => healthy
                .get(random::below(healthy.len()))
                .map(|addr| addr.as_str()),
            true => addresses
                .get(random::below(addresses.len()))
                .map(String::as_str),
        }
    }

    pub(super) fn has_healthy(&self, addresses: &[String], now: Instant) -> bool {
        let avoided = self.avoided_until.lock();
        let is_healthy = |addr: &String| avoided.get(addr).is_none_or(|until| *until <= now);
        addresses.iter().any(is_healthy)
    }

    pub(super) fn record_failure(&self, addr: &str, now: Instant) {
        self.avoided_until
            .lock()
            .insert(addr.to_owned(), now + AVOID_DURATION);
    }

    pub(super) fn record_success(&self, addr: &str) {
        let mut avoided = self.avoided_until.lock();
        if !avoided.is_empty() {
            avoided.remove(addr);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_filter_server_is_avoided_for_30_seconds() {
        let (servers, now) = (FilterServers::default(), Instant::now());
        let addresses = ["a:1".to_owned(), "b:1".to_owned()];
        servers.record_failure("a:1", now);
        assert!((0..50).all(|_| servers.pick(&addresses, now) == Some("b:1")));
        let later = now + Duration::from_secs(31);
        assert!((0..200).any(|_| servers.pick(&addresses, later) == Some("a:1")));
        servers.record_failure("a:1", later);
        servers.record_failure("b:1", later);
        assert!(
            servers.pick(&addresses, later).is_some(),
            "if all servers have failed, one is still picked"
        );
        assert!(!servers.has_healthy(&addresses, later));
        assert!(servers.has_healthy(&addresses, later + AVOID_DURATION));
        assert_eq!(servers.pick(&[], later), None);
    }
}
