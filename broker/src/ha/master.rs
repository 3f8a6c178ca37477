//! The addresses and state of a slave's master.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use minimq_protocol::internal::health::{Impact, Problem, ProblemKind};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::base::boot_time;
use crate::base::{Mutex, Registered};

use super::status::Progress;

/// Why a slave without the address of a master copies nothing.
pub(super) const NO_MASTER: &str = "no name server has told this slave where its master is";

/// Addresses of a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Places {
    /// Where slaves copy the log from.
    pub log: String,
    /// Where clients reach it.
    pub clients: String,
}

/// What a slave knows of its master.
#[derive(Debug)]
pub struct Master {
    /// `haMasterAddress`, until this broker has been master.
    set: Mutex<Option<String>>,
    /// Whether the last master that this broker has copied writes a journal. `None`: it has copied none since its start.
    pub(super) has_journal: watch::Sender<Option<bool>>,
    places: watch::Sender<Option<Places>>,
    is_away: watch::Sender<bool>,
    /// When that last became true, as [`boot_time`].
    away_since: Mutex<Duration>,
    /// The address of the last master, if it checks the rights of clients whose requests are passed on.
    pub(super) checking: Mutex<Option<String>>,
    /// Held while the log grows: no message arrives while queues are deleted.
    pub(super) growing: tokio::sync::Mutex<()>,
    /// Offset of the last record that arrived damaged.
    damaged: AtomicI64,
    /// `Ok`: the slave is connected, and its log is the beginning of the master's. `None`: its first attempt is running.
    connection: watch::Sender<Option<Result<(), String>>>,
    /// Whether that error stays until an operator changes something.
    pub(super) needs_operator: AtomicBool,
    pub(super) progress: Progress,
    /// Fires when this broker becomes master itself.
    pub(super) left: Mutex<CancellationToken>,
    /// Fires when this broker is about to stop.
    pub(super) leaving: CancellationToken,
    /// Whether the master of the present connection lets a slave leave the in-sync set.
    pub(super) is_leavable: watch::Sender<bool>,
    /// The tasks that copy from the master.
    pub(super) copying: TaskTracker,
}

impl Master {
    /// `set` is the configured `haMasterAddress`, if any.
    pub(crate) fn new(set: Option<String>) -> Self {
        // Until a name server reports the client port, assume that it is one below the replication port.
        let places = set.as_ref().and_then(|log| {
            let (host, port) = log.rsplit_once(':')?;
            let port = port.parse::<u16>().ok()?.checked_sub(1)?;
            let log = log.clone();
            let clients = format!("{host}:{port}");
            Some(Places { log, clients })
        });
        Self {
            set: Mutex::new(set),
            away_since: Mutex::new(boot_time()),
            checking: Mutex::default(),
            has_journal: watch::Sender::new(None),
            is_away: watch::Sender::new(places.is_none()),
            places: watch::Sender::new(places),
            growing: tokio::sync::Mutex::default(),
            damaged: AtomicI64::new(-1),
            connection: watch::Sender::new(None),
            needs_operator: AtomicBool::new(false),
            progress: Progress::default(),
            left: Mutex::default(),
            leaving: CancellationToken::new(),
            is_leavable: watch::Sender::new(false),
            copying: TaskTracker::new(),
        }
    }

    /// Uses the addresses from `mqadmin electMaster`.
    pub(super) fn at(places: Places) -> Self {
        Self {
            is_away: watch::Sender::new(false),
            places: watch::Sender::new(Some(places)),
            ..Self::new(None)
        }
    }

    /// This broker was master: what it knew of the one before it is outdated.
    pub(super) fn forget(&self) {
        *self.set.lock() = None;
        self.places.send_replace(None);
        self.connection.send_replace(None);
        self.has_journal.send_replace(None);
        self.progress.master_is_away();
        self.note_whether_away();
    }

    pub(crate) fn writes_journal(&self) -> bool {
        *self.has_journal.borrow() == Some(true)
    }

    /// Sets the addresses of the elected master. Returns whether they changed.
    pub(super) fn is_at(&self, elected: &Places) -> bool {
        let is_new = self
            .places
            .send_if_modified(|places| places.replace(elected.clone()).as_ref() != Some(elected));
        self.note_whether_away();
        is_new
    }

    /// Reads the master's addresses from a name server's answer to a registration. It may still name this broker, at `own`.
    pub(crate) fn heard(&self, answer: &Registered, own: &str) {
        let told = |address: Option<&str>| address.filter(|a| !a.is_empty()).map(str::to_owned);
        let log = self
            .set
            .lock()
            .clone()
            .or_else(|| told(answer.ha_server_addr.as_deref()));
        let Some((log, clients)) =
            log.zip(told(answer.master_addr.as_deref()).filter(|master| master != own))
        else {
            return;
        };
        self.is_at(&Places { log, clients });
    }

