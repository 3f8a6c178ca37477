//! Admission control for appends (`RunningFlags` of RocketMQ 4.9.8). The gate is *shut* while the store refuses
//! messages for any reason. *Closed* is narrower: the store has been stopped.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use crate::error::{AppendError, Refusal};

/// Holds the current reasons for refusing messages. While there is none, a check costs one atomic load.
#[derive(Debug, Default)]
pub struct Gate {
    is_refusing: AtomicBool,
    reasons: RwLock<Reasons>,
    fence: OnceLock<Fence>,
}

/// Keeps all messages out of the log while a cluster at a second site takes over, even the delayed messages that the
/// broker itself appends when they are due. The broker shares the flag `is_up`, so a change takes effect at once.
#[derive(Debug)]
struct Fence {
    is_up: Arc<AtomicBool>,
    refusal: Arc<Refusal>,
}

#[derive(Debug, Default)]
struct Reasons {
    is_store_closed: bool,
    slave: Option<Arc<Refusal>>,
    too_few_replicas: Option<Arc<Refusal>>,
    fatal_failure: Option<Arc<Refusal>>,
    disk_full: Option<Arc<Refusal>>,
    dispatch_failure: Option<Arc<Refusal>>,
    disk_hung: Option<Arc<Refusal>>,
}

/// Why the gate is shut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shut {
    /// A write, a sync or the dispatch has failed, or the disk hangs.
    Failure,
    Slave,
    /// Too few slaves would get a copy of a message.
    FewCopies,
    /// A disk is above its usage limit.
    DiskFull,
}

impl Reasons {
    fn highest_priority_with_kind(&self) -> Option<(Shut, &Arc<Refusal>)> {
        let by_priority = [
            (Shut::Failure, &self.fatal_failure),
            (Shut::Slave, &self.slave),
            (Shut::FewCopies, &self.too_few_replicas),
            (Shut::Failure, &self.disk_hung),
            (Shut::DiskFull, &self.disk_full),
            (Shut::Failure, &self.dispatch_failure),
        ];
        by_priority
            .into_iter()
            .find_map(|(kind, refusal)| Some((kind, refusal.as_ref()?)))
    }

    fn highest_priority(&self) -> Option<&Arc<Refusal>> {
        self.highest_priority_with_kind()
            .map(|(_, refusal)| refusal)
    }
}

impl Gate {
    /// Refuses messages until a restart, because after a failed write or sync it is unknown what is on disk. Only the
    /// first reason is kept.
    pub fn fail(&self, path: &Path, reason: impl Into<String>) -> Arc<Refusal> {
        let refusal = Refusal {
            path: path.to_owned(),
            reason: reason.into(),
            until_restart: true,
        };
        let mut reasons = self.reasons.write();
        let first_refusal = Arc::clone(reasons.fatal_failure.get_or_insert_with(|| {
            tracing::error!(%refusal, "the store refuses messages until it is restarted");
            Arc::new(refusal)
        }));
        self.refresh_is_refusing(&reasons);
        first_refusal
    }

    /// Shuts the gate while a disk is too full. `None` opens it again.
    pub fn set_disk_full(&self, refusal: Option<Refusal>) {
        let mut reasons = self.reasons.write();
        reasons.disk_full = refusal.map(Arc::new);
        self.refresh_is_refusing(&reasons);
    }

    pub(crate) fn set_disk_hung(&self, refusal: Option<Refusal>) {
        let mut reasons = self.reasons.write();
        reasons.disk_hung = refusal.map(Arc::new);
        self.refresh_is_refusing(&reasons);
    }

    /// Shuts the gate while messages cannot be dispatched, because no consumer could read them. `None` opens it again.
    pub fn set_dispatch_trouble(&self, refusal: Option<Arc<Refusal>>) {
        let mut reasons = self.reasons.write();
        reasons.dispatch_failure = refusal;
        self.refresh_is_refusing(&reasons);
    }

    /// Shuts the gate for producers, because a slave gets its log from its master.
    pub fn set_slave(&self, refusal: Option<Refusal>) {
        let mut reasons = self.reasons.write();
        reasons.slave = refusal.map(Arc::new);
        self.refresh_is_refusing(&reasons);
    }

    /// Shuts the gate while too few slaves would get a copy of a message. `None` opens it again.
    pub fn set_few_copies(&self, refusal: Option<Refusal>) {
        let mut reasons = self.reasons.write();
        reasons.too_few_replicas = refusal.map(Arc::new);
        self.refresh_is_refusing(&reasons);
    }

    pub(crate) fn install_fence(&self, is_up: Arc<AtomicBool>, refusal: Refusal) {
        let refusal = Arc::new(refusal);
        let _ = self.fence.set(Fence { is_up, refusal });
    }

    pub(crate) fn check_fence(&self) -> Result<(), AppendError> {
        match self.fence.get() {
            Some(fence) if fence.is_up.load(Ordering::Acquire) => {
                Err(AppendError::Refused(Arc::clone(&fence.refusal)))
            }
            _ => Ok(()),
        }
    }

