//! An in-memory stand-in for the name servers' catalog service, for tests. It is always the leader, and applies each
//! command at once.

use minimq_protocol::Command;
use minimq_protocol::catalog::map::{Reason, Refusal};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetMetaDataResponse;
use tokio::sync::watch;

use super::server::{CatalogServer, CommandLog, REQUEST_CODES, with_catalog_clusters};
use super::state::{CatalogCommand, Catalogs};

/// The name servers' handling of catalogs, without Raft, disk and sockets. Every sender counts as an admin.
#[derive(Debug)]
pub struct LocalCatalogs {
    catalogs: watch::Sender<Catalogs>,
    pub(super) server: CatalogServer,
}

impl Default for LocalCatalogs {
    fn default() -> Self {
        Self::from_catalogs(Catalogs::default())
    }
}

impl LocalCatalogs {
    fn from_catalogs(catalogs: Catalogs) -> Self {
        let checks_access = true;
        Self {
            catalogs: watch::Sender::new(catalogs),
            server: CatalogServer::new(checks_access),
        }
    }

    /// An independent name server that starts with a copy of the current catalogs.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self::from_catalogs(self.catalogs.borrow().clone())
    }

    /// Answers the requests of a `CatalogClient`, and all others with `REQUEST_CODE_NOT_SUPPORTED`.
    pub async fn answer(&self, request: &Command) -> Command {
        match request.code {
            request::CONTROLLER_GET_METADATA_INFO => {
                let header = GetMetaDataResponse {
                    is_leader: true,
                    ..GetMetaDataResponse::default()
                };
                Command::response_to(request, response::SUCCESS).with_header(&header)
            }
            code if REQUEST_CODES.contains(&code) => self.server.answer(self, request).await,
            _ => Command::response_to(request, response::REQUEST_CODE_NOT_SUPPORTED),
        }
    }

    /// Adds the names of the clusters that have a catalog to `answer`, which answers a broker's registration or a
    /// request for cluster info.
    pub fn announce(&self, answer: Command) -> Command {
        with_catalog_clusters(
            answer,
            self.catalogs
                .borrow()
                .clusters()
                .map(String::from)
                .collect(),
        )
    }
}

// With a single member, there is no log to catch up with and no other member to check.
impl CommandLog for LocalCatalogs {
    fn catalogs(&self) -> &watch::Sender<Catalogs> {
        &self.catalogs
    }

    async fn catch_up(&self) -> Result<(), Refusal> {
        Ok(())
    }

    async fn check_members(&self, _needs_access_control: bool) -> Result<(), Refusal> {
        Ok(())
    }

    async fn append(&self, command: CatalogCommand) -> Result<(), Refusal> {
        let mut outcome = Ok(());
        self.catalogs
            .send_modify(|catalogs| outcome = catalogs.apply(command));
        outcome.map_err(|error| Refusal::new(Reason::Busy, error.to_string()))
    }
}
