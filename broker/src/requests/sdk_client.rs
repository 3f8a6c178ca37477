//! The client in whose name a proxy makes a request.

use minimq_protocol::Command;
use minimq_protocol::header::{SDK_CLIENT, SdkCaller, sdk_peer};

use crate::consume::receive::SdkIdentity;
use crate::services::Broker;

/// `None` if the sender asks for itself, or is a proxy that does not name its clients.
pub(super) fn sdk_identity(request: &Command) -> Option<SdkIdentity<'_>> {
    let id = request.ext.get(SDK_CLIENT)?;
    // Only with a valid address has access control checked the signature of this account.
    sdk_peer(request)?;
    let caller: SdkCaller<'_> = request.header().ok()?;
    Some((caller.access_key, id))
}

/// Keeps the messages of that client renewed.
pub(super) fn note_sign_of_life(broker: &Broker, request: &Command) {
    if let Some(identity) = sdk_identity(request) {
        broker.receives.workers.sdk_clients.record_call(identity);
    }
}
