//! Gives admin tools access to a cluster's catalog.

use std::sync::Arc;

use minimq_remoting::internal::{CatalogClient, FixedNameServers};

use super::Admin;

/// Creates a catalog client with the name servers, account and TLS settings of `admin`. Its requests are sent even if
/// `admin` is a dry run.
pub fn catalog_client(admin: &Admin, cluster: &str) -> CatalogClient {
    let servers = FixedNameServers {
        client: admin.core.remoting.clone(),
        addresses: admin.name_servers(),
    };
    CatalogClient::new(Arc::new(servers), cluster)
}
