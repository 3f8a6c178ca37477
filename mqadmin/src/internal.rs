//! What `minimq` needs of the tool. No promise covers it.

pub use crate::commands::cluster_catalog::join_catalog;
pub use crate::credentials::password_in_file;
