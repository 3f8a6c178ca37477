//! A stub of the web console for builds without the feature `console`.

use crate::failure::Failure;
use crate::syntax::command::{CommandSpec, Run};

const MISSING: &str = "this program was built without the feature `console`";

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "console",
    about: "Show the cluster in a browser (not in this build)",
    example: "console",

    confirmation: None,
    run: &Run::of(async |_, (): &()| Err(Failure::Refused(MISSING.to_owned()))),
}];

/// A running console. This build cannot start one.
#[derive(Debug)]
pub enum Console {}

impl Console {
    pub fn start(
        _name_servers: &str,
        _bind: std::net::SocketAddr,
        _tls: Vec<(String, String)>,
        _needs_login: bool,
    ) -> Result<Self, String> {
        Err(MISSING.to_owned())
    }

    /// The address for browsers.
    #[must_use]
    pub fn address(&self) -> &str {
        match *self {}
    }
}
