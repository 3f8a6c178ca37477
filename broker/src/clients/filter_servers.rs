//! The table of filter servers.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_common::acl::internal::{Right, Rights};
use minimq_remoting::Connection;
use tokio::time::Instant;

use crate::base::{Mutex, Refusal};

/// Filter servers at most.
const LIMIT: usize = 1024;
/// A server that has not answered runs filters only if no other one can, for this long.
const AVOIDED: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Entry {
    connection: Connection,
    rights: Rights,
    address: String,
    seen: Instant,
    /// Whether it runs deployed filters.
    runs_deployed: bool,
    /// When it has last failed to answer.
    failed: Option<Instant>,
    /// The hashes of the modules that it has compiled or refused.
    finished_modules: BTreeSet<String>,
}

/// The filter servers, one for each connection, in the order of their registration.
#[derive(Debug, Default)]
pub struct FilterServerRegistry {
    entries: Mutex<Vec<Entry>>,
}

impl FilterServerRegistry {
    /// Their addresses, each once.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        for entry in self.entries.lock().iter() {
            if !addresses.contains(&entry.address) {
                addresses.push(entry.address.clone());
            }
        }
        addresses
    }

    /// The connections of those that run deployed filters.
    pub(crate) fn runners(&self) -> Vec<Connection> {
        let entries = self.entries.lock();
        let runners = entries.iter().filter(|entry| entry.runs_deployed);
        runners.map(|entry| entry.connection.clone()).collect()
    }

    /// The connections of those whose account may no longer register.
    pub(crate) fn without_right(&self) -> Vec<Connection> {
        let entries = self.entries.lock();
        let refused = entries
            .iter()
            .filter(|entry| entry.rights.require([Right::ADMIN]).is_err());
        refused.map(|entry| entry.connection.clone()).collect()
    }

    /// One of them. The same `turn` gives the same one while they all answer.
    pub(crate) fn runner(&self, turn: usize) -> Option<Connection> {
        let entries = self.entries.lock();
        let (before, from) = entries.split_at(turn.checked_rem(entries.len())?);
        let runners = from
            .iter()
            .chain(before)
            .filter(|entry| entry.runs_deployed);
        let best = runners.min_by_key(|entry| entry.failed.filter(|at| at.elapsed() < AVOIDED));
        Some(best?.connection.clone())
    }

    pub(crate) fn has_failed(&self, connection: &Connection) {
        for entry in self.entries.lock().iter_mut() {
            if entry.connection.id() == connection.id() {
                entry.failed = Some(Instant::now());
            }
        }
    }

    /// Records whether a server has finished compiling the module with this hash.
    pub(crate) fn set_finished(&self, server: &Connection, hash: &str, is_finished: bool) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries
            .iter_mut()
            .find(|entry| entry.connection.id() == server.id())
        else {
            return;
        };
        if is_finished {
            entry.finished_modules.insert(hash.to_owned());
        } else {
            entry.finished_modules.remove(hash);
        }
    }

    /// Forgets all other modules, which may drop out of the servers' caches.
    pub(crate) fn retain_modules(&self, hashes: &[String]) {
        for entry in self.entries.lock().iter_mut() {
            entry.finished_modules.retain(|hash| hashes.contains(hash));
        }
    }

    /// The servers that have yet to compile one of these modules.
    pub(crate) fn runners_lacking(&self, hashes: &[String]) -> Vec<Connection> {
        let entries = self.entries.lock();
        let lacking = entries.iter().filter(|entry| {
            entry.runs_deployed
                && hashes
                    .iter()
                    .any(|hash| !entry.finished_modules.contains(hash))
        });
        lacking.map(|entry| entry.connection.clone()).collect()
    }

    /// Adds or refreshes the entry of a connection, which keeps its first address. Returns whether the list has
    /// changed.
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
            entry.seen = Instant::now();
            return Ok(false);
        }
        if entries.len() >= LIMIT {
            return Err(Refusal::error(format!(
                "{LIMIT} filter servers are registered, no more are allowed"
            )));
        }
        entries.push(Entry {
            connection: connection.clone(),
            rights: rights.clone(),
            address: address.to_owned(),
            seen: Instant::now(),
            runs_deployed,
            failed: None,
            finished_modules: BTreeSet::new(),
        });
        Ok(true)
    }

    /// Removes the entry of a connection; its address if there was one.
    pub fn connection_closed(&self, connection: &Connection) -> Option<String> {
        let mut entries = self.entries.lock();
        let at = entries
            .iter()
            .position(|entry| entry.connection.id() == connection.id())?;
        Some(entries.remove(at).address)
    }

    /// Removes those that have not registered for `expiry`. Their connections must be closed.
    pub(crate) fn expire(&self, expiry: Duration) -> Vec<(Connection, String)> {
        let mut entries = self.entries.lock();
        let gone = entries.extract_if(.., |entry| entry.seen.elapsed() > expiry);
        gone.map(|entry| (entry.connection, entry.address))
            .collect()
    }
}
