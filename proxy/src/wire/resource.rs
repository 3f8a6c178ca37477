//! The name and the namespace of a topic or group, as a client sees them.

use minimq_protocol::name;

use crate::wire::Resource;

/// The name as the client has written it.
pub(crate) fn own_name(resource: &Option<Resource>) -> &str {
    resource.as_ref().map_or("", |resource| &resource.name)
}

/// The namespace that the proxy has added to a client's own name. Empty if it has added none.
pub(crate) fn added_namespace<'n>(own_name: &str, full_name: &'n str) -> &'n str {
    if own_name == full_name {
        ""
    } else {
        name::namespace_of(full_name)
    }
}
