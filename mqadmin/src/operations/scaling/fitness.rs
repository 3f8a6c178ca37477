//! Checks whether a broker set (a master and its slaves) can host a topic: whether it can keep messages for the topic's
//! retention time, and run the filters attached to it. Sets can differ, because archives and filter servers are
//! configured per set.

use std::collections::BTreeSet;

use minimq_protocol::internal::catalog::entries::TopicEntry;
use minimq_protocol::internal::catalog::filters::AttachmentEntry;
use minimq_protocol::internal::catalog::sets::MembershipReport;

use super::session::Session;
use crate::failure::Failure;

pub(super) struct SetCapabilities {
    set: String,
    /// The longest retention that the set supports, if it is limited.
    max_retention_hours: Option<i64>,
    /// The topics with filters that the set cannot run.
    unfilterable: BTreeSet<String>,
}

impl SetCapabilities {
    pub(super) async fn query(
        session: &Session<'_>,
        set: &str,
        master: &str,
    ) -> Result<Self, Failure> {
        let MembershipReport {
            longest_hours: max_retention_hours,
            lacks_filter_server,
            ..
        } = session.cx.admin.catalog_standing(master).await?;
        let mut unfilterable = BTreeSet::new();
        if lacks_filter_server {
            for (name, entry) in session.all::<AttachmentEntry>()? {
                unfilterable.extend(entry.into_attachment(&name).map(|attached| attached.topic));
            }
        }
        Ok(Self {
            set: set.to_owned(),
            max_retention_hours,
            unfilterable,
        })
    }

    pub(super) fn can_host(&self, topic: &str, entry: &TopicEntry) -> bool {
        self.check_retention(topic, entry).is_ok() && self.check_filters(topic).is_ok()
    }

    pub(super) fn check_retention(&self, topic: &str, entry: &TopicEntry) -> Result<(), Failure> {
        match (entry.reserved_hours(), self.max_retention_hours) {
            (Some(hours), Some(longest)) if hours > longest => Err(Failure::Refused(format!(
                "topic {topic} keeps its messages for {hours} hours, but set {} has no archive, and keeps its log for {longest}: restart it \
                 with archiveLocation, or raise its fileReservedTime",
                self.set
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn check_filters(&self, topic: &str) -> Result<(), Failure> {
        if self.unfilterable.contains(topic) {
            return Err(Failure::Refused(format!(
                "a group filters topic {topic}, but set {} has no filter server: start mqfiltersrv for its brokers",
                self.set
            )));
        }
        Ok(())
    }
}
