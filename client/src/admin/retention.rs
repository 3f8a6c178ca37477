//! Admin requests that purge topics and manage a broker's *archive*: its long-term message storage in an object store
//! or folder. Only mini-MQ brokers support these requests.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{
    ArchiveAdoption, ArchiveCheck, ArchiveOrphans, ArchiveRecovery, ArchiveStatus,
};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    ArchiveOrphansRequest, GetArchiveStatusRequest, PurgeTopicRequest, PurgeTopicResponse,
    RecoverExpiredRequest, VerifyArchiveRequest,
};

use super::Admin;
use crate::error::Result;
use crate::error::answers::{ReadBody, body_of, header_of};

/// Minimum timeout of a request for which the broker reads or lists its archive.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(300);

impl Admin {
    /// Removes a topic's messages at a master: all of them, or those stored before `before_ms` (31070). Consumer groups
    /// are kept, and queue offsets do not restart at 0. Returns how many messages were removed.
    pub async fn purge_topic(
        &self,
        addr: &str,
        topic: &str,
        before_ms: Option<i64>,
    ) -> Result<i64> {
        let mut fields = PurgeTopicRequest::default();
        fields.topic = topic;
        fields.before = before_ms;
        let request = Command::request_with(request::PURGE_TOPIC, &fields);
        let answer = self.call_long(addr, request).await?;
        Ok(header_of::<PurgeTopicResponse>(addr, &answer)?.count)
    }

    /// The state of a broker's archive, with details for `topic`, or for all topics that have their own retention time
    /// (31071).
    pub async fn archive_status(&self, addr: &str, topic: Option<&str>) -> Result<ArchiveStatus> {
        let mut fields = GetArchiveStatusRequest::default();
        fields.topic = topic;
        let request = Command::request_with(request::GET_ARCHIVE_STATUS, &fields);
        self.fetch(addr, request, ArchiveStatus::from_json).await
    }

    /// Makes a broker read and check every segment (stored object) of its archive, or of one topic (31072). The broker
    /// answers in pages, and this method adds up their results.
    pub async fn verify_archive(&self, addr: &str, topic: Option<&str>) -> Result<ArchiveCheck> {
        let mut total = ArchiveCheck::default();
        loop {
            let mut fields = VerifyArchiveRequest::default();
            fields.topic = topic;
            fields.after = total.next.as_deref();
            let request = Command::request_with(request::VERIFY_ARCHIVE, &fields);
            let page = self
                .fetch_archive(addr, request, ArchiveCheck::from_json)
                .await?;
            total.segments = total.segments.saturating_add(page.segments);
            total.messages = total.messages.saturating_add(page.messages);
            total.bytes = total.bytes.saturating_add(page.bytes);
            total.faults.extend(page.faults);
            total.next = page.next;
            if total.next.is_none() {
                return Ok(total);
            }
        }
    }

    /// Makes a master the owner of its archive, as is needed after a restore (31073). Only the owner may write to an
    /// archive.
    pub async fn adopt_archive(&self, addr: &str) -> Result<ArchiveAdoption> {
        let request = Command::request(request::ADOPT_ARCHIVE);
        if self.record_if_dry_run(addr, &request).is_some() {
            return Ok(ArchiveAdoption::default());
        }
        self.fetch_archive(addr, request, ArchiveAdoption::from_json)
            .await
    }

    /// Lists the *orphans* of a broker's archive: stored objects that the broker does not use (31074).
    pub async fn archive_orphans(&self, addr: &str) -> Result<ArchiveOrphans> {
        let request = Command::request(request::FIND_ARCHIVE_ORPHANS);
        self.fetch_archive(addr, request, ArchiveOrphans::from_json)
            .await
    }

    /// Removes the [orphans](Self::archive_orphans) of a master's archive, and returns them (31074).
    pub async fn remove_archive_orphans(&self, addr: &str) -> Result<ArchiveOrphans> {
        let mut fields = ArchiveOrphansRequest::default();
        fields.remove = true;
        let request = Command::request_with(request::FIND_ARCHIVE_ORPHANS, &fields);
        if self.record_if_dry_run(addr, &request).is_some() {
            return self.archive_orphans(addr).await;
        }
        self.fetch_archive(addr, request, ArchiveOrphans::from_json)
            .await
    }

    /// Restores messages that expired too early and are still in a master's archive (31075). Only messages within the
    /// topic's present retention time come back. If `hours` is given, the retention time is first raised to that value.
    pub async fn recover_expired(
        &self,
        addr: &str,
        topic: &str,
        hours: Option<i64>,
    ) -> Result<ArchiveRecovery> {
        let mut fields = RecoverExpiredRequest::default();
        fields.topic = topic;
        fields.hours = hours;
        let request = Command::request_with(request::RECOVER_EXPIRED_MESSAGES, &fields);
        if self.record_if_dry_run(addr, &request).is_some() {
            return Ok(ArchiveRecovery::default());
        }
        self.fetch_archive(addr, request, ArchiveRecovery::from_json)
            .await
    }

    /// Sends even in a dry run, so a caller that changes something must check for a dry run first.
    async fn fetch_archive<T>(
        &self,
        addr: &str,
        request: Command,
        parse: ReadBody<T>,
    ) -> Result<T> {
        let timeout = self.timeout.max(ARCHIVE_TIMEOUT);
        body_of(addr, &self.core.call(addr, request, timeout).await?, parse)
    }
}
