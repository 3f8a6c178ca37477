//! Identifies the gRPC (SDK) client on whose behalf a proxy makes a request. The proxy passes the client's id, address
//! and account in the request's header fields (`ext`).

use minimq_protocol::Command;
use minimq_protocol::header::{SDK_CLIENT, SdkCaller, sdk_peer};

use crate::consume::receive::SdkIdentity;
use crate::services::Broker;

/// The client's `(access key, client id)`. `None` if the request is not from a proxy, or the proxy sends no client id.
pub(super) fn sdk_identity(request: &Command) -> Option<SdkIdentity<'_>> {
    let id = request.ext.get(SDK_CLIENT)?;
    // Require a valid client address. Without one, access control has not treated the request as proxied, and so has
    // not verified the access key that is read below.
    sdk_peer(request)?;
    let caller: SdkCaller<'_> = request.header().ok()?;
    Some((caller.access_key, id))
}

/// Records that the client is still active. The broker renews invisible times only for the messages of active clients.
pub(super) fn record_client_activity(broker: &Broker, request: &Command) {
    if let Some(identity) = sdk_identity(request) {
        broker.receives.workers.sdk_clients.record_call(identity);
    }
}
