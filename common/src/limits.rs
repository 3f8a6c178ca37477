//! The limit on the number of files that this process may open.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The fallback limit for macOS, which reports an unlimited hard limit but refuses an unlimited soft limit.
const OPEN_MAX: u64 = 10_240;

/// Limits of open files before and after [`raise_open_files`]. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFiles {
    pub before: Option<u64>,
    pub now: Option<u64>,
    /// The highest limit that this process may set for itself.
    pub hard: Option<u64>,
}

/// Raises the limit of open files (RLIMIT_NOFILE) to the hard limit. Call it at start, because connections and mapped
/// files need many file descriptors.
///
/// # Errors
/// The system refused. The old limit stays in force.
pub fn raise_open_files() -> io::Result<OpenFiles> {
    let before = getrlimit(Resource::Nofile);
    let set_soft_limit = |current| setrlimit(Resource::Nofile, Rlimit { current, ..before });
    set_soft_limit(before.maximum).or_else(|error| {
        match before.current.is_some_and(|current| current < OPEN_MAX) {
            true => set_soft_limit(Some(OPEN_MAX)),
            false => Err(error),
        }
    })?;
    Ok(OpenFiles {
        before: before.current,
        now: getrlimit(Resource::Nofile).current,
        hard: before.maximum,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_the_hard_limit_afterwards() {
        let files = raise_open_files().unwrap();
        assert_eq!(files.now, files.hard);
        assert_eq!(getrlimit(Resource::Nofile).current, files.hard);
        assert_eq!(raise_open_files().unwrap().before, files.hard);
    }
}
