//! [`Job`]: lets a stopping consumer wait for the messages on which the application still works.

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Counts in its tracker until it is ended or dropped. The default job has ended already.
#[derive(Default)]
pub(crate) struct Job(Mutex<Option<TaskTrackerToken>>);

// Applications use a `Delivery` inside `catch_unwind`, which requires this trait. A job can only end, so a panic cannot
// leave it half changed.
impl std::panic::RefUnwindSafe for Job {}

impl Job {
    pub(crate) fn begin(tracker: &TaskTracker) -> Self {
        Self(Mutex::new(Some(tracker.token())))
    }

    /// Moves the job to a new owner. For the old one, it has ended.
    pub(crate) fn hand_over(&self) -> Self {
        Self(Mutex::new(self.end()))
    }

    /// Returns the tracker's token, unless the job has ended before. Keep it while cleaning up after the job.
    pub(crate) fn end(&self) -> Option<TaskTrackerToken> {
        self.0.lock().take()
    }
}
