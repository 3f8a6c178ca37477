//! The id that a producer gives a message.

use minimq_protocol::message::id::MAX_ID_LEN;

use crate::connection::core::Core;

/// A message's unique id (the property `UNIQ_KEY`), stored inline to avoid an allocation for each send.
pub(super) struct UniqueKey {
    text: [u8; MAX_ID_LEN],
    len: usize,
}

impl UniqueKey {
    pub(super) fn new(core: &Core, now_ms: i64) -> Self {
        let mut text = [0; MAX_ID_LEN];
        let len = core.unique_keys.write(now_ms, &mut text).len();
        Self { text, len }
    }

    pub(super) fn as_str(&self) -> &str {
        let text = self.text.get(..self.len).unwrap_or_default();
        std::str::from_utf8(text).unwrap_or_default()
    }
}
