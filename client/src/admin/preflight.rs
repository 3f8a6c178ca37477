//! Checks that admin tools run before an irreversible change: whether the account has permission, and which messages
//! would expire. The checks change nothing.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{PreviewExpiryRequest, PreviewExpiryResponse};

use super::{Admin, properties_text};
use crate::error::answers::header_of;
use crate::error::{Error, Result};

/// An invalid topic name. Deleting it tests the permission without deleting anything.
const PROBE_TOPIC: &str = "(access-check)";

impl Admin {
    /// Fails if a name server does not allow the client's account to make changes. Brokers and name servers have
    /// separate accounts, so without this check a change could succeed at the brokers and then fail at the name
    /// servers.
    pub async fn check_name_server_access(&self) -> Result<()> {
        if self.dry_run_log.is_some() {
            return Ok(());
        }
        let servers = self.name_servers();
        let probes = servers
            .iter()
            .map(|addr| self.delete_topic_at_name_server(addr, PROBE_TOPIC, None));
        // Only a refusal has a response code. Network errors are ignored, because an unreachable name server must not
        // block the change at the others.
        let mut answers = join_all(probes).await.into_iter();
        answers
            .find(|answer| answer.as_ref().err().and_then(Error::code).is_some())
            .unwrap_or(Ok(()))
    }

    /// Asks the broker at `addr` which messages would expire if `changes` were applied to a topic's attributes. In
    /// `changes`, `+key=value` sets an attribute and `-key` removes it.
    pub async fn preview_attributes(
        &self,
        addr: &str,
        topic: &str,
        changes: &str,
    ) -> Result<PreviewExpiryResponse> {
        let mut fields = PreviewExpiryRequest::default();
        fields.topic = Some(topic);
        fields.attributes = Some(changes);
        let request = Command::request_with(request::PREVIEW_EXPIRY, &fields);
        header_of(addr, &self.call_long(addr, request).await?)
    }

    /// Asks the broker at `addr` which messages would expire if it had these settings.
    pub async fn preview_settings(
        &self,
        addr: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<PreviewExpiryResponse> {
        let request =
            Command::request(request::PREVIEW_EXPIRY).with_body(properties_text(settings));
        header_of(addr, &self.call_long(addr, request).await?)
    }
}
