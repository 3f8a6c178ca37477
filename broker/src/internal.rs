//! What `mqadmin` and `minimq` need of the broker. No promise covers it.

pub use crate::archive_restore::restore_archive;
pub use crate::config::{own_account, users_folder};
pub use crate::local_brokers::LocalBrokers;
pub use crate::log::journal::JournalCheck;
pub use crate::opening::repair_journal;
