//! Admin requests that read and change the configuration of running brokers and name servers.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::catalog::broker_keys::{
    CLUSTER_FIELD, KeyOrigins, ORIGINS_FIELD, UNSET_FIELD,
};
use minimq_protocol::code::request;

use super::{Admin, body_of, body_text, properties_text};
use crate::error::Result;

impl Admin {
    /// Returns a broker's settings as `key=value` lines (Java's properties format).
    pub async fn broker_config(&self, addr: &str) -> Result<String> {
        let answer = self
            .call(addr, Command::request(request::GET_BROKER_CONFIG))
            .await?;
        body_text(addr, &answer)
    }

    /// Changes settings of a broker.
    pub async fn update_broker_config(
        &self,
        addr: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<()> {
        let request =
            Command::request(request::UPDATE_BROKER_CONFIG).with_body(properties_text(settings));
        self.call(addr, request).await.map(drop)
    }

    /// Returns a name server's settings as `key=value` lines (Java's properties format).
    pub async fn name_server_config(&self, addr: &str) -> Result<String> {
        let answer = self
            .call(addr, Command::request(request::GET_NAMESRV_CONFIG))
            .await?;
        body_text(addr, &answer)
    }

    /// Changes settings of a name server.
    pub async fn update_name_server_config(
        &self,
        addr: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<()> {
        let request =
            Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(properties_text(settings));
        self.call(addr, request).await.map(drop)
    }

    /// Returns where each of a broker's configuration values comes from, such as its configuration file. `None` for
    /// RocketMQ's brokers.
    pub async fn key_origins(&self, addr: &str) -> Result<Option<KeyOrigins>> {
        let request = Command::request(request::GET_BROKER_CONFIG).with_ext(ORIGINS_FIELD, "true");
        let answer = self.call(addr, request).await?;
        let has_origins = answer.ext.contains(ORIGINS_FIELD);
        has_origins
            .then(|| body_of(addr, &answer, KeyOrigins::from_json))
            .transpose()
    }

    /// Asks the master at `addr` to set a key in the cluster-wide configuration, or to remove the key if `value` is `None`.
    pub async fn set_cluster_key(&self, addr: &str, key: &str, value: Option<&str>) -> Result<()> {
        let request = Command::request(request::UPDATE_BROKER_CONFIG)
            .with_ext(CLUSTER_FIELD, "true")
            .with_body(format!("{key}={}\n", value.unwrap_or_default()));
        self.call(addr, request).await.map(drop)
    }

    /// Ends a broker's own change of a key, which [`key_origins`](Self::key_origins) lists as altered. `value` is the one
    /// listed there, to which a broker that cannot unset keys changes it.
    pub async fn unset_broker_key(&self, addr: &str, key: &str, value: &str) -> Result<()> {
        let request = Command::request(request::UPDATE_BROKER_CONFIG)
            .with_ext(UNSET_FIELD, "true")
            .with_body(properties_text(&BTreeMap::from([(
                key.to_owned(),
                value.to_owned(),
            )])));
        self.call(addr, request).await.map(drop)
    }
}
