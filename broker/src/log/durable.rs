//! Waits until an appended message or metadata change is durable: fsynced and replicated to slaves, as far as
//! `flushDiskType` and `brokerRole` require. Only then is its request answered with `SUCCESS`.
//!
//! A send computes a `DurabilityWait` and passes it to `when_durable`. Any other change first captures a `Durability`,
//! then appends, and then waits, either directly or through a `PendingChange`.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, FlushOutcome, PhysicalOffset};
use tokio::time::Instant;

use crate::base::Refusal;
use crate::config::{BrokerConfig, BrokerRole, FlushDiskType};

use super::Log;

/// What must happen before newly appended records are durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DurabilityWait {
    pub(crate) needs_fsync: bool,
    /// `None` if the records do not wait for slaves.
    slave_deadline: Option<Instant>,
    /// Replication is required, but no slave is available.
    pub(crate) lacks_slave: bool,
}

impl DurabilityWait {
    pub(crate) fn must_wait(&self) -> bool {
        self.needs_fsync || self.slave_deadline.is_some()
    }
}

/// `SUCCESS`, `FLUSH_DISK_TIMEOUT` or `FLUSH_SLAVE_TIMEOUT`, or an error if the disk has failed.
pub(crate) type WaitOutcome = Result<i32, Refusal>;

impl Log {
    /// `started` is when the append began.
    pub(crate) fn required_wait(&self, config: &BrokerConfig, started: Instant) -> DurabilityWait {
        let store_config = &config.store;
        let needs_replication = store_config.broker_role == BrokerRole::SyncMaster;
        let has_slave = needs_replication
            && self.slaves.can_replicate(
                self.store.log().max_offset().get(),
                store_config.ha_slave_fallbehind_max,
            );
        // An elected master with `minInSyncReplicas` above 1 accepts no append without a slave. If it has no slave
        // right after an append, it must have just stepped down, and the wait has to fail.
        let has_stepped_down = needs_replication
            && !has_slave
            && store_config.enable_controller_mode
            && store_config.min_in_sync_replicas > 1;
        let timeout = Duration::from_millis(store_config.slave_timeout.max(0) as u64);
        DurabilityWait {
            needs_fsync: store_config.flush_disk_type == FlushDiskType::SyncFlush,
            // After a step-down, the deadline has already passed, so the wait fails at once.
            slave_deadline: has_slave
                .then(|| started + timeout)
                .or(has_stepped_down.then_some(started)),
            lacks_slave: needs_replication && !has_slave && !has_stepped_down,
        }
    }

    /// Calls `on_done` when the log up to `end` is on disk and on the slaves, as far as `required` demands. If both
    /// waits time out, the slave timeout is reported.
    pub(crate) fn when_durable(
        self: &Arc<Self>,
        end: i64,
        required: DurabilityWait,
        on_done: impl FnOnce(&Self, WaitOutcome) + Send + 'static,
    ) {
        let log = self.clone();
        let wait_for_slaves = move |result: WaitOutcome| match (result, required.slave_deadline) {
            (Ok(code), Some(deadline)) => {
                let log_for_callback = log.clone();
                let on_replicated = move |in_time| {
                    on_done(
                        &log_for_callback,
                        Ok(if in_time {
                            code
                        } else {
                            response::FLUSH_SLAVE_TIMEOUT
                        }),
                    )
                };
                log.slaves.wait(end, deadline, Box::new(on_replicated));
            }
            (result, _) => on_done(&log, result),
        };
        if !required.needs_fsync {
            return wait_for_slaves(Ok(response::SUCCESS));
        }
        let on_flushed = move |outcome: FlushOutcome| {
            wait_for_slaves(match outcome {
                FlushOutcome::Flushed => Ok(response::SUCCESS),
                FlushOutcome::TimedOut => Ok(response::FLUSH_DISK_TIMEOUT),
                FlushOutcome::Failed(cause) => Err(Refusal::unavailable(
                    RefusalKind::StoreFailed,
                    AppendError::Refused(cause),
                )),
            });
        };
        self.store
            .wait_flushed(PhysicalOffset(end), Box::new(on_flushed));
    }

