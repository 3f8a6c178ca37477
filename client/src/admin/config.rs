//! Admin requests that read and change the configuration of running brokers and name servers. Numbers in parentheses
//! are request codes.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::internal::catalog::broker_keys::{CLUSTER_FIELD, KeyOrigins, ORIGINS_FIELD};

use super::{Admin, body_of, body_text, properties_text};
use crate::error::Result;

impl Admin {
    /// A broker's settings as properties text (26).
    pub async fn broker_config(&self, addr: &str) -> Result<String> {
        let answer = self
            .call(addr, Command::request(request::GET_BROKER_CONFIG))
            .await?;
        body_text(addr, &answer)
    }

    /// Changes settings of a broker (25).
    pub async fn update_broker_config(
        &self,
        addr: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<()> {
        let request =
            Command::request(request::UPDATE_BROKER_CONFIG).with_body(properties_text(settings));
        self.call(addr, request).await.map(drop)
    }

    /// A name server's settings as properties text (319).
    pub async fn name_server_config(&self, addr: &str) -> Result<String> {
        let answer = self
            .call(addr, Command::request(request::GET_NAMESRV_CONFIG))
            .await?;
        body_text(addr, &answer)
    }

    /// Changes settings of a name server (318).
    pub async fn update_name_server_config(
        &self,
        addr: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<()> {
        let request =
            Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(properties_text(settings));
        self.call(addr, request).await.map(drop)
    }
}

/// The source of the value of each of a broker's configuration keys (26). `None` if the broker's release does not
/// report sources.
pub async fn key_origins(admin: &Admin, addr: &str) -> Result<Option<KeyOrigins>> {
    let request = Command::request(request::GET_BROKER_CONFIG).with_ext(ORIGINS_FIELD, "true");
    let answer = admin.call(addr, request).await?;
    let has_origins = answer.ext.contains(ORIGINS_FIELD);
    has_origins
        .then(|| body_of(addr, &answer, KeyOrigins::from_json))
        .transpose()
}

/// Asks a master to set a key in the catalog (the cluster-wide configuration), or to remove it if `value` is `None`
/// (25). A broker of release 0.1.5 would change only its local configuration.
pub async fn set_cluster_key(
    admin: &Admin,
    addr: &str,
    key: &str,
    value: Option<&str>,
) -> Result<()> {
    let request = Command::request(request::UPDATE_BROKER_CONFIG)
        .with_ext(CLUSTER_FIELD, "true")
        .with_body(format!("{key}={}\n", value.unwrap_or_default()));
    admin.call(addr, request).await.map(drop)
}
