//! Polls a condition in a test until it holds or a timeout expires. A condition returns `bool`, or an `Option` whose
//! value the wait returns.

use std::time::{Duration, Instant};

const MIN_BACKOFF: Duration = Duration::from_millis(1);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// What a condition returns.
pub trait ConditionResult {
    /// What the wait returns.
    type Value;

    /// `None` if the condition does not hold yet.
    fn into_value(self) -> Option<Self::Value>;
}

impl ConditionResult for bool {
    type Value = ();

    fn into_value(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> ConditionResult for Option<T> {
    type Value = T;

    fn into_value(self) -> Self {
        self
    }
}

/// A timeout for polling, used as in `Within::seconds(5).until(..)`.
#[derive(Debug, Clone, Copy)]
pub struct Within(pub Duration);

/// The default timeout. It is shorter than the 30 s periods in brokers and clients, so that a periodic task cannot hide
/// a missing notification.
pub const DEFAULT_TIMEOUT: Within = Within::seconds(20);

impl Within {
    /// A timeout of this many seconds.
    pub const fn seconds(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    /// Blocks until the condition holds. Panics on timeout, with `what` in the message.
    #[track_caller]
    pub fn until<F: ConditionResult>(self, what: &str, condition: impl FnMut() -> F) -> F::Value {
        match self.attempt(condition) {
            Some(found) => found,
            None => self.give_up(what),
        }
    }

    /// As [`until`](Self::until), without blocking the runtime.
    pub async fn until_async<F: ConditionResult>(
        self,
        what: &str,
        condition: impl AsyncFnMut() -> F,
    ) -> F::Value {
        match self.attempt_async(condition).await {
            Some(found) => found,
            None => self.give_up(what),
        }
    }

    /// As [`until`](Self::until), but returns `None` on timeout, so that the caller can show what it saw last.
    pub fn attempt<F: ConditionResult>(self, mut condition: impl FnMut() -> F) -> Option<F::Value> {
        let mut pauses = self.backoffs();
        loop {
            match condition().into_value() {
                Some(found) => return Some(found),
                None => std::thread::sleep(pauses.next()?),
            }
        }
    }

    /// As [`attempt`](Self::attempt), without blocking the runtime.
    pub async fn attempt_async<F: ConditionResult>(
        self,
        mut condition: impl AsyncFnMut() -> F,
    ) -> Option<F::Value> {
        let mut pauses = self.backoffs();
        loop {
            if let Some(found) = condition().await.into_value() {
                return Some(found);
            }
            tokio::time::sleep(pauses.next()?).await;
        }
    }

    /// Short sleeps come first because most conditions hold almost at once. Longer ones later leave CPU time to the
    /// code under test.
    fn backoffs(self) -> impl Iterator<Item = Duration> {
        let started = Instant::now();
        std::iter::from_fn(move || {
            let waited = started.elapsed();
            (waited < self.0).then(|| (waited / 4).clamp(MIN_BACKOFF, MAX_BACKOFF))
        })
    }

    #[track_caller]
    fn give_up(self, what: &str) -> ! {
        panic!("not within {:?}: {what}", self.0)
    }
}

/// [`Within::until`] with `DEFAULT_TIMEOUT`.
#[track_caller]
pub fn until<F: ConditionResult>(what: &str, condition: impl FnMut() -> F) -> F::Value {
    DEFAULT_TIMEOUT.until(what, condition)
}

/// [`Within::until_async`] with `DEFAULT_TIMEOUT`.
pub async fn until_async<F: ConditionResult>(
    what: &str,
    condition: impl AsyncFnMut() -> F,
) -> F::Value {
    DEFAULT_TIMEOUT.until_async(what, condition).await
}

/// Moves tokio's clock forward, by which brokers and clients measure their periods and time limits. The test needs a
/// runtime with one thread.
pub async fn let_pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}
