//! Protects confirmed records. A slave normally truncates its log to match its master's. It may drop confirmed records
//! only if an operator has accepted the loss, or if replication is asynchronous.
//!
//! A master can lack confirmed records after a rollback of its disk or of the name servers' Raft log. Its slaves then
//! keep their logs and notify the master, which marks its log as incomplete and restarts. The name servers then elect
//! another broker or, in a set without elections, the master copies the records back. If the master has meanwhile
//! confirmed different records at the same offsets, the slaves wait for an operator.

use std::net::SocketAddr;

use minimq_protocol::replication::epoch::generation;
use minimq_store::log_store::truncation::QuarantineKind;
use minimq_store::{Epoch, PhysicalOffset};

use super::copy::CopyError;
use super::follow::record_start;
use super::frame::MasterLog;
use super::{Replication, epochs_of};
use crate::config::BrokerRole;

/// What a slave may truncate to follow one master. The default is for a RocketMQ master, which confirms nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TruncationPolicy {
    /// The slave keeps its log below this offset. 0 protects nothing, and `i64::MAX` the whole log.
    protected_end: i64,
    /// Messages below this offset may have been acknowledged to producers, so truncating them raises a health alarm.
    acknowledged_end: i64,
    /// Whether the slave's log has only been part of an elected set, which has confirmed none of it.
    has_nothing_confirmed: bool,
}

#[derive(Clone, Copy, Debug)]
struct SlaveState {
    confirmed: i64,
    /// The newest epoch of the slave's log. `None` if the slave has never copied a master, or has lost its epochs.
    epoch: Option<i64>,
    uses_elections: bool,
    /// Whether a `SYNC_MASTER` may continue after a power cut without getting its unflushed records back from a slave,
    /// and so lose acknowledged messages. The slave assumes that the master is configured like itself.
    master_may_continue_alone: bool,
}

impl TruncationPolicy {
    fn new(slave: SlaveState, master_role: Option<BrokerRole>, master_epoch: i64) -> Self {
        // An epoch jumps to the next generation when an operator installs a master that may lack messages.
        let operator_accepted_loss = slave
            .epoch
            .is_some_and(|slave_epoch| generation(master_epoch) > generation(slave_epoch));
        let guarantees_replication =
            slave.uses_elections || master_role == Some(BrokerRole::SyncMaster);
        // When the logs have diverged, the master's epoch is normally higher than the slave's. Otherwise the master has
        // lost records that it wrote itself. It may have confirmed some of them before the slave learned of that, so
        // the slave's whole log is protected.
        let reuses_epoch = slave
            .epoch
            .is_some_and(|slave_epoch| slave_epoch >= master_epoch);
        let protected_end = if operator_accepted_loss || !guarantees_replication {
            0
        } else if reuses_epoch {
            i64::MAX
        } else {
            slave.confirmed
        };
        // Whether producers may have got a success for records beyond the slave's confirmed offset. A `master_role` of
        // `None` means RocketMQ's master, which does not send its role.
        let unconfirmed_may_be_acknowledged = match master_role {
            Some(BrokerRole::AsyncMaster) => true,
            Some(_) => slave.master_may_continue_alone && !operator_accepted_loss,
            None => false,
        };
        Self {
            protected_end,
            acknowledged_end: if unconfirmed_may_be_acknowledged {
                i64::MAX
            } else {
                slave.confirmed
            },
            has_nothing_confirmed: slave.uses_elections
                && slave.epoch.is_some()
                && slave.confirmed <= 0,
        }
    }

    pub(super) fn has_nothing_confirmed(self) -> bool {
        self.has_nothing_confirmed
    }

    pub(super) fn forbids_truncation_at(self, offset: i64) -> bool {
        offset < self.protected_end
    }

    pub(super) fn quarantine_kind(self, offset: i64) -> QuarantineKind {
        if offset < self.acknowledged_end {
            QuarantineKind::Stranded
        } else {
            QuarantineKind::Plain
        }
    }
}

impl Replication {
    pub(super) fn truncation_policy(&self, master: &MasterLog) -> TruncationPolicy {
        let newest = |epochs: &[Epoch]| epochs.last().map(|epoch| epoch.number);
        let log_store = self.store.log_store();
        let uses_elections = self.role.uses_elections();
        let slave = SlaveState {
            confirmed: self.store.confirmed(),
            epoch: newest(&epochs_of(&self.store)),
            uses_elections,
            master_may_continue_alone: !uses_elections
                && self.config.get().store.min_in_sync_replicas <= 1
                && !log_store.is_sync_flush(),
        };
        let master_epoch = newest(&master.epochs).unwrap_or(0);
        TruncationPolicy::new(slave, master.journaling_role, master_epoch)
    }

