//! The memory budget that several clients share.

use std::sync::Arc;

use crate::budget::{Budget, Budgets};
use crate::in_memory::Dialer;
use crate::registry::Registry;
use crate::{Client, ClientConfig, Limits, ServerRequests, TlsError};

/// A memory budget that several clients share for their outboxes. It replaces each client's own limit,
/// `Limits::outbox_bytes_all`. The clients also share a second budget, for partly received answers.
#[derive(Debug)]
pub struct SharedOutbox(Arc<Budgets>);

impl SharedOutbox {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Budgets {
            // Exceeding the budget for partly received frames closes connections, so it is never set below its default,
            // `Limits::begun_bytes_all`.
            partial_frames: Budget::new(limit.max(Limits::default().begun_bytes_all)),
            queued: Budget::new(limit),
        }))
    }

    /// Whether the limit is reached. Even then, a connection with nothing queued accepts a request.
    pub fn is_full(&self) -> bool {
        self.0.queued.is_full()
    }

    /// Creates a client that uses this budget. `requests` is as in [`Client::with_requests`], and `dialer` connects to
    /// servers in the same process.
    ///
    /// # Errors
    /// The TLS settings are wrong.
    pub fn client(
        &self,
        config: ClientConfig,
        requests: Arc<dyn ServerRequests>,
        dialer: Option<Dialer>,
    ) -> Result<Client, TlsError> {
        let registry = Registry::with_budgets(config.limits.clone(), self.0.clone());
        Client::with_registry(config, requests, registry, dialer)
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::Command;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Answers, CloseReason};

    struct NoRequests;

    impl ServerRequests for NoRequests {
        fn request(&self, _: Command, _: &mut Answers<'_>) {}
    }

    #[tokio::test]
    async fn what_arrives_for_any_client_counts_to_one_limit() {
        let outbox_limit = 0;
        let shared = SharedOutbox::new(outbox_limit);
        // As if other clients had used all but 1 MiB of the budget for partial frames. The frame below has 4 MiB.
        assert!(
            shared
                .0
                .partial_frames
                .try_reserve(shared.0.partial_frames.limit() - (1 << 20))
        );
        let client = shared
            .client(ClientConfig::default(), Arc::new(NoRequests), None)
            .unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connection = client
            .connect(&server.local_addr().unwrap().to_string())
            .await
            .unwrap();
        let (mut stream, _) = server.accept().await.unwrap();
        let frame = Command::request(1).with_body(vec![0; 4 << 20]).to_frame();
        let _ = stream.write_all(&frame).await;
        connection.closed().await;
        assert!(matches!(
            connection.close_reason(),
            Some(CloseReason::NoRoom { .. })
        ));
    }
}
