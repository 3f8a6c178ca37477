//! The consumer groups whose members the broker has yet to tell to rebalance.

use std::collections::HashSet;

use tokio::sync::Notify;

use crate::base::Mutex;

/// Groups that have changed since their last notification.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    groups: Mutex<HashSet<String>>,
    wake: Notify,
}

impl Notices {
    /// Marks a group as changed, and wakes the task that sends the notifications.
    pub(crate) fn add(&self, group: &str) {
        self.groups.lock().insert(group.to_owned());
        self.wake.notify_one();
    }

    /// Waits until a group is added. Returns at once if one was added since the last call.
    pub(crate) async fn wait_for_added(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn take(&self) -> HashSet<String> {
        std::mem::take(&mut *self.groups.lock())
    }
}
