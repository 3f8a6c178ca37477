//! The defaults and parsers that the options of several benchmarks share.

use std::path::PathBuf;
use std::time::Duration;

pub(super) fn default_folder() -> PathBuf {
    std::env::temp_dir().join("minimq-bench")
}

pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    let wrong = || format!("\"{text}\" is no number of seconds, like 5 or 0.2");
    let seconds: f64 = text.parse().map_err(|_| wrong())?;
    Duration::try_from_secs_f64(seconds).map_err(|_| wrong())
}
