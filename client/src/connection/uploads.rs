//! Uploads consumers' WebAssembly filters to the filter servers. A filter server stores nothing on disk, so uploads
//! happen on three occasions:
//!
//! - `upload_to_all`: a consumer subscribes with a filter.
//! - `start_uploads`: with each heartbeat, for all filters in use.
//! - `upload_to`: a filter server has refused a pull because it lacks the filter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;

use crate::connection::core::Core;
use crate::connection::fan_out::{self, PendingRequest, check_accepted};
use crate::error::{Error, Result};
use crate::message::filter::FilterUpload;

/// Time limit of an upload, during which the server compiles the filter.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

impl Core {
    /// Uploads the filter to all filter servers of its topic. Once one server has answered, waits only briefly for the
    /// others. Fails if all filter servers of a broker refuse the filter, because no message of that broker could then
    /// be pulled. Other failures are only logged, and the next heartbeat tries again.
    pub(crate) async fn upload_to_all(&self, upload: &FilterUpload) -> Result<()> {
        let Some(route) = self.routes.get(&upload.topic) else {
            return Ok(());
        };
        let servers_by_broker = &route.data.filter_server_table;
        let mut requests = BTreeMap::new();
        for addr in servers_by_broker.values().flatten() {
            requests
                .entry(addr)
                .or_insert_with(|| self.start_upload(upload, addr));
        }
        fan_out::wait(requests.values().cloned().collect(), UPLOAD_TIMEOUT).await;
        // `peek` gives `None` for an upload that has not ended.
        let permanent_refusal_of = |addr| {
            requests
                .get(addr)?
                .peek()?
                .clone()
                .err()
                .filter(is_permanent_refusal)
        };
        let refusal = servers_by_broker
            .values()
            .filter(|servers| {
                servers
                    .iter()
                    .all(|addr| permanent_refusal_of(addr).is_some())
            })
            .find_map(|servers| permanent_refusal_of(servers.first()?));
        refusal.map_or(Ok(()), Err)
    }

    pub(crate) async fn upload_to(&self, upload: &FilterUpload, addr: &str) -> Result<()> {
        self.call(addr, upload.request(), UPLOAD_TIMEOUT)
            .await
            .map(drop)
    }

    /// Starts one *round* for each filter server, which uploads all the current filters that the server needs.
    ///
    /// A consumer may change its filter while a slow server is still busy with an earlier round, and the outdated
    /// filter must not overwrite the new one. So `self.uploads` runs one round at a time for each server, and a round
    /// reads the filters only when it starts.
    pub(crate) fn start_uploads(&self) -> Vec<PendingRequest> {
        self.uploads.forget_idle_servers();
        let filters = self.filters_in_use();
        let servers: BTreeSet<_> = filters
            .iter()
            .flat_map(|upload| self.servers_for(upload))
            .collect();
        let start = |server: &String| {
            let (core, addr) = (self.weak.clone(), server.clone());
            self.uploads.start(&self.request_tasks, server, async move {
                let requests = core.upgrade().ok_or(Error::Closed)?.start_uploads_to(&addr);
                join_all(requests).await.into_iter().collect()
            })
        };
        servers.iter().map(start).collect()
    }

    fn start_uploads_to(&self, addr: &str) -> Vec<PendingRequest> {
        self.filters_in_use()
            .iter()
            .filter(|upload| self.servers_for(upload).contains(addr))
            .map(|upload| self.start_upload(upload, addr))
            .collect()
    }

    fn start_upload(&self, upload: &FilterUpload, addr: &str) -> PendingRequest {
        let (remoting, addr, request) = (self.remoting.clone(), addr.to_owned(), upload.request());
        let (topic, filter) = (upload.topic.clone(), upload.name.clone());
        self.request_tasks.spawn(async move {
            let answer = remoting.call(&addr, request, UPLOAD_TIMEOUT).await;
            check_accepted(&addr, answer).inspect_err(|error| {
                tracing::warn!(%addr, topic, filter, %error, "the filter upload failed");
            })
        })
    }

    fn filters_in_use(&self) -> Vec<FilterUpload> {
        self.consumers
            .iter()
            .flat_map(|consumer| consumer.uploads())
            .collect()
    }

    fn servers_for(&self, upload: &FilterUpload) -> BTreeSet<String> {
        let Some(route) = self.routes.get(&upload.topic) else {
            return BTreeSet::new();
        };
        let servers = route.data.filter_server_table.values();
        servers.flatten().cloned().collect()
    }
}

/// Whether a filter server has refused the filter itself, or has denied access to the account. False if the server is
/// busy, cannot be reached, or is still compiling.
fn is_permanent_refusal(error: &Error) -> bool {
    error.is_access_failure()
        || error.code() == Some(response::SYSTEM_ERROR)
            && error.refusal_kind() != Some(RefusalKind::FilterPending)
}
