//! Helpers for the gRPC type `Resource`, the name and namespace of a topic or group. The *requested name* is the name
//! that the client sent. The *full name* is the one that the proxy sends to brokers, and may have the namespace as a
//! prefix.

use minimq_protocol::name;

use crate::wire::Resource;

/// Empty if the resource is missing.
pub(crate) fn requested_name(resource: &Option<Resource>) -> &str {
    resource.as_ref().map_or("", |resource| &resource.name)
}

/// The namespace that the proxy has added to `requested_name` to form `full_name`. Empty if it has added none.
pub(crate) fn added_namespace<'n>(requested_name: &str, full_name: &'n str) -> &'n str {
    if requested_name == full_name {
        ""
    } else {
        name::namespace_of(full_name)
    }
}