    /// Whether `refusal` came from the fence, which keeps messages out of the log while a second site takes over. The
    /// fence may have been lifted since.
    pub(crate) fn is_from_fence(&self, refusal: &Arc<Refusal>) -> bool {
        let fence = self.fence.get();
        fence.is_some_and(|fence| Arc::ptr_eq(&fence.refusal, refusal))
    }

    /// Shuts the gate permanently, because the store is closing.
    pub fn close(&self) {
        let mut reasons = self.reasons.write();
        reasons.is_store_closed = true;
        self.refresh_is_refusing(&reasons);
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.reasons.read().is_store_closed
    }

    /// Why messages are refused, if there is a reason other than closing.
    #[must_use]
    pub fn refusal(&self) -> Option<Arc<Refusal>> {
        self.reasons.read().highest_priority().cloned()
    }

    /// As [`Gate::refusal`], together with the kind of the reason. Does not change the gate.
    #[must_use]
    pub fn shut(&self) -> Option<(Shut, Arc<Refusal>)> {
        let reasons = self.reasons.read();
        let (kind, refusal) = reasons.highest_priority_with_kind()?;
        Some((kind, Arc::clone(refusal)))
    }

    /// The failure that requires a restart.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<Refusal>> {
        self.reasons.read().fatal_failure.clone()
    }

    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.reasons.read().disk_full.is_some()
    }

    /// Whether the store itself cannot write, as master or as slave, because of a failed write or sync, a full disk, or
    /// a failure to fill the consume queues.
    #[must_use]
    pub fn cannot_write(&self) -> bool {
        let reasons = self.reasons.read();
        reasons.fatal_failure.is_some()
            || reasons.disk_full.is_some()
            || reasons.dispatch_failure.is_some()
    }

    /// Whether a producer's message may be appended.
    ///
    /// # Errors
    /// [`AppendError::Closed`] or [`AppendError::Refused`].
    pub fn check(&self) -> Result<(), AppendError> {
        if !self.is_refusing.load(Ordering::Acquire) {
            return Ok(());
        }
        let reasons = self.reasons.read();
        if reasons.is_store_closed {
            return Err(AppendError::Closed);
        }
        reasons.highest_priority().map_or(Ok(()), |refusal| {
            Err(AppendError::Refused(Arc::clone(refusal)))
        })
    }

    /// Whether a record of the journal may be appended. Only a closed or failed store, or a slave, refuses it.
    /// Consumers must be able to commit offsets even while producers are refused, as on a full disk.
    ///
    /// # Errors
    /// [`AppendError::Closed`] or [`AppendError::Refused`].
    pub fn check_journal(&self) -> Result<(), AppendError> {
        self.check_replica()?;
        let slave = self.reasons.read().slave.clone();
        slave.map_or(Ok(()), |refusal| Err(AppendError::Refused(refusal)))
    }

    /// Whether a slave may append data replicated from its master. Only a closed or failed store refuses it.
    ///
    /// # Errors
    /// [`AppendError::Closed`] or [`AppendError::Refused`].
    pub fn check_replica(&self) -> Result<(), AppendError> {
        let reasons = self.reasons.read();
        if reasons.is_store_closed {
            return Err(AppendError::Closed);
        }
        reasons.fatal_failure.as_ref().map_or(Ok(()), |refusal| {
            Err(AppendError::Refused(Arc::clone(refusal)))
        })
    }

    fn refresh_is_refusing(&self, reasons: &Reasons) {
        self.is_refusing.store(
            reasons.is_store_closed || reasons.highest_priority().is_some(),
            Ordering::Release,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Refusal {
        Refusal {
            path: "/d".into(),
            reason: "91 % used".into(),
            until_restart: false,
        }
    }

    #[test]
    fn a_full_disk_shuts_the_gate_until_there_is_room_and_a_failure_until_restart() {
        let gate = Gate::default();
        assert_eq!(gate.check(), Ok(()));
        gate.set_disk_full(Some(full()));
        assert_eq!(gate.check(), Err(AppendError::Refused(Arc::new(full()))));
        gate.set_disk_full(None);
        assert_eq!(gate.check(), Ok(()));
        gate.fail(Path::new("/f"), "sync failed: EIO");
        gate.fail(Path::new("/g"), "later");
        gate.set_disk_full(None);
        let AppendError::Refused(refusal) = gate.check().unwrap_err() else {
            panic!()
        };
        assert_eq!(refusal.to_string(), "/f: sync failed: EIO");
    }

    #[test]
    fn a_slave_accepts_data_of_its_master_but_no_messages() {
        let gate = Gate::default();
        gate.set_slave(Some(Refusal {
            path: "/s".into(),
            reason: "brokerRole=SLAVE".into(),
            until_restart: true,
        }));
        assert!(gate.check().is_err());
        assert_eq!(gate.check_replica(), Ok(()));
        gate.close();
        assert_eq!(
            (gate.check(), gate.check_replica()),
            (Err(AppendError::Closed), Err(AppendError::Closed))
        );
    }
}
