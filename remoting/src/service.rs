//! The traits through which the transport passes requests to the application: [`Service`] for a server such as a
//! broker, and [`ServerRequests`] for a client.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::Command;

use crate::answers::Answers;
use crate::connection::Connection;
use crate::error::CloseReason;

/// Handles the requests of a server. A connection's requests are handled in order on its task, so a request needs no
/// task, channel or allocation of its own.
pub trait Service: Send + Sync + 'static {
    /// State that the service keeps for each connection. Only one request uses it at a time.
    type Session: Send;

    /// Called when a connection is ready.
    fn open(&self, connection: &Connection) -> Self::Session;

    /// Whether to trust a gateway at this address, so that [`Connection::peer`] returns the client address that the
    /// gateway reports.
    fn trusts_gateway(&self, _gateway: IpAddr) -> bool {
        false
    }

    /// Called before the complete frames of one read are handled.
    fn begin_of_read(&self, _session: &mut Self::Session) {}

    /// Offers a complete frame before it is parsed, so that a service can decode its most frequent requests on a fast
    /// path. Returns whether the service took the frame. If not, the frame is parsed and goes to
    /// [`request`](Self::request).
    ///
    /// The service may take only requests with a JSON header. It must answer them in
    /// [`end_of_read`](Self::end_of_read), after passing their request code to [`Answers::answers_to`]. No frame is
    /// offered while the connection has too many requests in flight.
    fn take_frame(&self, _session: &mut Self::Session, _frame: &Bytes) -> bool {
        false
    }

    /// Handles one request. Must not block. Answers through `answers`: at once, in
    /// [`end_of_read`](Self::end_of_read), or later through [`Answers::later`] or [`Answers::deferred`].
    ///
    /// `request` and its parts are slices of the read buffer (8 to 256 KiB). Copy a part to keep it beyond this read,
    /// because a slice keeps the whole buffer in memory.
    fn request(&self, session: &mut Self::Session, request: Command, answers: &mut Answers<'_>);

    /// Called after all complete frames of one read were handled, so that the service can process the collected
    /// requests as a batch. It may await. That pauses reading from this connection, but not from others.
    fn end_of_read(
        &self,
        _session: &mut Self::Session,
        _answers: &mut Answers<'_>,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Called after the answers of a read were offered to the socket, and also after writes that follow no read. Use it
    /// for work that the peer need not wait for, such as waking threads. It is not called if writing fails or the
    /// service panics, so essential work must also be done in [`closed`](Self::closed), or when the session is dropped.
    fn answers_written(&self, _session: &mut Self::Session) {}

    /// Called when the connection has ended. Nothing can be sent on it any more.
    fn closed(&self, _session: Self::Session, _connection: &Connection, _reason: &CloseReason) {}
}

/// Handles the requests that servers send to a client, and is notified when the client's connections open and close.
pub trait ServerRequests: Send + Sync + 'static {
    /// Handles one request of a server, as [`Service::request`].
    fn request(&self, request: Command, answers: &mut Answers<'_>);

    /// Called when a connection has been made.
    fn opened(&self, _connection: &Connection) {}

    /// Called when a connection has ended.
    fn closed(&self, _connection: &Connection, _reason: &CloseReason) {}
}

/// Answers every request with code 3, "not supported".
#[derive(Debug, Clone, Copy, Default)]
pub struct NoServerRequests;

impl ServerRequests for NoServerRequests {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        answers.unknown_code(&request);
    }
}

/// Adapts `ServerRequests` to `Service`, so that client and server connections run the same task.
pub(crate) struct ClientService(pub(crate) Arc<dyn ServerRequests>);

impl Service for ClientService {
    type Session = ();

    fn open(&self, connection: &Connection) {
        self.0.opened(connection);
    }

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        self.0.request(request, answers);
    }

    fn closed(&self, _session: (), connection: &Connection, reason: &CloseReason) {
        self.0.closed(connection, reason);
    }
}
