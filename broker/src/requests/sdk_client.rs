//! Identifies the gRPC (SDK) client on whose behalf a proxy makes a request.

use minimq_protocol::Command;
use minimq_protocol::header::{SDK_CLIENT, SdkCaller, sdk_peer};

use crate::consume::receive::SdkIdentity;
use crate::services::Broker;

/// The client's account and id. `None` if the request is not from a proxy, or the proxy does not name its clients.
pub(super) fn sdk_identity(request: &Command) -> Option<SdkIdentity<'_>> {
    let id = request.ext.get(SDK_CLIENT)?;
    // Access control has verified the account's signature only if the request has a valid client address.
    sdk_peer(request)?;
    let caller: SdkCaller<'_> = request.header().ok()?;
    Some((caller.access_key, id))
}

/// Records that the client is alive, so that the broker keeps renewing the invisible time of its received messages.
pub(super) fn record_client_activity(broker: &Broker, request: &Command) {
    if let Some(identity) = sdk_identity(request) {
        broker.receives.workers.sdk_clients.record_call(identity);
    }
}
