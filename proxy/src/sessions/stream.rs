//! Sends commands (settings and transaction checks) from the proxy to a client over the gRPC stream `Telemetry`, within
//! the memory limit for unread responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::wire::TelemetryCommand;
use crate::wire::responses::Responses;

/// The proxy's side of a stream.
#[derive(Clone)]
pub(crate) struct TelemetrySender {
    pub(crate) frames: mpsc::Sender<tonic::Result<Bytes>>,
    pub(crate) responses: Arc<Responses>,
}

impl TelemetrySender {
    /// Sends a command. Waits while too many response bytes are unread, checking every `poll_interval`; a small first
    /// command never waits. No further command of the client is read meanwhile.
    pub(crate) async fn send(
        &self,
        command: &TelemetryCommand,
        is_first: bool,
        poll_interval: Duration,
    ) {
        if !is_first
            || self
                .responses
                .check_room_for(command.encoded_len())
                .is_err()
        {
            while !self.responses.has_room() {
                sleep(poll_interval).await;
            }
        }
        let _ = self.frames.send(Ok(self.responses.encode(command))).await;
    }

    /// Returns whether there was room for the command.
    pub(crate) fn try_send(&self, command: &TelemetryCommand) -> bool {
        self.responses.has_room()
            && self
                .frames
                .try_send(Ok(self.responses.encode(command)))
                .is_ok()
    }
}
