//! Chooses among the filter servers of a broker.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::random;

/// How long to avoid a filter server that has failed.
const AVOID: Duration = Duration::from_secs(30);

/// Filter servers that have recently failed.
#[derive(Debug, Default)]
pub(super) struct FilterServers {
    avoided: Mutex<HashMap<String, Instant>>,
}

impl FilterServers {
    /// A random filter server among those that have not recently failed. If all have, a random one of all.
    pub(super) fn pick<'a>(&self, all: &'a [String], now: Instant) -> Option<&'a str> {
        let mut avoided = self.avoided.lock();
        avoided.retain(|_, until| *until > now);
        let good: Vec<&String> = all
            .iter()
            .filter(|addr| !avoided.contains_key(*addr))
            .collect();
        match good.is_empty() {
            false => good
                .get(random::below(good.len()))
                .map(|addr| addr.as_str()),
            true => all.get(random::below(all.len())).map(String::as_str),
        }
    }

    /// Whether there is a filter server that has not recently failed.
    pub(super) fn has_good(&self, all: &[String], now: Instant) -> bool {
        let avoided = self.avoided.lock();
        let good = |addr: &String| avoided.get(addr).is_none_or(|until| *until <= now);
        all.iter().any(good)
    }

    pub(super) fn failed(&self, addr: &str, now: Instant) {
        self.avoided.lock().insert(addr.to_owned(), now + AVOID);
    }

    pub(super) fn worked(&self, addr: &str) {
        let mut avoided = self.avoided.lock();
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
        let all = ["a:1".to_owned(), "b:1".to_owned()];
        servers.failed("a:1", now);
        assert!((0..50).all(|_| servers.pick(&all, now) == Some("b:1")));
        let later = now + Duration::from_secs(31);
        assert!((0..200).any(|_| servers.pick(&all, later) == Some("a:1")));
        servers.failed("a:1", later);
        servers.failed("b:1", later);
        assert!(
            servers.pick(&all, later).is_some(),
            "better a bad one than none"
        );
        assert!(!servers.has_good(&all, later));
        assert!(servers.has_good(&all, later + AVOID));
        assert_eq!(servers.pick(&[], later), None);
    }
}
