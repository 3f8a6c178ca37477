//! No member truncates what it knows to be confirmed, unless an operator or an `ASYNC_MASTER` has chosen that loss.
//!
//! A master lacks confirmed records if its disk, or the Raft log that elected it, has gone back in time. Its slaves then keep their
//! logs and tell it so. The master restarts as after a power cut: the name servers elect another member, or a master with a configured
//! role copies the records back. If the master has confirmed other records at these offsets, the slaves wait for an operator.

use std::net::SocketAddr;

use minimq_protocol::internal::epoch::generation;
use minimq_store::internal::{self, Aside};
use minimq_store::{Epoch, PhysicalOffset};

use crate::config::BrokerRole;

use super::Replication;
use super::copy::CopyError;
use super::follow::record_start;
use super::frame::MasterLog;

/// What a slave may truncate to follow one master. The default is for a RocketMQ master, which confirms nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CutPolicy {
    /// The slave keeps its log below this offset.
    protected_end: i64,
    /// Messages below this offset may have been acknowledged, so their loss raises an alarm.
    acknowledged_end: i64,
}

/// What the policy needs to know about the slave.
#[derive(Clone, Copy, Debug)]
struct SlaveState {
    confirmed: i64,
    /// The newest epoch of its log. `None`: it has never copied a master, or has lost its epochs.
    epoch: Option<i64>,
    is_elected: bool,
    /// Whether a `SYNC_MASTER` with this slave's keys goes on alone after a power cut has removed acknowledged messages.
    master_may_go_on_alone: bool,
}

impl CutPolicy {
    fn new(slave: SlaveState, master_role: Option<BrokerRole>, master_epoch: i64) -> Self {
        let is_overridden = slave
            .epoch
            .is_some_and(|own| generation(master_epoch) > generation(own));
        let promises_copies = slave.is_elected || master_role == Some(BrokerRole::SyncMaster);
        // Such a master has forgotten an epoch, so records may be confirmed although the slave has not learnt that yet.
        let reuses_epoch = slave.epoch.is_some_and(|own| own >= master_epoch);
        let protected_end = if is_overridden || !promises_copies {
            0
        } else if reuses_epoch {
            i64::MAX
        } else {
            slave.confirmed
        };
        let may_lose_unconfirmed = match master_role {
            Some(BrokerRole::AsyncMaster) => true,
            Some(_) => slave.master_may_go_on_alone && !is_overridden,
            None => false,
        };
        Self {
            protected_end,
            acknowledged_end: if may_lose_unconfirmed {
                i64::MAX
            } else {
                slave.confirmed
            },
        }
    }

    pub(super) fn forbids_cut_at(self, offset: i64) -> bool {
        offset < self.protected_end
    }

    /// How the records from `offset` on are saved.
    pub(super) fn kind_of_copy(self, offset: i64) -> Aside {
        if offset < self.acknowledged_end {
            Aside::Stranded
        } else {
            Aside::Plain
        }
    }
}

impl Replication {
    /// The slave's side.
    pub(super) fn cut_policy(&self, master: &MasterLog) -> CutPolicy {
        let newest = |epochs: &[Epoch]| epochs.last().map(|epoch| epoch.number);
        let log_store = self.store.log_store();
        let is_elected = self.role.is_elected();
        let slave = SlaveState {
            confirmed: internal::confirmed(&self.store),
            epoch: log_store.epochs().and_then(|own| newest(&own.epochs)),
            is_elected,
            master_may_go_on_alone: !is_elected
                && self.config.get().store.min_in_sync_replicas <= 1
                && !log_store.is_sync_flush(),
        };
        let master_epoch = newest(&master.epochs).unwrap_or(0);
        CutPolicy::new(slave, master.journaling_role, master_epoch)
    }

