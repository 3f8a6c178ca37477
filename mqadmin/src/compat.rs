//! Older public functions of the web console, kept for backward compatibility. They delegate to their replacements.

use crate::console::Console;

impl Console {
    /// As [`Console::start_with`], without TLS.
    ///
    /// # Errors
    /// One sentence that says why the console did not start.
    pub fn start(name_servers: &str, port: u16) -> Result<Self, String> {
        Self::start_with(name_servers, port, Vec::new())
    }
}
