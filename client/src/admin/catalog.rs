//! The way to a cluster's catalog at the name servers.

use std::sync::Arc;

use minimq_remoting::internal::{CatalogClient, FixedNameServers};

use super::Admin;

/// A client with the name servers, account and TLS settings of `admin`. It knows nothing of dry runs.
pub fn catalog_client(admin: &Admin, cluster: &str) -> CatalogClient {
    let servers = FixedNameServers {
        client: admin.core.remoting.clone(),
        addresses: admin.name_servers(),
    };
    CatalogClient::new(Arc::new(servers), cluster)
}
