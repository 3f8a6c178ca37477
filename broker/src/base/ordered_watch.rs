//! A value for which tasks wait in the order of their arrival.

use std::ops::Deref;

use tokio::sync::{Mutex, watch};

/// A plain `watch` wakes its tasks in a random order, so the answers to requests that wait for it would overtake each other.
#[derive(Debug, Default)]
pub(crate) struct OrderedWatch<T> {
    value: watch::Sender<T>,
    turn: Mutex<()>,
}

impl<T> OrderedWatch<T> {
    /// Returns when all earlier callers have returned or given up, and the value is as wanted.
    pub(crate) async fn wait_in_turn(&self, is_wanted: impl FnMut(&T) -> bool) {
        let _turn = self.turn.lock().await;
        // `self` owns the sender, so this cannot fail.
        let _ = self.value.subscribe().wait_for(is_wanted).await;
    }
}

impl<T> Deref for OrderedWatch<T> {
    type Target = watch::Sender<T>;

    fn deref(&self) -> &Self::Target {
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_wait_ends_only_after_the_earlier_ones() {
        let watch = OrderedWatch::<bool>::default();
        let [mut first, mut given_up, mut last] =
            [(); 3].map(|()| Box::pin(watch.wait_in_turn(|is_set| *is_set)));
        for wait in [&mut first, &mut given_up, &mut last] {
            assert!(wait.now_or_never().is_none());
        }
        drop(given_up);
        watch.send_replace(true);
        assert!(last.as_mut().now_or_never().is_none());
        assert!(first.now_or_never().is_some());
        assert!(last.now_or_never().is_some());
    }
}
