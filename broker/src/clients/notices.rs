//! Consumer groups whose members must be notified of a changed membership.

use std::collections::HashSet;

use tokio::sync::Notify;

use crate::base::Mutex;

/// Groups that have changed since their last notification.
#[derive(Debug, Default)]
pub struct Notices {
    groups: Mutex<HashSet<String>>,
    wake: Notify,
}

impl Notices {
    /// Adds a group.
    pub fn add(&self, group: &str) {
        self.groups.lock().insert(group.to_owned());
        self.wake.notify_one();
    }
    /// Returns when a group has been added since the last call.
    pub(crate) async fn added(&self) {
        self.wake.notified().await;
    }

    /// Removes and returns all groups.
    pub(crate) fn take(&self) -> HashSet<String> {
        std::mem::take(&mut *self.groups.lock())
    }
}
