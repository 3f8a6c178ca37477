//! The id that a producer gives a message.

use minimq_protocol::message_id::MAX_ID_LEN;

use crate::core::Core;

/// The unique key of a message.
pub(super) struct UniqueKey {
    text: [u8; MAX_ID_LEN],
    len: usize,
}

impl UniqueKey {
    pub(super) fn new(core: &Core, now: i64) -> Self {
        let mut text = [0; MAX_ID_LEN];
        let len = core.unique_keys.write(now, &mut text).len();
        Self { text, len }
    }

    pub(super) fn as_str(&self) -> &str {
        let text = self.text.get(..self.len).unwrap_or_default();
        std::str::from_utf8(text).unwrap_or_default()
    }
}
