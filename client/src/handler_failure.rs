//! Records why a handler has failed on a message. The consumer attaches the text to the message's retry or dead letter.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

/// The failure details of the current handler call, shared by all clones of a `Delivery`.
#[derive(Debug, Default)]
pub(crate) struct HandlerFailure(Mutex<FailureDetails>);

// Programs pass deliveries to `catch_unwind`. Each field is replaced as a whole, so a panic cannot leave it
// inconsistent.
impl std::panic::RefUnwindSafe for HandlerFailure {}

#[derive(Debug, Default)]
struct FailureDetails {
    text: Option<String>,
    /// Why the body could not be decoded. The `Error::Undecodable` given to the handler shares this `Arc`.
    undecodable: Option<Arc<str>>,
}

impl HandlerFailure {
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
        *self.0.lock() = FailureDetails::default();
    }
}
