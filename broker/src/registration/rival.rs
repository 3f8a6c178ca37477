//! Finds another master with this broker's name. A name server has room for one, and names the one that a registration replaces.

use std::time::Duration;

use crate::base::Target;

use super::Registrar;

const TIMEOUT: Duration = Duration::from_secs(3);

impl Registrar {
    /// Asks the broker that this master has just replaced, or else the last rival, whether it is master.
    pub(super) async fn look_for_rival(&self, replaced: Option<String>) {
        let Some(other) = replaced.or_else(|| self.role.duplicate_master.lock().clone()) else {
            return;
        };
        let answer = self.peers.runtime_info(Target::new(&other, TIMEOUT)).await;
        let is_rival = answer.is_ok_and(|figures| {
            let figure = |key| figures.get(key).map(String::as_str);
            // An earlier address of this broker may still lead to it.
            figure("bootTimestamp").is_some_and(|boot| boot != self.started_ms.to_string())
                && figure("brokerActive") != Some("false")
        });
        *self.role.duplicate_master.lock() =
            (is_rival && !self.config.get().is_slave()).then_some(other);
    }
}
