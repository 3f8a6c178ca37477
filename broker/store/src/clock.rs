//! The clock of the store: the machine's, or one that a test sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// A source of the time, in milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub enum StoreClock {
    #[default]
    System,
    /// A clock for tests, whose time is the value of this atomic.
    Manual(Arc<AtomicI64>),
}

impl StoreClock {
    /// Creates a test clock, and returns it with the atomic that controls its time.
    #[must_use]
    pub fn manual(now_ms: i64) -> (Self, Arc<AtomicI64>) {
        let time = Arc::new(AtomicI64::new(now_ms));
        (Self::Manual(Arc::clone(&time)), time)
    }

    #[must_use]
    pub fn now_ms(&self) -> i64 {
        match self {
            Self::System => SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |since| {
                    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
                }),
            Self::Manual(time) => time.load(Ordering::Acquire),
        }
    }
}