    /// The master's side: the slave at `peer` has confirmed records from offset `at` on that this log lacks. Waits for the disk.
    pub(super) fn yield_to_slave(&self, peer: SocketAddr, at: i64) {
        let Ok(_one_at_a_time) = self.offers.restoring.try_lock() else {
            return;
        };
        if self.start_again.is_cancelled() || at > self.log.end() {
            return;
        }
        let problem = format!(
            "this master lacks the confirmed messages that the slave at {peer} has from offset {at} on, as after a restore of its disk"
        );
        if self.has_confirmed_beyond(at) {
            if self.slaves.tells(peer) {
                tracing::error!(
                    "{problem}. It has confirmed other messages since, so it goes on without that slave: see the slave's health"
                );
            }
            return;
        }
        tracing::error!("{problem}. It restarts, and gets them from a member that has them");
        // An error means that a preallocated file could not be removed, which does no harm.
        let _ = self.store.log_store().stop_appends();
        self.slaves.end_all();
        // Another slave may have acknowledged more before its connection ended.
        if !self.has_confirmed_beyond(at)
            && let Err(error) = self.mark_log_as_lost_from(at)
        {
            tracing::error!(%error, "cannot record that this log lacks confirmed messages");
        }
        self.start_again.cancel();
    }

    fn has_confirmed_beyond(&self, offset: i64) -> bool {
        let visible_end = self.slaves.limit().unwrap_or_else(|| self.log.end());
        visible_end.max(internal::confirmed(&self.store)) > offset
    }

    /// Without the cut, the unconfirmed records of this master's newer epoch would make its log rank above the complete one.
    fn mark_log_as_lost_from(&self, at: i64) -> Result<(), CopyError> {
        let log_store = self.store.log_store();
        log_store.update_epochs(|own| own.intact = false)?;
        if let Some(users) = &self.users {
            users.log_is_lost_from(at);
        }
        if at < self.log.end() {
            let point = PhysicalOffset(record_start(&self.store, at)?);
            internal::cut_log(&self.store, point, Aside::Plain)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::internal::epoch::next_generation;

    use super::*;

    const SYNC: Option<BrokerRole> = Some(BrokerRole::SyncMaster);
    const ASYNC: Option<BrokerRole> = Some(BrokerRole::AsyncMaster);
    const ELECTED: SlaveState = SlaveState {
        confirmed: 500,
        epoch: Some(7),
        is_elected: true,
        master_may_go_on_alone: false,
    };
    const CONFIGURED: SlaveState = SlaveState {
        is_elected: false,
        ..ELECTED
    };

    /// What happens to a cut below the confirmed offset, and to one at that offset. `None`: it is forbidden.
    fn cuts(slave: SlaveState, role: Option<BrokerRole>, epoch: i64) -> [Option<Aside>; 2] {
        let policy = CutPolicy::new(slave, role, epoch);
        [499, 500].map(|at| (!policy.forbids_cut_at(at)).then(|| policy.kind_of_copy(at)))
    }

    #[test]
    fn an_ordinary_successor_costs_only_unconfirmed_records() {
        let without_epochs = SlaveState {
            epoch: None,
            ..ELECTED
        };
        for slave in [ELECTED, CONFIGURED, without_epochs] {
            assert_eq!(cuts(slave, SYNC, 8), [None, Some(Aside::Plain)]);
        }
        assert_eq!(cuts(without_epochs, SYNC, next_generation(7))[0], None);
    }

    #[test]
    fn a_master_that_reuses_an_epoch_costs_nothing() {
        for epoch in [6, 7] {
            assert_eq!(cuts(ELECTED, SYNC, epoch), [None, None]);
        }
    }

    #[test]
    fn a_chosen_loss_raises_the_alarm() {
        let (alarm, forced) = (Some(Aside::Stranded), next_generation(7));
        for slave in [ELECTED, CONFIGURED] {
            assert_eq!(cuts(slave, SYNC, forced + 2), [alarm, Some(Aside::Plain)]);
        }
        assert_eq!(cuts(CONFIGURED, ASYNC, 8), [alarm, alarm]);
        assert_eq!(cuts(ELECTED, ASYNC, 8), [None, alarm]);
    }

    #[test]
    fn a_forced_election_excuses_no_later_loss() {
        let forced = next_generation(7);
        let slave = SlaveState {
            epoch: Some(forced),
            ..ELECTED
        };
        assert_eq!(cuts(slave, SYNC, forced + 1)[0], None);
    }
}
