//! What `minimq` needs of the tool. No promise covers it.

pub use crate::credentials::password_in_file;
