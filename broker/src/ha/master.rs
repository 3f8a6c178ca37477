//! A slave's view of its master, which the replication tasks keep up to date.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use minimq_protocol::report::health::{Impact, Problem, ProblemKind};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::status::Progress;
use crate::base::{Mutex, RegistrationAnswer, boot_time};

pub(super) const NO_MASTER: &str = "no name server has told this slave where its master is";

/// Addresses of a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterAddresses {
    /// Where slaves copy the log from.
    pub log: String,
    /// Where clients reach the master.
    pub clients: String,
}

/// Why a slave does not copy its master's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReplicationError {
    pub(super) reason: String,
    /// Whether the error persists until an operator changes something.
    pub(super) needs_operator: bool,
}

/// What a slave knows of its master.
#[derive(Debug)]
pub struct Master {
    /// `haMasterAddress`. A demotion clears it, since the master has changed by then.
    configured_address: Mutex<Option<String>>,
    /// Whether the master writes a journal; RocketMQ's does not. `None` until this broker has
    /// connected to a master.
    pub(super) has_journal: watch::Sender<Option<bool>>,
    addresses: watch::Sender<Option<MasterAddresses>>,
    is_unreachable: watch::Sender<bool>,
    /// When `is_unreachable` last became true, on the [`boot_time`] clock.
    unreachable_since: Mutex<Duration>,
    /// The client address of the master that this slave last connected to. `None` if that master does not check the
    /// client's permissions on forwarded requests.
    pub(super) authorizing_master: Mutex<Option<String>>,
    /// Keeps the log from growing while the module `tables` deletes the queues of topics that the master has deleted.
    pub(super) append_lock: tokio::sync::Mutex<()>,
    /// The offset of the last record that arrived damaged, or −1.
    last_damaged_offset: AtomicI64,
    /// `Ok` if the slave is connected and its log is a prefix of the master's. `None` during the first attempt.
    connection: watch::Sender<Option<Result<(), ReplicationError>>>,
    pub(super) progress: Progress,
    /// Stops the tasks that follow the master. Fires when this broker becomes master itself.
    pub(super) follow_token: Mutex<CancellationToken>,
    /// Fires when this broker is about to stop.
    pub(super) leaving: CancellationToken,
    /// Whether a master is connected that understands `Frame::Leave`.
    pub(super) supports_leave: watch::Sender<bool>,
    /// The tasks that copy or truncate the log. A promotion waits for them.
    pub(super) copy_tasks: TaskTracker,
}

impl Master {
    pub(crate) fn new(configured_address: Option<String>) -> Self {
        // Until a name server reports the client port, assume that it is one below the replication port.
        let addresses = configured_address.as_ref().and_then(|log| {
            let (host, port) = log.rsplit_once(':')?;
            let port = port.parse::<u16>().ok()?.checked_sub(1)?;
            let log = log.clone();
            let clients = format!("{host}:{port}");
            Some(MasterAddresses { log, clients })
        });
        Self {
            configured_address: Mutex::new(configured_address),
            unreachable_since: Mutex::new(boot_time()),
            authorizing_master: Mutex::default(),
            has_journal: watch::Sender::new(None),
            is_unreachable: watch::Sender::new(addresses.is_none()),
            addresses: watch::Sender::new(addresses),
            append_lock: tokio::sync::Mutex::default(),
            last_damaged_offset: AtomicI64::new(-1),
            connection: watch::Sender::new(None),
            progress: Progress::default(),
            follow_token: Mutex::default(),
            leaving: CancellationToken::new(),
            supports_leave: watch::Sender::new(false),
            copy_tasks: TaskTracker::new(),
        }
    }

    /// Used at startup if an earlier change of role has saved the master's addresses.
    pub(super) fn with_addresses(addresses: MasterAddresses) -> Self {
        Self {
            is_unreachable: watch::Sender::new(false),
            addresses: watch::Sender::new(Some(addresses)),
            ..Self::new(None)
        }
    }

    /// Called when this broker is demoted.
    pub(super) fn forget(&self) {
        *self.configured_address.lock() = None;
        self.addresses.send_replace(None);
        self.connection.send_replace(None);
        self.has_journal.send_replace(None);
        self.progress.record_master_unreachable();
        self.update_reachability();
    }

    pub(crate) fn writes_journal(&self) -> bool {
        *self.has_journal.borrow() == Some(true)
    }

    /// Returns whether the addresses changed.
    pub(super) fn set_addresses(&self, new: &MasterAddresses) -> bool {
        let is_new = self.addresses.send_if_modified(|addresses| {
            let old = addresses.replace(new.clone());
            old.as_ref() != Some(new)
        });
        self.update_reachability();
        is_new
    }

    /// Ignores an answer that still names this broker (`local_address`) as master.
    pub(crate) fn update_from_registration(
        &self,
        answer: &RegistrationAnswer,
        local_address: &str,
    ) {
        let non_empty =
            |address: Option<&str>| address.filter(|a| !a.is_empty()).map(str::to_owned);
        let log = self
            .configured_address
            .lock()
            .clone()
            .or_else(|| non_empty(answer.ha_server_addr.as_deref()));
        let Some((log, clients)) = log
            .zip(non_empty(answer.master_addr.as_deref()).filter(|master| master != local_address))
        else {
            return;
        };
        self.set_addresses(&MasterAddresses { log, clients });
    }