    /// Turns a timeout into an error if a power cut or a failover may lose the message. RocketMQ producers would treat
    /// the timeout as a success, whereas an error makes them resend.
    pub(crate) fn outcome_for_producer(&self, result: WaitOutcome) -> WaitOutcome {
        let code = result?;
        // An operator who has chosen `SYNC_FLUSH` gets RocketMQ's status. Other applications do not look for it.
        if code == response::FLUSH_DISK_TIMEOUT && !self.config.is_given("flushDiskType") {
            let reason = "the disk has not confirmed the message within syncFlushTimeout, so a power cut may lose it: \
                          send it again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, reason));
        }
        let store_config = &self.config.get().store;
        let may_be_lost =
            || store_config.min_in_sync_replicas > 1 || self.check_changes_allowed().is_err();
        if code == response::FLUSH_SLAVE_TIMEOUT
            && store_config.enable_controller_mode
            && may_be_lost()
        {
            let reason = "the slaves have not confirmed the message, so a failover may lose it: send it again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, reason));
        }
        Ok(code)
    }

    /// Call this before making a change whose answer waits for durability.
    pub(crate) fn capture_durability(&self) -> Durability {
        Durability {
            config: self.config.to_arc(),
            forces_fsync: false,
            needs_slave: true,
        }
    }
}

/// The durability requirements of a change other than a send. They come from the configuration before the change,
/// because a master that becomes a slave meanwhile must still wait for replication.
#[derive(Clone)]
pub(crate) struct Durability {
    config: Arc<BrokerConfig>,
    forces_fsync: bool,
    needs_slave: bool,
}

impl Durability {
    /// Requires an fsync even with `ASYNC_FLUSH`.
    pub(crate) fn with_forced_fsync(self) -> Self {
        Self {
            forces_fsync: true,
            ..self
        }
    }

    pub(crate) fn for_change_ending_at(self, end: i64) -> PendingChange {
        PendingChange(Some((self, end)))
    }

    /// Lets the change succeed if no slave is available, provided that this `SYNC_MASTER` is allowed to work alone.
    /// Meant for changes without which consumers cannot continue.
    pub(crate) fn allow_without_slave(self) -> Self {
        Self {
            needs_slave: false,
            ..self
        }
    }

    pub(crate) fn needs_no_wait(&self, log: &Log) -> bool {
        let required = self.required_wait(log);
        !required.must_wait() && !required.lacks_slave && !self.config.is_slave()
    }

    pub(crate) fn lacks_slave(&self, log: &Log) -> bool {
        self.required_wait(log).lacks_slave
    }

    fn required_wait(&self, log: &Log) -> DurabilityWait {
        let required = log.required_wait(&self.config, Instant::now());
        DurabilityWait {
            needs_fsync: required.needs_fsync || self.forces_fsync,
            // `allow_without_slave` does not apply if this broker has been demoted meanwhile.
            lacks_slave: required.lacks_slave && (self.needs_slave || log.config.get().is_slave()),
            ..required
        }
    }

    /// Waits until the log is durable up to `end`. Fails if that cannot be confirmed.
    pub(crate) async fn wait(&self, log: &Arc<Log>, end: i64) -> Result<(), Refusal> {
        // This broker was a slave when the requirements were captured, and became master before the append. A slave's
        // configuration has no requirements for replication, so the change cannot be confirmed.
        if self.config.is_slave() {
            let reason = "This broker became master while it made the change: try again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, reason));
        }
        let required = self.required_wait(log);
        let (done, result) = tokio::sync::oneshot::channel();
        log.when_durable(end, required, |_, result| _ = done.send(result));
        let closed = |_| Refusal::unavailable(RefusalKind::Stopping, AppendError::Closed);
        refuse_unless_durable(result.await.map_err(closed)??, required)
    }
}

/// A change that is appended, but may not be durable yet. Holds its requirements and the log offset at which it ends.
#[must_use = "the answer has to wait for it"]
pub(crate) struct PendingChange(Option<(Durability, i64)>);

impl PendingChange {
    /// Nothing was changed.
    pub(crate) const NONE: Self = Self(None);

    pub(crate) fn is_durable(&self, log: &Log) -> bool {
        self.0
            .as_ref()
            .is_none_or(|(durability, _)| durability.needs_no_wait(log))
    }

    pub(crate) async fn wait(&self, log: &Arc<Log>) -> Result<(), Refusal> {
        match &self.0 {
            Some((durability, end)) => durability.wait(log, *end).await,
            None => Ok(()),
        }
    }
}

fn refuse_unless_durable(code: i32, required: DurabilityWait) -> Result<(), Refusal> {
    let (code, kind, reason) = match code {
        response::SUCCESS if !required.lacks_slave => return Ok(()),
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
        "the master has made the change, but {reason}: the change is lost if the master is lost now"
    );
    Err(Refusal::new(code, remark).with_kind(kind))
}
