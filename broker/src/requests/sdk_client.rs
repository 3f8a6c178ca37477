//! Identifies the gRPC (SDK) client on whose behalf a proxy makes a request.

use minimq_protocol::Command;
use minimq_protocol::header::{SDK_CLIENT, SdkCaller, sdk_peer};

use crate::consume::receive::SdkIdentity;
use crate::services::Broker;

/// The client's `(access key, client id)`. `None` if the request is not from a proxy, or the proxy sends no client id.
pub(super) fn sdk_identity(request: &Command) -> Option<SdkIdentity<'_>> {
    let id = request.ext.get(SDK_CLIENT)?;
    // Access control treats a request as proxied, and verifies the access key that is read below, only if the request
    // has a valid client address.
    sdk_peer(request)?;
    let caller: SdkCaller<'_> = request.header().ok()?;
    Some((caller.access_key, id))
}

/// The broker renews invisible times only for the messages of active clients.
pub(super) fn record_client_activity(broker: &Broker, request: &Command) {
    if let Some(identity) = sdk_identity(request) {
        broker.receives.workers.sdk_clients.record_call(identity);
    }
}