    fn update_reachability(&self) {
        self.is_unreachable.send_modify(|is_unreachable| {
            // The time is refreshed only while the master is reachable, so during an outage it stays at the outage's
            // start.
            if !*is_unreachable {
                *self.unreachable_since.lock() = boot_time();
            }
            *is_unreachable = self.trouble().is_some() || self.places().is_none();
        });
    }

    pub(crate) fn unreachable_for(&self) -> Duration {
        let is_unreachable = *self.is_unreachable.borrow();
        if is_unreachable {
            boot_time().saturating_sub(*self.unreachable_since.lock())
        } else {
            Duration::ZERO
        }
    }

    /// The current master's client address, if that master is the `authorizing_master`.
    pub(crate) fn authorizing_address(&self) -> Option<String> {
        let address = self.places()?.clients;
        (self.authorizing_master.lock().as_ref() == Some(&address)).then_some(address)
    }

    /// Whether this slave has connected to a master, and found that it does not check the client's permissions on
    /// forwarded requests.
    pub(crate) fn skips_forwarded_permission_checks(&self) -> bool {
        self.has_journal.borrow().is_some() && self.authorizing_master.lock().is_none()
    }

    pub(crate) fn watch_unreachable(&self) -> watch::Receiver<bool> {
        self.is_unreachable.subscribe()
    }

    /// Returns whether the same record arrived damaged last time too, which means that the master's copy is damaged.
    pub(super) fn record_damage(&self, at: i64) -> bool {
        self.last_damaged_offset.swap(at, Ordering::Relaxed) == at
    }

    /// The error that currently stops replication, if any.
    pub fn trouble(&self) -> Option<String> {
        Some(self.connection.borrow().clone()?.err()?.reason)
    }

    pub(super) fn needs_operator(&self) -> bool {
        matches!(&*self.connection.borrow(), Some(Err(error)) if error.needs_operator)
    }

    /// An error that needs no operator, such as an unreachable master, leaves the slave only degraded, because it can
    /// still serve consumers.
    pub(crate) fn replication_problem(&self) -> Option<Problem> {
        let (impact, reason) = match self.connection.borrow().clone() {
            Some(Ok(())) => return None,
            Some(Err(error)) if error.needs_operator => (Impact::NotReady, error.reason),
            Some(Err(error)) => (Impact::Degraded, error.reason),
            None if self.places().is_none() => (Impact::Degraded, NO_MASTER.to_owned()),
            None => (
                Impact::NotReady,
                "this slave connects to its master".to_owned(),
            ),
        };
        Some(Problem::new(impact, ProblemKind::Replication, reason))
    }

    pub(super) fn set_replication_error(&self, error: Option<ReplicationError>) {
        self.connection
            .send_replace(Some(error.map_or(Ok(()), Err)));
        self.update_reachability();
    }

    pub(super) async fn wait_until_logs_match(&self) {
        let mut connection = self.connection.subscribe();
        let _ = connection.wait_for(|state| *state == Some(Ok(()))).await;
    }

    pub(super) fn watch_addresses(&self) -> watch::Receiver<Option<MasterAddresses>> {
        self.addresses.subscribe()
    }

    /// The master's last known addresses.
    pub fn places(&self) -> Option<MasterAddresses> {
        self.addresses.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(log: &str, clients: &str) -> RegistrationAnswer {
        RegistrationAnswer {
            ha_server_addr: Some(log.to_owned()),
            master_addr: Some(clients.to_owned()),
            ..RegistrationAnswer::default()
        }
    }

    fn places(log: &str, clients: &str) -> Option<MasterAddresses> {
        let log = log.to_owned();
        let clients = clients.to_owned();
        Some(MasterAddresses { log, clients })
    }

    #[test]
    fn the_masters_address_comes_from_the_configuration_or_the_name_servers() {
        let discovered = Master::new(None);
        assert_eq!(discovered.places(), None);
        assert!(*discovered.watch_unreachable().borrow());
        discovered.update_from_registration(&RegistrationAnswer::default(), "own:1");
        assert_eq!(
            discovered.places(),
            None,
            "the name servers know no master yet"
        );
        discovered.update_from_registration(&answer("m:2", "m:1"), "own:1");
        assert_eq!(discovered.places(), places("m:2", "m:1"));
        discovered.update_from_registration(&RegistrationAnswer::default(), "own:1");
        assert_eq!(
            discovered.places(),
            places("m:2", "m:1"),
            "the last master may come back"
        );
        assert!(!*discovered.watch_unreachable().borrow());
        discovered.set_replication_error(Some(ReplicationError {
            reason: "it does not answer".to_owned(),
            needs_operator: false,
        }));
        assert!(*discovered.watch_unreachable().borrow());

        let configured = Master::new(Some("s:10912".into()));
        assert_eq!(configured.places(), places("s:10912", "s:10911"));
        configured.update_from_registration(&answer("m:2", "m:1"), "own:1");
        assert_eq!(configured.places(), places("s:10912", "m:1"));
    }

    #[test]
    fn a_slave_that_copies_again_needs_no_operator() {
        let master = Master::new(None);
        master.set_replication_error(Some(ReplicationError {
            reason: "it refuses this slave".to_owned(),
            needs_operator: true,
        }));
        assert!(master.needs_operator());
        master.set_replication_error(None);
        assert!(!master.needs_operator());
    }
}