    fn note_whether_away(&self) {
        self.is_away.send_modify(|is_away| {
            if !*is_away {
                *self.away_since.lock() = boot_time();
            }
            *is_away = self.trouble().is_some() || self.places().is_none();
        });
    }

    /// For how long this slave has had no master that it can reach.
    pub(crate) fn time_away(&self) -> Duration {
        let is_away = *self.is_away.borrow();
        if is_away {
            boot_time().saturating_sub(*self.away_since.lock())
        } else {
            Duration::ZERO
        }
    }

    /// The master's address for clients, if it checks their rights itself.
    pub(crate) fn checking_address(&self) -> Option<String> {
        let address = self.places()?.clients;
        (self.checking.lock().as_ref() == Some(&address)).then_some(address)
    }

    /// Whether this slave has copied a master of an earlier release last.
    pub(crate) fn trusts_slaves(&self) -> bool {
        self.has_journal.borrow().is_some() && self.checking.lock().is_none()
    }

    /// Tells whether this slave has no master that it can reach.
    pub(crate) fn watch_away(&self) -> watch::Receiver<bool> {
        self.is_away.subscribe()
    }

    /// Notes a damaged record. Returns whether it also arrived damaged last time, which means the master's copy is
    /// damaged.
    pub(super) fn has_damaged(&self, at: i64) -> bool {
        self.damaged.swap(at, Ordering::Relaxed) == at
    }

    /// Why the log is not copied, if it is not.
    pub fn trouble(&self) -> Option<String> {
        self.connection.borrow().clone()?.err()
    }

    /// As [`Master::trouble`], also before the first attempt has ended. A slave whose master is away still serves consumers.
    pub(crate) fn why_no_copy(&self) -> Option<Problem> {
        let (impact, reason) = match self.connection.borrow().clone() {
            Some(Ok(())) => return None,
            Some(Err(why)) if self.needs_operator.load(Ordering::Relaxed) => {
                (Impact::NotReady, why)
            }
            Some(Err(why)) => (Impact::Degraded, why),
            None if self.places().is_none() => (Impact::Degraded, NO_MASTER.to_owned()),
            None => (
                Impact::NotReady,
                "this slave connects to its master".to_owned(),
            ),
        };
        Some(Problem::new(impact, ProblemKind::Replication, reason))
    }

    pub(super) fn set_trouble(&self, trouble: Option<String>) {
        self.connection
            .send_replace(Some(trouble.map_or(Ok(()), Err)));
        self.note_whether_away();
    }

    /// Returns when the slave has compared its log with the master's, and copies it.
    pub(super) async fn logs_match(&self) {
        let mut known = self.connection.subscribe();
        let _ = known.wait_for(|state| *state == Some(Ok(()))).await;
    }

    /// Subscribes to changes of the addresses.
    pub(super) fn watch(&self) -> watch::Receiver<Option<Places>> {
        self.places.subscribe()
    }

    /// The last known addresses.
    pub fn places(&self) -> Option<Places> {
        self.places.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(log: &str, clients: &str) -> Registered {
        Registered {
            ha_server_addr: Some(log.to_owned()),
            master_addr: Some(clients.to_owned()),
            ..Registered::default()
        }
    }

    fn places(log: &str, clients: &str) -> Option<Places> {
        let log = log.to_owned();
        let clients = clients.to_owned();
        Some(Places { log, clients })
    }

    #[test]
    fn the_masters_address_comes_from_the_configuration_or_the_name_servers() {
        let told = Master::new(None);
        assert_eq!(told.places(), None);
        assert!(*told.watch_away().borrow());
        told.heard(&Registered::default(), "own:1");
        assert_eq!(told.places(), None, "they know none yet");
        told.heard(&answer("m:2", "m:1"), "own:1");
        assert_eq!(told.places(), places("m:2", "m:1"));
        told.heard(&Registered::default(), "own:1");
        assert_eq!(told.places(), places("m:2", "m:1"), "it may come back");
        assert!(!*told.watch_away().borrow());
        told.set_trouble(Some("it does not answer".to_owned()));
        assert!(*told.watch_away().borrow());

        let set = Master::new(Some("s:10912".into()));
        assert_eq!(set.places(), places("s:10912", "s:10911"));
        set.heard(&answer("m:2", "m:1"), "own:1");
        assert_eq!(set.places(), places("s:10912", "m:1"));
    }
}
