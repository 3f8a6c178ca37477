//! The commands that the proxy sends to a client over its stream of Telemetry.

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
pub(crate) struct Sender {
    pub(crate) frames: mpsc::Sender<tonic::Result<Bytes>>,
    pub(crate) responses: Arc<Responses>,
}

impl Sender {
    /// Waits while too many responses are unread. No further command of the client is read meanwhile.
    pub(crate) async fn send(&self, command: &TelemetryCommand, is_first: bool, pause: Duration) {
        if !is_first
            || self
                .responses
                .check_room_for(command.encoded_len())
                .is_err()
        {
            while !self.responses.has_room() {
                sleep(pause).await;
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
