//! Starts the web console inside the process of a cluster or a node.

use std::net::SocketAddr;

use minimq_mqadmin::Console;

/// Starts the console, unless this build has none. If it fails, the cluster runs without it.
pub(crate) fn start_console(
    name_server: &str,
    bind: SocketAddr,
    tls: Vec<(String, String)>,
    has_access_control: bool,
) -> Option<Console> {
    if !cfg!(feature = "console") {
        return None;
    }
    if !has_access_control && !bind.ip().is_loopback() {
        eprintln!(
            "warning: the console listens on {} without access control: anyone who can connect to it can change the cluster",
            bind.ip()
        );
    }
    minimq_mqadmin::internal::start_console_on(name_server, bind, tls, has_access_control)
        .inspect_err(|why| eprintln!("warning: cannot start the console: {why}"))
        .ok()
}
