//! Keeps the filters of groups whose filters differ in `config/mixedFilters.json`. After a restart, consumers pull for
//! up to 30 s before their first heartbeat, and would otherwise drop each other's messages.
//!
//! The file has the form of a heartbeat, and exists only if some group's filters have differed. It is each broker's
//! own, and a missing or damaged one counts as empty.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use minimq_protocol::body::{ConsumerData, HeartbeatData, SubscriptionData};

use crate::base::SavedFile;

use super::filters_in_use::{FilterUser, Reason, Use};
use super::registry::ClientRegistry;
use super::subscription::Subscription;

/// How long the saved filters count after the broker's start.
const COUNTS_AFTER_START_MS: i64 = 60_000;

pub(crate) fn mixed_filters_file(root: &Path) -> SavedFile {
    SavedFile::new(root, "mixedFilters.json")
}

impl ClientRegistry {
    pub(crate) fn load_mixed_filters(&self, file: &SavedFile, now_ms: i64) {
        let saved = file.read(HeartbeatData::from_json).unwrap_or_else(|error| {
            tracing::warn!(%error, "the filters of groups are unknown until their members' heartbeats");
            None
        });
        let used = Use {
            client_id: Arc::from(""),
            reason: Reason::Absent {
                until_ms: now_ms + COUNTS_AFTER_START_MS,
            },
        };
        let mut tables = self.tables.write();
        for group in saved.unwrap_or_default().consumer_data_set {
            for data in group.subscription_data_set {
                let subscription = Arc::new(Subscription::new(data, &tables.bytes));
                let user = FilterUser::BeforeStart;
                tables
                    .filters
                    .add(&group.group_name, subscription, user, used.clone());
            }
        }
    }

    pub(crate) fn has_unsaved_filters(&self) -> bool {
        self.tables.read().filters.is_unsaved
    }

    pub(crate) fn save_mixed_filters(&self, file: &SavedFile) {
        file.write_or_log(|| {
            let mut tables = self.tables.write();
            tables.filters.is_unsaved = false;
            let mut groups = BTreeMap::<&str, Vec<SubscriptionData>>::new();
            for (group, _, filters) in tables.filters.mixed() {
                if !tables.broadcasts(group) {
                    let filters = filters.iter().map(|filter| SubscriptionData {
                        sub_version: 0,
                        ..filter.subscription.data.clone()
                    });
                    groups.entry(group).or_default().extend(filters);
                }
            }
            let groups = groups.into_iter().map(|(name, filters)| ConsumerData {
                group_name: name.to_owned(),
                subscription_data_set: filters,
                ..Default::default()
            });
            let saved = HeartbeatData {
                consumer_data_set: groups.collect(),
                ..Default::default()
            };
            saved.to_wire()
        });
    }
}
