//! What `mqadmin` needs of the broker. No promise covers it.

pub use crate::log::journal::JournalCheck;
