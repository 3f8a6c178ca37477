//! The [`Settings`] of a client and their defaults.

pub(crate) mod credentials;
pub(crate) mod features;
pub(crate) mod time_limits;

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::Duration;

use minimq_protocol::name;

use crate::settings::features::Features;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Empty for none.
    pub(crate) namespace: String,
    /// The part of the client id that the application can choose.
    pub(crate) instance: Option<String>,
    pub(crate) request_timeout: Duration,
    pub(crate) route_refresh_interval: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// The URL that returns the list of name servers. It is polled every `endpoint_period`.
    pub(crate) endpoint: Option<String>,
    pub(crate) endpoint_period: Duration,
    /// Where broadcast consumers keep their offsets.
    pub(crate) offset_dir: PathBuf,
    /// Maximum size in bytes of a body after decompression.
    pub(crate) max_plain_body: usize,
    /// Tests use fewer features than this build has.
    pub(crate) features: Features,
}

impl Default for Settings {
    fn default() -> Self {
        let home = std::env::var_os("HOME").map_or_else(std::env::temp_dir, PathBuf::from);
        Self {
            namespace: String::new(),
            instance: None,
            request_timeout: Duration::from_secs(3),
            route_refresh_interval: Duration::from_secs(30),
            heartbeat_interval: Duration::from_secs(30),
            endpoint: None,
            endpoint_period: Duration::from_secs(120),
            offset_dir: home.join(".rocketmq_offsets"),
            max_plain_body: 64 << 20,
            features: Features::BUILT,
        }
    }
}

impl Settings {
    pub(crate) fn add_namespace(&self, name: &str) -> String {
        name::with_namespace(name, &self.namespace).into_owned()
    }

    pub(crate) fn strip_namespace<'a>(&self, name: &'a str) -> Cow<'a, str> {
        name::without_namespace(name, &self.namespace)
    }
}
