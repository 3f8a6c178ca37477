//! Makes the filter servers compile modules before a consumer group needs them. Otherwise a large module could stall
//! the group for minutes after a failover or a restart.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::code::response;
use minimq_protocol::filter::verdicts::{MAX_CACHED_MODULES, STILL_COMPILING};
use minimq_remoting::Connection;

use super::filter_servers::load;
use crate::clients::FilterServerRegistry;
use crate::state::DeployedFilterTable;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs on masters and slaves alike, and never returns.
pub(crate) async fn keep_precompiling(
    registry: &FilterServerRegistry,
    deployed: &DeployedFilterTable,
) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let hashes = needed_modules(deployed);
        registry.retain_modules(&hashes);
        let servers = registry.runners_lacking(&hashes);
        join_all(
            servers
                .iter()
                .map(|server| precompile(registry, server, deployed, &hashes)),
        )
        .await;
    }
}

/// The hashes of the modules that a filter server is compiling, or will compile next.
pub(crate) fn compiling_modules(
    registry: &FilterServerRegistry,
    deployed: &DeployedFilterTable,
) -> Vec<String> {
    let mut hashes = needed_modules(deployed);
    hashes.retain(|hash| !registry.runners_lacking(slice::from_ref(hash)).is_empty());
    hashes
}

/// The hashes of the modules to precompile: the attached ones, and then each filter's newest version, which is likely
/// to be attached next. If there are more than a server's cache holds, small ones are left out, since they compile
/// quickly.
fn needed_modules(deployed: &DeployedFilterTable) -> Vec<String> {
    let all_attached = deployed.all_attached();
    let attached = BTreeSet::from_iter(
        all_attached
            .iter()
            .map(|attached| &attached.attachment.hash),
    );
    let versions = deployed.versions();
    let mut newest = BTreeMap::new();
    for version in versions.iter().rev() {
        newest.entry(&version.name).or_insert(version);
    }
    let in_use = versions
        .iter()
        .filter(|version| attached.contains(&version.hash));
    let mut needed = Vec::from_iter(in_use.chain(newest.into_values()));
    needed.sort_by_key(|&version| {
        let is_attached = attached.contains(&version.hash);
        (!is_attached, Reverse(version.size), &version.hash)
    });
    needed.dedup_by(|next, previous| next.hash == previous.hash);
    needed.truncate(MAX_CACHED_MODULES);
    Vec::from_iter(needed.iter().map(|version| version.hash.clone()))
}

/// Loads the modules into one server in order, and stops at the first that is still compiling. Modules that the server
/// has already compiled are loaded too, so that its LRU cache does not evict them.
async fn precompile(
    registry: &FilterServerRegistry,
    server: &Connection,
    deployed: &DeployedFilterTable,
    hashes: &[String],
) {
    for hash in hashes {
        let Some(module) = deployed.module(hash) else {
            continue;
        };
        let no_attachment = None;
        let Ok(answer) = load(registry, server, no_attachment, &module).await else {
            return;
        };
        registry.set_module_processed(server, hash, answer.code != STILL_COMPILING);
        match answer.code {
            response::SUCCESS => {}
            STILL_COMPILING => return,
            _ => tracing::warn!(
                hash,
                server = %server.peer(),
                reason = answer.remark(),
                "a filter server refuses a deployed module"
            ),
        }
    }
}
