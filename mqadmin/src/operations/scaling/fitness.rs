//! Whether a set can do what a topic's settings ask for. Archives and filter servers belong to each set, not to the catalog.

use std::collections::BTreeSet;

use minimq_protocol::internal::catalog::entries::TopicEntry;
use minimq_protocol::internal::catalog::filters::AttachmentEntry;
use minimq_protocol::internal::catalog::sets::MembershipReport;

use super::session::Session;
use crate::failure::Failure;

pub(super) struct Fitness {
    set: String,
    longest_hours: Option<i64>,
    /// The topics with filters that the set cannot run.
    unfilterable: BTreeSet<String>,
}

impl Fitness {
    pub(super) async fn ask(
        session: &Session<'_>,
        set: &str,
        master: &str,
    ) -> Result<Self, Failure> {
        let MembershipReport {
            longest_hours,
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
            longest_hours,
            unfilterable,
        })
    }

    pub(super) fn suits(&self, topic: &str, entry: &TopicEntry) -> bool {
        self.check_retention(topic, entry).is_ok() && self.check_filters(topic).is_ok()
    }

    pub(super) fn check_retention(&self, topic: &str, entry: &TopicEntry) -> Result<(), Failure> {
        match (entry.reserved_hours(), self.longest_hours) {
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
