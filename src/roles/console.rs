//! Starts the web console in the process of `minimq`.

use std::net::SocketAddr;

use minimq_common::tell;

#[cfg(feature = "console")]
pub(crate) use minimq_console::Console;

/// This build has no console.
#[cfg(not(feature = "console"))]
pub(crate) enum Console {}

#[cfg(not(feature = "console"))]
impl Console {
    fn start(_: &str, _: SocketAddr, _: Vec<(String, String)>, _: bool) -> Result<Self, String> {
        unreachable!("`start_console` returns early")
    }

    pub(crate) fn address(&self) -> &str {
        match *self {}
    }
}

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
        tell!(
            "warning: the console listens on {} without access control: anyone who can connect to it can change the \
             cluster",
            bind.ip()
        );
    }
    Console::start(name_server, bind, tls_settings, has_access_control)
        .inspect_err(|why| tell!("warning: cannot start the console: {why}"))
        .ok()
}
