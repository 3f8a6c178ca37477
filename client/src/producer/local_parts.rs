//! The transactions whose local part runs in this process. A checker would not find their work in its database yet, and
//! could roll back a message whose work then commits.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// The ids of their messages. All clients share them, because a broker may ask any producer of the group.
static RUNNING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A local part counts as running until this is dropped.
pub(super) struct LocalPart {
    message_id: String,
}

impl LocalPart {
    pub(super) fn begin(message_id: &str) -> Self {
        RUNNING.lock().insert(message_id.to_owned());
        Self {
            message_id: message_id.to_owned(),
        }
    }

    pub(super) fn is_running(message_id: &str) -> bool {
        RUNNING.lock().contains(message_id)
    }
}

impl Drop for LocalPart {
    fn drop(&mut self) {
        RUNNING.lock().remove(&self.message_id);
    }
}
