//! Whether the proxy *dismisses* its clients: it ends their connections, because another machine would serve them and
//! this one cannot. The program that embeds the proxy decides that.

use std::time::Duration;

use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct Dismissal(watch::Sender<bool>);

impl Dismissal {
    pub(crate) fn set(&self, is_on: bool) {
        self.0
            .send_if_modified(|known| std::mem::replace(known, is_on) != is_on);
    }

    pub(crate) fn is_on(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns when a connection should end. A client that connects during a dismissal may have no other machine, and
    /// gets `grace` to learn what is wrong.
    pub(crate) async fn until_due(&self, grace: Duration) {
        if self.is_on() {
            tokio::time::sleep(grace).await;
        }
        // It cannot fail, because `self` has the sender.
        let _ = self.0.subscribe().wait_for(|is_on| *is_on).await;
    }
}
