//! The one way into the log, for producers and for the broker itself: append, then wait for the disk and for slaves as
//! `flushDiskType` and `brokerRole` say. No request that changes anything is answered with 0 before that.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{
    AppendError, AppendMessage, AppendOutcome, Appended, Author, FlushOutcome, LogRead,
    PhysicalOffset, Shut, Store, StoreError,
};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::broker::Broker;
use crate::config::{BrokerConfig, BrokerRole, FlushDiskType};
use crate::refusal::Refusal;

/// Runs work that may wait for the disk or for a lock. If this is a thread of the runtime, its tasks move to another one.
pub(crate) fn may_block<R>(work: impl FnOnce() -> R) -> R {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Bytes of one file of the log, also if they are not confirmed yet. `None` if the log does not have them. May wait for the disk.
pub(crate) fn read_bytes(store: &Store, place: Range<i64>) -> Result<Option<Bytes>, StoreError> {
    let (at, len) = (
        PhysicalOffset(place.start),
        (place.end - place.start) as usize,
    );
    Ok(match store.log().read(at, len, true)? {
        LogRead::Found(bytes) => Some(bytes),
        LogRead::WouldWait | LogRead::Absent => None,
    })
}

/// Appends messages of the broker itself. Waits on this thread if the log has no room yet.
pub(crate) fn append(
    store: &Store,
    author: Author<'_>,
    messages: &[AppendMessage<'_>],
) -> Vec<AppendOutcome> {
    let (log, mut outcomes) = (store.log_store(), Vec::with_capacity(messages.len()));
    if let Appended::Waiting(_) = log.append_as(author, messages, &mut outcomes) {
        let rest = messages.get(outcomes.len()..).unwrap_or_default();
        may_block(|| log.append_blocking_as(author, rest, &mut outcomes));
    }
    outcomes
}

/// As [`append`], for one message.
pub(crate) fn append_one(
    store: &Store,
    author: Author<'_>,
    message: AppendMessage<'_>,
) -> AppendOutcome {
    append(store, author, &[message])
        .pop()
        .unwrap_or(Err(AppendError::Closed))
}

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

impl Broker {
    /// What records wait for whose append began at `begun`.
    pub(crate) fn awaited(&self, config: &BrokerConfig, begun: Instant) -> Awaited {
        let keys = &config.store;
        let is_copied = keys.broker_role == BrokerRole::SyncMaster;
        let has_slave = is_copied
            && self.slaves.are_near(
                self.store.log().max_offset().get(),
                keys.ha_slave_fallbehind_max,
            );
        Awaited {
            disk: keys.flush_disk_type == FlushDiskType::SyncFlush,
            slaves_until: has_slave
                .then(|| begun + Duration::from_millis(keys.slave_timeout.max(0) as u64)),
            lacks_slave: is_copied && !has_slave,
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
        let broker = self.clone();
        let for_slaves = move |waited: Waited| match (waited, awaited.slaves_until) {
            (Ok(code), Some(deadline)) => {
                let waiter = broker.clone();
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
                broker.slaves.wait(end, deadline, Box::new(waiter));
            }
            (waited, _) => then(&broker, waited),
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

    /// To be called before a change whose answer waits for it.
    pub(crate) fn begin_change(&self) -> Durability {
        Durability {
            config: self.config.to_arc(),
            is_synced: false,
            needs_slave: true,
        }
    }

    /// Refuses a change that could not become durable. A full disk is no reason: the journal has room of its own.
    pub(crate) fn refuse_changes(&self) -> Result<(), Refusal> {
        match self.store.log_store().gate().shut() {
            Some((Shut::Slave | Shut::FewCopies, why)) => {
                Err(Refusal::of_store(&self.store, &AppendError::Refused(why)))
            }
            _ => Ok(()),
        }
    }

    /// Refuses while the store takes no messages from producers.
    pub(crate) fn refuse_messages(&self) -> Result<(), Refusal> {
        let gate = self.store.log_store().gate();
        gate.check()
            .map_err(|error| Refusal::of_store(&self.store, &error))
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

    /// A `SYNC_MASTER` that may accept messages without a slave answers with 0 then. For what consumers cannot go on without.
    pub(crate) fn even_alone(self) -> Self {
        Self {
            needs_slave: false,
            ..self
        }
    }

    /// Whether an appended change may be answered at once.
    pub(crate) fn is_met(&self, broker: &Broker) -> bool {
        let awaited = self.awaited(broker);
        !awaited.any() && !awaited.lacks_slave && !self.config.is_slave()
    }

    /// Whether it needs a slave, and there is none.
    pub(crate) fn lacks_slave(&self, broker: &Broker) -> bool {
        self.awaited(broker).lacks_slave
    }

    fn awaited(&self, broker: &Broker) -> Awaited {
        let awaited = broker.awaited(&self.config, Instant::now());
        Awaited {
            disk: awaited.disk || self.is_synced,
            lacks_slave: awaited.lacks_slave
                && (self.needs_slave || broker.config.get().is_slave()),
            ..awaited
        }
    }

    /// Returns when the log is durable up to `end`, or with the reason why that is not known.
    pub(crate) async fn wait(&self, broker: &Arc<Broker>, end: i64) -> Result<(), Refusal> {
        if self.config.is_slave() {
            let why = "This broker became master while it made the change: try again";
            return Err(Refusal::unavailable(RefusalKind::Unconfirmed, why));
        }
        let (awaited, (done, waited)) = (self.awaited(broker), tokio::sync::oneshot::channel());
        broker.when_durable(end, awaited, |_, waited| _ = done.send(waited));
        let closed = |_| Refusal::unavailable(RefusalKind::Stopping, AppendError::Closed);
        verdict(waited.await.map_err(closed)??, awaited)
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
