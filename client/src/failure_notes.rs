//! Why a handler has failed on a message. The text travels with the retry and the dead letter.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

/// What the clones of a delivery share about the running call of a handler.
#[derive(Debug, Default)]
pub(crate) struct Failure(Mutex<Notes>);

// Programs pass deliveries to `catch_unwind`. A note is replaced whole, so a panic leaves none half written.
impl std::panic::RefUnwindSafe for Failure {}

#[derive(Debug, Default)]
struct Notes {
    text: Option<String>,
    /// Why the body could not be decoded. The error has a clone of this.
    undecodable: Option<Arc<str>>,
}

impl Failure {
    pub(crate) fn text(&self) -> Option<String> {
        self.0.lock().text.clone()
    }

    pub(crate) fn set(&self, text: impl Display) {
        self.0.lock().text = Some(text.to_string());
    }

    #[cfg(feature = "json")]
    pub(crate) fn cannot_decode(&self, reason: Arc<str>) {
        self.0.lock().undecodable = Some(reason);
    }

    pub(crate) fn take_undecodable(&self) -> Option<Arc<str>> {
        self.0.lock().undecodable.take()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Notes::default();
    }
}
