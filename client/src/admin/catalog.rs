//! Gives admin tools access to a cluster's catalog.

use std::sync::Arc;

use minimq_remoting::{CatalogClient, FixedNameServers};

use super::Admin;

impl Admin {
    /// Creates a catalog client with the name servers, account and TLS settings of `admin`. Its requests are sent even if
    /// `admin` is a dry run.
    pub fn catalog_client(&self, cluster: &str) -> CatalogClient {
        let servers = FixedNameServers {
            client: self.core.remoting.clone(),
            addresses: self.name_servers(),
        };
        CatalogClient::new(Arc::new(servers), cluster)
    }
}