    /// Handles a slave's notice that this master lacks confirmed records from offset `at` on. Restarts the master to
    /// recover them, unless it has confirmed other records at those offsets. Blocks on disk I/O.
    pub(super) fn handle_missing_confirmed_records(&self, peer: SocketAddr, at: i64) {
        let Ok(_one_at_a_time) = self.restore_offers.restoring.try_lock() else {
            return;
        };
        if self.start_again.is_cancelled() || at > self.log.end() {
            return;
        }
        let problem = format!(
            "this master lacks the confirmed messages that the slave at {peer} has from offset {at} on, as after a \
             restore of its disk"
        );
        if self.has_confirmed_beyond(at) {
            if self.slaves.should_log_refusal(peer) {
                tracing::error!(
                    "{problem}. It has confirmed other messages since, so it goes on without that slave: see the \
                     slave's health"
                );
            }
            return;
        }
        tracing::error!("{problem}. It restarts, and gets them from a member that has them");
        // An error means that a preallocated file could not be removed, which does no harm.
        let _ = self.store.log_store().stop_appends();
        self.slaves.close_all();
        // Check again: before its connection closed, another slave may have acknowledged records beyond `at`, and so
        // confirmed them.
        if !self.has_confirmed_beyond(at)
            && let Err(error) = self.mark_log_as_lost_from(at)
        {
            tracing::error!(%error, "cannot record that this log lacks confirmed messages");
        }
        self.start_again.cancel();
    }

    fn has_confirmed_beyond(&self, offset: i64) -> bool {
        let visible_end = self
            .slaves
            .confirmed_limit()
            .unwrap_or_else(|| self.log.end());
        visible_end.max(self.store.confirmed()) > offset
    }

    /// Marks the log as incomplete, and schedules its truncation at `at`. An election or a restore ranks logs by their
    /// last epoch first. Without the truncation, this master's unconfirmed records would make its log seem newer than
    /// the slave's complete log.
    fn mark_log_as_lost_from(&self, at: i64) -> Result<(), CopyError> {
        let log_store = self.store.log_store();
        log_store.update_epochs(|epoch_state| epoch_state.intact = false)?;
        if let Some(users) = &self.users {
            users.mark_unconfirmed_from(at);
        }
        if at < self.log.end() {
            let point = PhysicalOffset(record_start(&self.store, at)?);
            self.store
                .schedule_log_truncation(point, QuarantineKind::Plain)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::replication::epoch::next_generation;

    use super::*;

    const SYNC: Option<BrokerRole> = Some(BrokerRole::SyncMaster);
    const ASYNC: Option<BrokerRole> = Some(BrokerRole::AsyncMaster);
    const ELECTED: SlaveState = SlaveState {
        confirmed: 500,
        epoch: Some(7),
        uses_elections: true,
        master_may_continue_alone: false,
    };
    const CONFIGURED: SlaveState = SlaveState {
        uses_elections: false,
        ..ELECTED
    };

    /// The quarantine kinds of two truncations: one just below the slave's confirmed offset, and one at that offset.
    /// `None` means that the truncation is forbidden.
    fn truncations(
        slave: SlaveState,
        master_role: Option<BrokerRole>,
        master_epoch: i64,
    ) -> [Option<QuarantineKind>; 2] {
        let policy = TruncationPolicy::new(slave, master_role, master_epoch);
        [499, 500].map(|at| (!policy.forbids_truncation_at(at)).then(|| policy.quarantine_kind(at)))
    }

    #[test]
    fn an_ordinary_successor_costs_only_unconfirmed_records() {
        let without_epochs = SlaveState {
            epoch: None,
            ..ELECTED
        };
        for slave in [ELECTED, CONFIGURED, without_epochs] {
            assert_eq!(
                truncations(slave, SYNC, 8),
                [None, Some(QuarantineKind::Plain)]
            );
        }
        assert_eq!(
            truncations(without_epochs, SYNC, next_generation(7))[0],
            None
        );
    }

    #[test]
    fn a_master_that_reuses_an_epoch_costs_nothing() {
        for epoch in [6, 7] {
            assert_eq!(truncations(ELECTED, SYNC, epoch), [None, None]);
        }
    }

    #[test]
    fn a_chosen_loss_raises_the_alarm() {
        let (alarm, forced_epoch) = (Some(QuarantineKind::Stranded), next_generation(7));
        for slave in [ELECTED, CONFIGURED] {
            assert_eq!(
                truncations(slave, SYNC, forced_epoch + 2),
                [alarm, Some(QuarantineKind::Plain)]
            );
        }
        assert_eq!(truncations(CONFIGURED, ASYNC, 8), [alarm, alarm]);
        assert_eq!(truncations(ELECTED, ASYNC, 8), [None, alarm]);
    }

    #[test]
    fn a_forced_election_excuses_no_later_loss() {
        let forced_epoch = next_generation(7);
        let slave = SlaveState {
            epoch: Some(forced_epoch),
            ..ELECTED
        };
        assert_eq!(truncations(slave, SYNC, forced_epoch + 1)[0], None);
    }
}
