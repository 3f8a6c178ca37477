//! Checks whether a set can host a topic, because each set configures its own archive and filter servers. The topic's
//! retention time may need an archive, and an attached filter needs a filter server.

use std::collections::BTreeSet;

use minimq_protocol::catalog::entries::TopicEntry;
use minimq_protocol::catalog::filters::AttachmentEntry;
use minimq_protocol::catalog::sets::MembershipReport;
use minimq_protocol::gateway::{ACCESS_ADDRESS, address_conflict};

use super::session::Session;
use crate::failure::Failure;
use crate::queries::brokers;

pub(super) struct SetCapabilities {
    set: String,
    /// The longest retention that the set supports, if it is limited.
    max_retention_hours: Option<i64>,
    /// The topics with filters that the set cannot run.
    unfilterable_topics: BTreeSet<String>,
    /// The address at which classic clients reach the set's gateways.
    advertised: Option<String>,
}

impl SetCapabilities {
    pub(super) async fn query(
        session: &Session<'_>,
        set: &str,
        master_addr: &str,
    ) -> Result<Self, Failure> {
        let MembershipReport {
            longest_hours: max_retention_hours,
            lacks_filter_server,
            ..
        } = session.cx.admin.catalog_standing(master_addr).await?;
        let mut unfilterable_topics = BTreeSet::new();
        if lacks_filter_server {
            for (name, entry) in session.all::<AttachmentEntry>()? {
                unfilterable_topics
                    .extend(entry.into_attachment(&name).map(|attached| attached.topic));
            }
        }
        let mut config = brokers::config(session.cx, master_addr).await?;
        Ok(Self {
            advertised: config
                .remove(ACCESS_ADDRESS)
                .filter(|address| !address.is_empty()),
            set: set.to_owned(),
            max_retention_hours,
            unfilterable_topics,
        })
    }

    pub(super) fn can_host(&self, topic: &str, entry: &TopicEntry) -> bool {
        self.check_retention(topic, entry).is_ok() && self.check_filters(topic).is_ok()
    }

    pub(super) fn check_retention(&self, topic: &str, entry: &TopicEntry) -> Result<(), Failure> {
        match (entry.reserved_hours(), self.max_retention_hours) {
            (Some(hours), Some(max_hours)) if hours > max_hours => Err(Failure::Refused(format!(
                "topic {topic} keeps its messages for {hours} hours, but set {} has no archive, and keeps its log for \
                 {max_hours}: restart it with archiveLocation, or raise its fileReservedTime",
                self.set
            ))),
            _ => Ok(()),
        }
    }

    /// Fails if `other` advertises an address, and this set advertises none or the same one. Classic clients that use
    /// the gateways of `other` would then get no route for a topic with queues at this set.
    pub(super) fn check_address(&self, other: &Self) -> Result<(), Failure> {
        let (address, other_address) = (self.advertised.as_deref(), other.advertised.as_deref());
        address_conflict(&self.set, address, &other.set, other_address)
            .map_or(Ok(()), |conflict| Err(Failure::Refused(conflict)))
    }

    pub(super) fn check_filters(&self, topic: &str) -> Result<(), Failure> {
        if self.unfilterable_topics.contains(topic) {
            return Err(Failure::Refused(format!(
                "a group filters topic {topic}, but set {} has no filter server: start mqfiltersrv for its brokers",
                self.set
            )));
        }
        Ok(())
    }
}
