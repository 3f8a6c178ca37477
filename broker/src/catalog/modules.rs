//! Fetches the WebAssembly modules of deployed filters. The catalog holds only their hashes, so a master downloads each
//! missing module from any broker that has it, and verifies the hash.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::body::FilterVersion;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::filters::FilterEntry;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;
use minimq_protocol::header::FilterVersionRequest;
use sha2::{Digest, Sha256};

use super::Catalog;
use crate::base::{PeerError, Refusal, Scope, SetLookup, Target, may_block};
use crate::consume::filters::DeploymentPlan;

const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// If a broker has not answered after this time, the next one is asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn versions_in(catalog: &Content) -> Vec<FilterVersion> {
    let entries = catalog.of_kind(Kind::Filter);
    entries
        .filter_map(|entry| {
            entry
                .decode::<FilterEntry>()
                .ok()?
                .into_version(entry.name())
        })
        .collect()
}

impl Catalog {
    pub(super) fn lacks_module(&self, version: &FilterVersion) -> bool {
        let local = self
            .filters
            .deployed
            .version(&version.name, version.version);
        local.is_none_or(|(local, _)| local.hash != version.hash)
    }

    /// Decides whether this broker has to store the module. No older version is evicted to make room, because versions
    /// are deleted only through the catalog.
    pub(super) fn plan_local_deployment(&self, version: &FilterVersion) -> DeploymentPlan {
        if !self.lacks_module(version) {
            return DeploymentPlan::NotNeeded;
        }
        let evicted = Vec::new();
        DeploymentPlan::New { evicted }
    }

    pub(crate) fn missing_modules(&self) -> Vec<FilterVersion> {
        let mut versions = self
            .latest()
            .map(|catalog| versions_in(&catalog))
            .unwrap_or_default();
        versions.retain(|version| self.lacks_module(version));
        versions
    }

    /// Fetches the missing modules each time the catalog has been applied, and retries after failures. Never returns.
    pub(super) async fn run_module_fetcher(&self) {
        let mut catalog_applied = self.watch_rounds();
        loop {
            let error = self.fetch_modules(self.missing_modules()).await.err();
            let has_failed = error.is_some();
            self.view.lock().missing_module = error.map(|refusal| refusal.remark.into_owned());
            tokio::select! {
                biased;
                _ = catalog_applied.changed() => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if has_failed => {}
            }
        }
    }

    /// Fetches and stores as many of the modules as possible, starting with those attached to a group. Returns the
    /// first failure.
    pub(super) async fn fetch_modules(
        &self,
        mut versions: Vec<FilterVersion>,
    ) -> Result<(), Refusal> {
        if versions.is_empty() {
            return Ok(());
        }
        let attached = self.filters.deployed.all_attached();
        versions.sort_by_cached_key(|version| {
            let is_attached = attached
                .iter()
                .any(|filter| filter.attachment.hash == version.hash);
            // `false` sorts first.
            !is_attached
        });
        let brokers = self.other_brokers().await;
        let mut outcome = Ok(());
        for version in versions {
            let name = FilterEntry::name(&version.name, version.version);
            let stored = self.fetch_module(&name, version, &brokers).await;
            outcome = outcome.and(stored.map_err(|cause| {
                Refusal::error(format!(
                    "this set lacks the module of the filter {name}, so groups that use it get nothing here: {}",
                    cause.remark
                ))
            }));
        }
        outcome
    }

    async fn fetch_module(
        &self,
        name: &str,
        mut version: FilterVersion,
        brokers: &BTreeSet<String>,
    ) -> Result<(), Refusal> {
        // Fail before downloading if the module could not be stored.
        may_block(|| self.log.writer().map(drop))?;
        self.filters.check_disk()?;
        let module = match self.filters.deployed.module(&version.hash) {
            Some(module) => module,
            None => self.download(&version, brokers).await?,
        };
        version.deployed_timestamp = self.clock.now_ms();
        // The version may have been deleted from the catalog during the download.
        let plan = |version: &FilterVersion| match self.local_copy().get::<FilterEntry>(name) {
            Some(entry) if entry.hash == version.hash => Ok(self.plan_local_deployment(version)),
            _ => Ok(DeploymentPlan::NotNeeded),
        };
        may_block(|| self.filters.store_module(version, &module, plan)).map(drop)
    }

    /// The addresses of all other brokers of the cluster that any name server knows.
    async fn other_brokers(&self) -> BTreeSet<String> {
        let lookup = SetLookup {
            peers: &*self.peers,
            config: &self.config.to_arc(),
            scope: Scope::OwnCluster,
            timeout: NAME_SERVER_TIMEOUT,
        };
        let sets = lookup.merged_from_all_servers().await;
        sets.into_values()
            .flat_map(|set| set.broker_addrs.into_values())
            .filter(|address| *address != self.identity.address)
            .collect()
    }

    /// Asks the brokers for the module one after another, without waiting for slow ones. Returns the first answer that
    /// has the right hash.
    async fn download(
        &self,
        version: &FilterVersion,
        brokers: &BTreeSet<String>,
    ) -> Result<Bytes, Refusal> {
        let header = FilterVersionRequest {
            name: &version.name,
            version: version.version,
        };
        let mut unasked = brokers.iter();
        let mut calls = FuturesUnordered::new();
        let mut cause =
            "no running broker has it. Start a set that has, or deploy the same file again"
                .to_owned();
        loop {
            if let Some(broker) = unasked.next() {
                calls.push(
                    self.peers
                        .filter_module(Target::new(broker, FETCH_TIMEOUT), &header),
                );
            }
            match tokio::time::timeout(HEDGE_DELAY, calls.next()).await {
                // All brokers were asked, and no call is in flight.
                Ok(None) => return Err(Refusal::error(cause)),
                Ok(Some(Ok(module)))
                    if format!("{:x}", Sha256::digest(&module)) == version.hash =>
                {
                    return Ok(module);
                }
                Ok(Some(Err(PeerError::Refused {
                    code: response::NO_PERMISSION | response::SYSTEM_ERROR,
                    remark,
                }))) => {
                    cause = format!(
                        "this broker must sign as a Super user or an admin account of the others, one of which says: \
                         {remark}"
                    );
                }
                // The hedge delay has passed, the call has failed, or the hash is wrong: ask the next broker.
                _ => {}
            }
        }
    }
}
