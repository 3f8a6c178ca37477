//! Starts the web console in the process of `minimq`.

use std::net::SocketAddr;

use minimq_mqadmin::Console;

/// Returns `None` if the Cargo feature `console` is off. If the console fails to start, prints a warning and returns
/// `None`.
pub(crate) fn start_console(
    name_server: &str,
    bind: SocketAddr,
    tls_settings: Vec<(String, String)>,
    has_access_control: bool,
) -> Option<Console> {
    if !cfg!(feature = "console") {
        return None;
    }
    if !has_access_control && !bind.ip().is_loopback() {
        eprintln!(
            "warning: the console listens on {} without access control: anyone who can connect to it can change the \
             cluster",
            bind.ip()
        );
    }
    minimq_mqadmin::Console::start(name_server, bind, tls_settings, has_access_control)
        .inspect_err(|why| eprintln!("warning: cannot start the console: {why}"))
        .ok()
}
