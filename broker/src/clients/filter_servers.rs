//! The registry of the filter servers that are connected to this broker.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_common::acl::{Right, Rights};
use minimq_remoting::Connection;
use tokio::time::Instant;

use crate::base::{Mutex, Refusal};

const MAX_FILTER_SERVERS: usize = 1024;
/// After a server fails to answer, other servers are preferred for this long.
const FAILURE_PENALTY: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Entry {
    connection: Connection,
    rights: Rights,
    address: String,
    last_registered: Instant,
    runs_deployed: bool,
    last_failure: Option<Instant>,
    /// The hashes of the modules that the server has compiled or rejected.
    processed_modules: BTreeSet<String>,
}

/// The filter servers, one for each connection, in the order of their registration.
#[derive(Debug, Default)]
pub struct FilterServerRegistry {
    entries: Mutex<Vec<Entry>>,
}

impl FilterServerRegistry {
    /// The addresses of all filter servers, without duplicates.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        for entry in self.entries.lock().iter() {
            if !addresses.contains(&entry.address) {
                addresses.push(entry.address.clone());
            }
        }
        addresses
    }

    pub(crate) fn runners(&self) -> Vec<Connection> {
        let entries = self.entries.lock();
        let runners = entries.iter().filter(|entry| entry.runs_deployed);
        runners.map(|entry| entry.connection.clone()).collect()
    }

    /// The connections of the servers whose account has lost the right to register.
    pub(crate) fn unauthorized(&self) -> Vec<Connection> {
        let entries = self.entries.lock();
        let refused = entries
            .iter()
            .filter(|entry| entry.rights.require([Right::ADMIN]).is_err());
        refused.map(|entry| entry.connection.clone()).collect()
    }

    /// Picks the first runner from position `affinity` on, avoiding those that failed recently. The same `affinity`
    /// picks the same runner as long as none fails.
    pub(crate) fn pick_runner(&self, affinity: usize) -> Option<Connection> {
        let entries = self.entries.lock();
        let start = affinity.checked_rem(entries.len())?;
        let (before_start, from_start) = entries.split_at(start);
        let runners = from_start
            .iter()
            .chain(before_start)
            .filter(|entry| entry.runs_deployed);
        // `None` sorts first, so this takes the first runner without a recent failure, or else the one whose failure is
        // oldest.
        let best = runners.min_by_key(|entry| {
            entry
                .last_failure
                .filter(|at| at.elapsed() < FAILURE_PENALTY)
        });
        Some(best?.connection.clone())
    }

    pub(crate) fn record_failure(&self, connection: &Connection) {
        for entry in self.entries.lock().iter_mut() {
            if entry.connection.id() == connection.id() {
                entry.last_failure = Some(Instant::now());
            }
        }
    }

    pub(crate) fn set_module_processed(&self, server: &Connection, hash: &str, is_processed: bool) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries
            .iter_mut()
            .find(|entry| entry.connection.id() == server.id())
        else {
            return;
        };
        if is_processed {
            entry.processed_modules.insert(hash.to_owned());
        } else {
            entry.processed_modules.remove(hash);
        }
    }

    /// Keeps only the modules in use (`hashes`) in each server's `processed_modules`, because the servers may evict the
    /// others from their caches.
    pub(crate) fn retain_modules(&self, hashes: &[String]) {
        for entry in self.entries.lock().iter_mut() {
            entry.processed_modules.retain(|hash| hashes.contains(hash));
        }
    }

    /// The runners that have yet to compile one of these modules.
    pub(crate) fn runners_lacking(&self, hashes: &[String]) -> Vec<Connection> {
        let entries = self.entries.lock();
        let lacking = entries.iter().filter(|entry| {
            entry.runs_deployed
                && hashes
                    .iter()
                    .any(|hash| !entry.processed_modules.contains(hash))
        });
        lacking.map(|entry| entry.connection.clone()).collect()
    }

    /// Adds the filter server on this connection and returns `true`, or renews its registration and returns `false`.
    pub(crate) fn register(
        &self,
        connection: &Connection,
        rights: &Rights,
        (address, runs_deployed): (&str, bool),
    ) -> Result<bool, Refusal> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries
            .iter_mut()
            .find(|entry| entry.connection.id() == connection.id())
        {
            entry.last_registered = Instant::now();
            return Ok(false);
        }
        if entries.len() >= MAX_FILTER_SERVERS {
            return Err(Refusal::error(format!(
                "{MAX_FILTER_SERVERS} filter servers are registered, no more are allowed"
            )));
        }
        entries.push(Entry {
            connection: connection.clone(),
            rights: rights.clone(),
            address: address.to_owned(),
            last_registered: Instant::now(),
            runs_deployed,
            last_failure: None,
            processed_modules: BTreeSet::new(),
        });
        Ok(true)
    }

    /// Removes the server on this connection, if any, and returns its address.
    pub fn connection_closed(&self, connection: &Connection) -> Option<String> {
        let mut entries = self.entries.lock();
        let at = entries
            .iter()
            .position(|entry| entry.connection.id() == connection.id())?;
        Some(entries.remove(at).address)
    }

    /// Removes the servers that have not registered for `expiry`, and returns their connections and addresses. The
    /// caller must close the connections.
    pub(crate) fn expire(&self, expiry: Duration) -> Vec<(Connection, String)> {
        let mut entries = self.entries.lock();
        let gone = entries.extract_if(.., |entry| entry.last_registered.elapsed() > expiry);
        gone.map(|entry| (entry.connection, entry.address))
            .collect()
    }
}
