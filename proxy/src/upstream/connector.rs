//! Creates the clients with which the proxy reaches brokers, and limits the total bytes in their send queues.

use std::sync::Arc;

use minimq_remoting::{
    Client, ClientConfig, ClientTls, Dialer, ServerRequests, SharedOutbox, TlsError,
};
use tokio::runtime::Handle;

use crate::config::ProxyConfig;
use crate::wire::status::{Refusal, Result, code};

/// Bodies up to this size are exempt from the limit: a socket accepts them at once if its send queue is empty.
const SMALL_BODY_BYTES: usize = 16 << 10;

pub(crate) struct Connector {
    tls: ClientTls,
    pub(crate) local_brokers: Option<Dialer>,
    /// The capacity of `outbox` in bytes: the setting `grpcMaxPendingBytes`.
    limit: u64,
    /// Counts the request bytes that brokers have not read yet. They stay queued even if their call times out or is
    /// cancelled.
    outbox: SharedOutbox,
}

/// Wraps the dialer of in-process brokers, so that it always dials within the runtime of this function's caller.
/// Dialing starts the broker's end of the connection on the runtime that dials. The broker's end must not run on one of
/// the proxy's connection threads, because a broker's handlers may block.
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

    /// `request_handler` serves the requests that brokers send to the new client.
    pub(crate) fn client(
        &self,
        request_handler: Arc<dyn ServerRequests>,
    ) -> std::result::Result<Client, TlsError> {
        let config = ClientConfig {
            tls: self.tls.clone(),
            ..ClientConfig::default()
        };
        self.outbox
            .client(config, request_handler, self.local_brokers.clone())
    }

    pub(crate) fn check_room_for(&self, body_len: usize) -> Result<()> {
        if body_len <= SMALL_BODY_BYTES || !self.outbox.is_full() {
            return Ok(());
        }
        let reason = format!(
            "{} bytes wait for brokers to read them, no more are allowed (grpcMaxPendingBytes)",
            self.limit
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, reason))
    }
}
