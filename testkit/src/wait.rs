//! Waits for a condition. A condition returns `bool`, or an `Option` whose value the wait returns.

use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// What a condition returns.
pub trait Found {
    /// What the wait returns.
    type Value;

    /// `None` if the condition does not hold yet.
    fn found(self) -> Option<Self::Value>;
}

impl Found for bool {
    type Value = ();

    fn found(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Found for Option<T> {
    type Value = T;

    fn found(self) -> Self {
        self
    }
}

/// A time limit for conditions.
#[derive(Debug, Clone, Copy)]
pub struct Within(pub Duration);

/// Shorter than the periods of 30 s in brokers and clients, so that a periodic task cannot hide a missing notification.
pub const USUAL: Within = Within::seconds(20);

impl Within {
    /// A limit of this many seconds.
    pub const fn seconds(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    /// Blocks until the condition holds. Panics at the limit, with `what` in the message.
    #[track_caller]
    pub fn until<F: Found>(self, what: &str, look: impl FnMut() -> F) -> F::Value {
        match self.attempt(look) {
            Some(found) => found,
            None => self.give_up(what),
        }
    }

    /// As [`until`](Self::until), without blocking the runtime.
    pub async fn until_async<F: Found>(self, what: &str, look: impl AsyncFnMut() -> F) -> F::Value {
        match self.attempt_async(look).await {
            Some(found) => found,
            None => self.give_up(what),
        }
    }

    /// As [`until`](Self::until), but returns `None` at the limit, so that the caller can show what it saw last.
    pub fn attempt<F: Found>(self, mut look: impl FnMut() -> F) -> Option<F::Value> {
        let mut pauses = self.pauses();
        loop {
            match look().found() {
                Some(found) => return Some(found),
                None => std::thread::sleep(pauses.next()?),
            }
        }
    }

    /// As [`attempt`](Self::attempt), without blocking the runtime.
    pub async fn attempt_async<F: Found>(
        self,
        mut look: impl AsyncFnMut() -> F,
    ) -> Option<F::Value> {
        let mut pauses = self.pauses();
        loop {
            if let Some(found) = look().await.found() {
                return Some(found);
            }
            tokio::time::sleep(pauses.next()?).await;
        }
    }

    /// Growing pauses: most conditions hold at once, and the others should not take the processor from what they wait for.
    fn pauses(self) -> impl Iterator<Item = Duration> {
        let begun = Instant::now();
        std::iter::from_fn(move || {
            let waited = begun.elapsed();
            (waited < self.0).then(|| (waited / 4).clamp(FIRST_PAUSE, LONGEST_PAUSE))
        })
    }

    #[track_caller]
    fn give_up(self, what: &str) -> ! {
        panic!("not within {:?}: {what}", self.0)
    }
}

/// [`Within::until`] with the [usual](USUAL) limit.
#[track_caller]
pub fn until<F: Found>(what: &str, look: impl FnMut() -> F) -> F::Value {
    USUAL.until(what, look)
}

/// [`Within::until_async`] with the [usual](USUAL) limit.
pub async fn until_async<F: Found>(what: &str, look: impl AsyncFnMut() -> F) -> F::Value {
    USUAL.until_async(what, look).await
}
