//! Whether the proxy's machine is *cut off*: it has lost touch with the rest of its cluster, so that clients are better
//! served elsewhere. The program that embeds the proxy decides that.

use std::time::Duration;

use tokio::sync::watch;

#[derive(Clone, Default)]
pub(crate) struct Isolation(watch::Sender<bool>);

impl Isolation {
    pub(crate) fn set(&self, is_cut_off: bool) {
        self.0
            .send_if_modified(|known| std::mem::replace(known, is_cut_off) != is_cut_off);
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns when a connection should end, so that its client tries another machine. A client that connects to a
    /// proxy that is already cut off may have no other, and gets `grace` to learn what is wrong.
    pub(crate) async fn until_dismissed(&self, grace: Duration) {
        if self.is_cut_off() {
            tokio::time::sleep(grace).await;
        }
        // It cannot fail, because `self` has the sender.
        let _ = self.0.subscribe().wait_for(|is_cut_off| *is_cut_off).await;
    }
}
