//! Records why the application's handler has failed on a message. The consumer attaches the reason when the message is
//! retried or becomes a dead letter.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

/// The failure details of the current handler call, shared by all clones of the `Delivery`.
#[derive(Debug, Default)]
pub(crate) struct HandlerFailure(Mutex<FailureDetails>);

// Applications use a `Delivery` inside `catch_unwind`, which requires this trait. Implementing it is sound because each
// field is replaced as a whole, so a panic cannot leave a field half-updated.
impl std::panic::RefUnwindSafe for HandlerFailure {}

#[derive(Debug, Default)]
struct FailureDetails {
    text: Option<String>,
    /// Why the body could not be decoded. The `Error::Undecodable` given to the handler shares this `Arc`. If that
    /// error still exists when the handler ends, the handler is assumed to have returned it.
    decode_error: Option<Arc<str>>,
}

impl HandlerFailure {
    pub(crate) fn text(&self) -> Option<String> {
        self.0.lock().text.clone()
    }

    pub(crate) fn set(&self, text: impl Display) {
        self.0.lock().text = Some(text.to_string());
    }

    #[cfg(feature = "json")]
    pub(crate) fn set_decode_error(&self, reason: Arc<str>) {
        self.0.lock().decode_error = Some(reason);
    }

    pub(crate) fn take_decode_error(&self) -> Option<Arc<str>> {
        self.0.lock().decode_error.take()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = FailureDetails::default();
    }
}
