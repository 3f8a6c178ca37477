//! Whether the proxy dismisses its clients. The program that embeds the proxy orders a dismissal when this machine
//! cannot serve the clients, but another machine could.

use std::time::Duration;

use minimq_protocol::report::health::DismissalCause;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct Dismissal(watch::Sender<Option<DismissalCause>>);

impl Dismissal {
    pub(crate) fn set(&self, cause: Option<DismissalCause>) {
        self.0
            .send_if_modified(|current| std::mem::replace(current, cause) != cause);
    }

    pub(crate) fn cause(&self) -> Option<DismissalCause> {
        *self.0.borrow()
    }

    /// Returns when a connection should end, which is normally as soon as a dismissal begins. A client that connects
    /// during a dismissal may have no other machine to go to, so it gets `grace` to learn what is wrong.
    pub(crate) async fn until_due(&self, grace: Duration) {
        if self.cause().is_some() {
            tokio::time::sleep(grace).await;
        }
        // `self` owns the sender, so this cannot fail.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }
}
