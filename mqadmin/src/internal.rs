//! The parts of `mqadmin` that the `minimq` server binary uses. They are not a stable API.

use std::net::SocketAddr;

pub use crate::commands::nouns::cluster_catalog::join_catalog;
pub use crate::connection::credentials::password_in_file;
use crate::console::Console;

/// As [`Console::start_with`] or [`Console::start_with_login`], on any address.
///
/// # Errors
/// One sentence that says why the console did not start.
pub fn start_console_on(
    name_servers: &str,
    bind: SocketAddr,
    tls: Vec<(String, String)>,
    needs_login: bool,
) -> Result<Console, String> {
    Console::start_on(name_servers, bind, tls, needs_login)
}
