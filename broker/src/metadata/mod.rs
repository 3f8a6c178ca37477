//! Manages a broker's topics and consumer groups (`TopicConfigManager` and `SubscriptionGroupManager` of RocketMQ
//! 4.9.8). The built-in topics and groups are the *system items*.
//!
//! Changes go through the journal, whose writer is also the lock on the tables. Changes by admin requests are fsynced
//! even with `ASYNC_FLUSH`. In a request, attributes are edits: `+key` sets and `-key` removes.

mod groups;
mod long_topics;
mod new_groups;
mod new_topics;
mod permissions;
mod queue_choice;
mod registration;
mod retention_reduction;
mod topics;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use minimq_common::clock::Clock;
use minimq_common::config::Config;

use crate::base::{Identity, Refusal};
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{Change, GroupTable, TopicTable, system_groups, system_topics};
use crate::statistics::Stats;

pub(crate) use new_topics::Wanted;
pub(crate) use new_topics::retry_topic_flag;
pub(crate) use registration::{REGISTRATION_WAIT, Registration};
pub(crate) use retention_reduction::{RetentionReduction, changes_retention};
pub(crate) use topics::change_attributes;

pub(crate) struct Metadata {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) registration: Arc<Registration>,
    pub(crate) has_archive: bool,
    /// True from when this broker becomes master until it has created the system topics and groups.
    pub(crate) lacks_system_items: AtomicBool,
    /// If this broker took over from a master that wrote no journal, such as a RocketMQ broker: the end offset of the
    /// commit log at the takeover. Otherwise 0.
    pub(crate) inherited_end: AtomicI64,
    /// When a request last deleted any group, in ms since 1970. The broker waits briefly after a deletion before it
    /// copies a group from another set, so that it does not bring the deleted group back.
    pub(crate) group_deleted_ms: AtomicI64,
}

impl Metadata {
    /// Creates the missing system topics and groups, unless that was already done since this broker became master.
    pub(crate) fn add_system_items(
        &self,
        writer: &mut Writer<'_, StoreLog>,
    ) -> Result<(), Refusal> {
        if self.lacks_system_items.load(Ordering::Acquire) {
            writer.write(self.prepare_system_items())?;
            self.lacks_system_items.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Returns the changes that create the missing system topics and groups. If there are any, also requests a new
    /// registration with the name servers.
    fn prepare_system_items(&self) -> Vec<Change> {
        let now_ms = self.clock.now_ms();
        let topics_version = self.topics.version().next(now_ms);
        let groups_version = self.groups.version().next(now_ms);
        let missing_topics = system_topics(&self.config.get())
            .into_iter()
            .filter(|topic| !self.topics.contains(&topic.topic_name));
        let missing_groups = system_groups()
            .into_iter()
            .filter(|group| !self.groups.contains(&group.group_name));
        let changes: Vec<Change> = missing_topics
            .map(|topic| Change::Topic(topics_version, topic.into()))
            .chain(missing_groups.map(|group| Change::Group(groups_version, group.into())))
            .collect();
        if !changes.is_empty() {
            self.registration.changed();
        }
        changes
    }
}
