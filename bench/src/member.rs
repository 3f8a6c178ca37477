//! What the loads ask of a consumer, whichever system it belongs to.

use std::time::Duration;

/// A member of a group.
pub(crate) trait Member: Send {
    /// Returns how many messages have come. It does not wait for the answers to its acknowledgements.
    fn receive(&mut self, most: i32, wait: Duration, acknowledges: bool) -> anyhow::Result<u64>;

    /// Waits for these answers.
    fn finish(&mut self) -> anyhow::Result<()>;
}
