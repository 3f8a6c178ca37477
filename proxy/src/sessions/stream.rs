//! Sends settings and transaction checks over a `Telemetry` stream, within the memory limit for unread responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::wire::TelemetryCommand;
use crate::wire::responses::Responses;

#[derive(Clone)]
pub(crate) struct TelemetrySender {
    pub(crate) frames: mpsc::Sender<tonic::Result<Bytes>>,
    pub(crate) responses: Arc<Responses>,
}

impl TelemetrySender {
    /// Waits before sending while clients have left too many response bytes unread, on this connection or in the whole
    /// proxy. The wait also keeps the caller from reading more of the client's commands.
    pub(crate) async fn send(
        &self,
        command: &TelemetryCommand,
        is_first_on_stream: bool,
        poll_interval: Duration,
    ) {
        // `check_room_for` always allows a small first command, so that a new client can start.
        let skips_wait =
            is_first_on_stream && self.responses.check_room_for(command.encoded_len()).is_ok();
        if !skips_wait {
            while !self.responses.has_room() {
                sleep(poll_interval).await;
            }
        }
        let _ = self.frames.send(Ok(self.responses.encode(command))).await;
    }

    /// Sends a command without waiting. Returns false if the memory limit is reached, or the stream is full or closed.
    pub(crate) fn try_send(&self, command: &TelemetryCommand) -> bool {
        self.responses.has_room()
            && self
                .frames
                .try_send(Ok(self.responses.encode(command)))
                .is_ok()
    }
}
