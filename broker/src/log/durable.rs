//! A change is appended, and then waits for the disk and for slaves as `flushDiskType` and `brokerRole` say. No request that changes
//! anything is answered with 0 before that.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, FlushOutcome, PhysicalOffset};
use tokio::time::Instant;

use crate::base::Refusal;
use crate::config::{BrokerConfig, BrokerRole, FlushDiskType};

use super::Log;

/// What records that were just appended wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    pub(crate) disk: bool,
    /// How long they wait for slaves. `None`: they do not.
    slaves_until: Option<Instant>,
    /// They should wait for a slave, but there is none.
    pub(crate) lacks_slave: bool,
}

impl Awaited {
    /// Whether there is anything to wait for.
    pub(crate) fn any(&self) -> bool {
        self.disk || self.slaves_until.is_some()
    }
}

/// The end of a wait: `SUCCESS`, `FLUSH_DISK_TIMEOUT` or `FLUSH_SLAVE_TIMEOUT`. An error: the disk has failed.
pub(crate) type Waited = Result<i32, Refusal>;

impl Log {
    /// What records wait for whose append began at `begun`.
    pub(crate) fn awaited(&self, config: &BrokerConfig, begun: Instant) -> Awaited {
        let keys = &config.store;
        let is_copied = keys.broker_role == BrokerRole::SyncMaster;
        let has_slave = is_copied
            && self.slaves.are_near(
                self.store.log().max_offset().get(),
                keys.ha_slave_fallbehind_max,
            );
        // Such a master takes nothing without a slave, so it has just stepped down. The wait fails at once.
        let is_replaced =
            is_copied && !has_slave && keys.enable_controller_mode && keys.min_in_sync_replicas > 1;
        let timeout = Duration::from_millis(keys.slave_timeout.max(0) as u64);
        Awaited {
            disk: keys.flush_disk_type == FlushDiskType::SyncFlush,
            slaves_until: has_slave
                .then(|| begun + timeout)
                .or(is_replaced.then_some(begun)),
            lacks_slave: is_copied && !has_slave && !is_replaced,
        }
    }

    /// Calls `then` when the log is on disk and on the slaves up to `end`, as far as that is awaited. A result about slaves
    /// replaces one about the disk.
    pub(crate) fn when_durable(
        self: &Arc<Self>,
        end: i64,
        awaited: Awaited,
        then: impl FnOnce(&Self, Waited) + Send + 'static,
    ) {
        let log = self.clone();
        let for_slaves = move |waited: Waited| match (waited, awaited.slaves_until) {
            (Ok(code), Some(deadline)) => {
                let waiter = log.clone();
                let waiter = move |in_time| {
                    then(
                        &waiter,
                        Ok(if in_time {
                            code
                        } else {
                            response::FLUSH_SLAVE_TIMEOUT
                        }),
                    )
                };
                log.slaves.wait(end, deadline, Box::new(waiter));
            }
            (waited, _) => then(&log, waited),
        };
        if !awaited.disk {
            return for_slaves(Ok(response::SUCCESS));
        }
        let waiter = move |outcome: FlushOutcome| {
            for_slaves(match outcome {
                FlushOutcome::Flushed => Ok(response::SUCCESS),
                FlushOutcome::TimedOut => Ok(response::FLUSH_DISK_TIMEOUT),
                FlushOutcome::Failed(cause) => Err(Refusal::unavailable(
                    RefusalKind::StoreFailed,
                    AppendError::Refused(cause),
                )),
            });
        };
        self.store
            .wait_flushed(PhysicalOffset(end), Box::new(waiter));
    }

    /// Stock producers take a slave's timeout for a success. Where a failover may lose the message, they get an error, and send it again.
    pub(crate) fn for_producer(&self, waited: Waited) -> Waited {
        let code = waited?;
        let keys = &self.config.get().store;
        let may_be_lost = || keys.min_in_sync_replicas > 1 || self.refuse_changes().is_err();
        if code == response::FLUSH_SLAVE_TIMEOUT && keys.enable_controller_mode && may_be_lost() {
            let why = "the slaves have not confirmed the message, so a failover may lose it: send it again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, why));
        }
        Ok(code)
    }

