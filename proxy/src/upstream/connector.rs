//! Makes the clients with which sessions reach brokers, and limits what waits in all of them.

use std::sync::Arc;

use minimq_remoting::internal::{Dialer, SharedOutbox};
use minimq_remoting::{Client, ClientConfig, ClientTls, ServerRequests, TlsError};
use tokio::runtime::Handle;

use crate::config::ProxyConfig;
use crate::wire::status::{Refusal, Result, code};

/// A socket takes a body of this size at once, so it does not wait in an outbox that was empty.
const SMALL_BODY: usize = 16 << 10;

pub(crate) struct Connector {
    tls: ClientTls,
    pub(crate) local_brokers: Option<Dialer>,
    /// `grpcMaxPendingBytes`.
    limit: u64,
    /// What brokers have not read yet. It stays when its call has timed out or was cancelled.
    outbox: SharedOutbox,
}

/// Keeps the broker's end of each pipe off the proxy's threads, because a broker's handlers may block.
fn in_current_runtime(dial: Dialer) -> Dialer {
    let runtime = Handle::current();
    Arc::new(move |address| {
        let _entered = runtime.enter();
        dial(address)
    })
}

impl Connector {
    pub(crate) fn new(config: &ProxyConfig, local_brokers: Option<Dialer>) -> Self {
        let limit = config.grpc.max_pending_bytes.0;
        Self {
            tls: config.client_tls(),
            local_brokers: local_brokers.map(in_current_runtime),
            limit,
            outbox: SharedOutbox::new(usize::try_from(limit).unwrap_or(usize::MAX)),
        }
    }

    pub(crate) fn client(
        &self,
        requests: Arc<dyn ServerRequests>,
    ) -> std::result::Result<Client, TlsError> {
        let config = ClientConfig {
            tls: self.tls.clone(),
            ..ClientConfig::default()
        };
        self.outbox
            .client(config, requests, self.local_brokers.clone())
    }

    /// Refuses a large body while too much waits for brokers.
    pub(crate) fn check_room_for(&self, body_len: usize) -> Result<()> {
        if body_len <= SMALL_BODY || !self.outbox.is_full() {
            return Ok(());
        }
        let why = format!(
            "{} bytes wait for brokers to read them, no more are allowed (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, why))
    }
}
