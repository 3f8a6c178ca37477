//! The parts of `mqadmin` that the `minimq` server binary uses. They are not a stable API.

use std::net::SocketAddr;

pub use crate::commands::nouns::cluster_catalog::join_catalog;
pub use crate::connection::credentials::{credentials_text, password_in_file};
use crate::console::Console;

/// Starts the web console on the address `bind`. `tls` has TLS settings as (key, value) pairs. With `needs_login`,
/// visitors must sign in, unless the console is configured with an account of its own.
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