    /// To be called before a change whose answer waits for it.
    pub(crate) fn begin_change(&self) -> Durability {
        Durability {
            config: self.config.to_arc(),
            is_synced: false,
            needs_slave: true,
        }
    }
}

/// How safe a change other than a send must be before it is answered. It keeps the role from before the change: a master that
/// steps down in between must not answer as if it needed no slaves.
#[derive(Clone)]
pub(crate) struct Durability {
    config: Arc<BrokerConfig>,
    is_synced: bool,
    needs_slave: bool,
}

impl Durability {
    /// Also with `ASYNC_FLUSH` it is on disk.
    pub(crate) fn synced(self) -> Self {
        Self {
            is_synced: true,
            ..self
        }
    }

    /// For a change that ends at this offset of the log.
    pub(crate) fn until(self, end: i64) -> PendingChange {
        PendingChange(Some((self, end)))
    }

    /// A `SYNC_MASTER` that may accept messages without a slave answers with 0 then. For what consumers cannot go on without.
    pub(crate) fn allow_without_slave(self) -> Self {
        Self {
            needs_slave: false,
            ..self
        }
    }

    /// Whether an appended change may be answered at once.
    pub(crate) fn is_met(&self, log: &Log) -> bool {
        let awaited = self.awaited(log);
        !awaited.any() && !awaited.lacks_slave && !self.config.is_slave()
    }

    /// Whether it needs a slave, and there is none.
    pub(crate) fn lacks_slave(&self, log: &Log) -> bool {
        self.awaited(log).lacks_slave
    }

    fn awaited(&self, log: &Log) -> Awaited {
        let awaited = log.awaited(&self.config, Instant::now());
        Awaited {
            disk: awaited.disk || self.is_synced,
            lacks_slave: awaited.lacks_slave && (self.needs_slave || log.config.get().is_slave()),
            ..awaited
        }
    }

    /// Returns when the log is durable up to `end`, or with the reason why that is not known.
    pub(crate) async fn wait(&self, log: &Arc<Log>, end: i64) -> Result<(), Refusal> {
        if self.config.is_slave() {
            let why = "This broker became master while it made the change: try again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, why));
        }
        let awaited = self.awaited(log);
        let (done, waited) = tokio::sync::oneshot::channel();
        log.when_durable(end, awaited, |_, waited| _ = done.send(waited));
        let closed = |_| Refusal::unavailable(RefusalKind::Stopping, AppendError::Closed);
        verdict(waited.await.map_err(closed)??, awaited)
    }
}

/// A change that is appended. It may be answered when it is durable.
#[must_use = "the answer has to wait for it"]
pub(crate) struct PendingChange(Option<(Durability, i64)>);

impl PendingChange {
    /// Nothing was changed.
    pub(crate) const NONE: Self = Self(None);

    /// Whether it may be answered at once.
    pub(crate) fn is_durable(&self, log: &Log) -> bool {
        self.0
            .as_ref()
            .is_none_or(|(durability, _)| durability.is_met(log))
    }

    /// Returns when it is durable, or with the reason why that is not known.
    pub(crate) async fn wait(&self, log: &Arc<Log>) -> Result<(), Refusal> {
        match &self.0 {
            Some((durability, end)) => durability.wait(log, *end).await,
            None => Ok(()),
        }
    }
}

fn verdict(code: i32, awaited: Awaited) -> Result<(), Refusal> {
    let (code, kind, why) = match code {
        response::SUCCESS if !awaited.lacks_slave => return Ok(()),
        response::SUCCESS => (
            response::SLAVE_NOT_AVAILABLE,
            RefusalKind::NoSlave,
            "no slave is in sync (brokerRole=SYNC_MASTER)",
        ),
        response::FLUSH_DISK_TIMEOUT => (
            code,
            RefusalKind::Unconfirmed,
            "its disk did not confirm it within syncFlushTimeout",
        ),
        _ => (
            code,
            RefusalKind::Unconfirmed,
            "its slaves did not confirm it within slaveTimeout",
        ),
    };
    let remark = format!(
        "the master has made the change, but {why}: the change is lost if the master is lost now"
    );
    Err(Refusal::new(code, remark).of_kind(kind))
}
