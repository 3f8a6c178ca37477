//! What `mqadmin` and `minimq` need of the broker. No promise covers it.

use crate::log::Phase;
use crate::start::Running;

pub use crate::archive_restore::restore_archive;
pub use crate::config::{own_account, users_folder};
pub use crate::local_brokers::LocalBrokers;
pub use crate::log::journal::JournalCheck;
pub use crate::opening::repair_journal;

/// Returns when a broker no longer holds requests in order to catch up with a catalog.
pub async fn until_caught_up(running: &Running) {
    let catch_up = &running.broker.log.catch_up;
    catch_up.until(|state| state.phase != Phase::Waiting).await;
}
