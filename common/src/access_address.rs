//! The public address of a proxy's gateway, set by `--advertise` or the key `remotingAccessAddr`. The gateway puts this
//! address into the topic routes that it returns.

use std::net::SocketAddr;

use crate::config::{Reading, Value};

/// The `HOST:PORT` at which remoting clients reach a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessAddress(String);

impl AccessAddress {
    /// The whole `HOST:PORT`, as it appears in topic routes.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host without port and IPv6 brackets, as it appears in a TLS certificate.
    pub fn host(&self) -> &str {
        let (host, _port) = self.0.rsplit_once(':').unwrap_or_default();
        host.trim_matches(['[', ']'])
    }
}

impl std::str::FromStr for AccessAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, Reading::Start).map_err(|expected| format!("expected {expected}"))
    }
}

impl Value for AccessAddress {
    const EXPECTED: &'static str = "the one HOST:PORT that clients dial, as in mq.example.com:8081";

    fn parse(text: &str, _: Reading) -> Result<Self, String> {
        let text = text.trim();
        let is_address = text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c))
            && crate::names::parse_list(text).is_ok_and(|list| list.len() == 1)
            // Clients cannot dial a wildcard such as `0.0.0.0`.
            && !text
                .parse()
                .is_ok_and(|address: SocketAddr| address.ip().is_unspecified());
        is_address
            .then(|| Self(text.to_owned()))
            .ok_or_else(|| Self::EXPECTED.to_owned())
    }

    fn show(&self) -> Option<String> {
        Some(self.0.clone())
    }
}
