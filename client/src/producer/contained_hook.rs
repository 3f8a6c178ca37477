//! Wraps an application's [`SendHook`] so that its panics are caught and logged instead of ending the sending task.

use crate::message::Message;
use crate::observing::hooks::{SendHook, Sending, Sent, TransactionEnd};
use crate::system::panics::catch_panic;

pub(super) struct PanicSafeHook<H>(pub(super) H);

impl<H: SendHook> SendHook for PanicSafeHook<H> {
    fn properties(&self, message: &Message) -> Vec<(String, String)> {
        catch_panic("SendHook::properties", || self.0.properties(message)).unwrap_or_default()
    }

    fn before(&self, sending: &Sending<'_>) -> Result<(), String> {
        catch_panic("SendHook::before", || self.0.before(sending))
            .map_err(|panic| format!("it panicked: {panic}"))?
    }

    fn after(&self, sending: &Sending<'_>, sent: &Sent<'_>) {
        let _ = catch_panic("SendHook::after", || self.0.after(sending, sent));
    }

    fn transaction_ended(&self, end: &TransactionEnd<'_>) {
        let _ = catch_panic("SendHook::transaction_ended", || {
            self.0.transaction_ended(end)
        });
    }
}
