//! Detects a second master with this broker's `brokerName`. A name server keeps one master for each name, and its
//! answer to a registration gives the address of the master that was replaced.

use std::time::Duration;

use crate::base::Target;

use super::Registrar;

const TIMEOUT: Duration = Duration::from_secs(3);

impl Registrar {
    /// Asks a suspected duplicate whether it is an active master, and sets or clears `role.duplicate_master`
    /// accordingly.
    ///
    /// `replaced` is the address of the master that this broker's registration replaced at a name server. If it is
    /// `None`, the duplicate found earlier, if any, is checked again.
    pub(super) async fn check_for_duplicate_master(&self, replaced: Option<String>) {
        let Some(suspect_addr) = replaced.or_else(|| self.role.duplicate_master.lock().clone())
        else {
            return;
        };
        let answer = self
            .peers
            .runtime_info(Target::new(&suspect_addr, TIMEOUT))
            .await;
        let is_duplicate = answer.is_ok_and(|stats| {
            let stat = |key| stats.get(key).map(String::as_str);
            // Compare start times, because the address may be an earlier address of this very broker.
            stat("bootTimestamp").is_some_and(|boot| boot != self.started_ms.to_string())
                && stat("brokerActive") != Some("false")
        });
        *self.role.duplicate_master.lock() =
            (is_duplicate && !self.config.get().is_slave()).then_some(suspect_addr);
    }
}
