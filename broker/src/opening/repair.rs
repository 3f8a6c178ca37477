//! Implements `mqbroker --repair-journal`. Gaps that no other broker can fill are recorded as accepted, so that the
//! next start rebuilds topics, groups and offsets despite them. Nothing is appended to the log, since only a master may
//! do that.

use minimq_store::damage::list::DamageState;
use minimq_store::repair::check::give_up;
use minimq_store::sizes::shorter_log_files;
use minimq_store::{StoreConfig, StoreRole};

use super::{Opener, gap_from_later_release};
use crate::base::{Environment, Peers, StartError, client_of};
use crate::config::BrokerConfig;
use crate::requests::outgoing::RemotePeers;

/// Repairs the journal and returns the lines of a report for the operator. Blocks on the disk and on other brokers.
pub fn repair_journal(config: &BrokerConfig) -> Result<Vec<String>, StartError> {
    let root = &config.store.store_path_root_dir;
    if !root.join("checkpoint").exists() {
        return Err(StartError::Setting(format!(
            "{} is not a store: give the options with which the broker starts",
            root.display()
        )));
    }
    let environment = Environment::default();
    if let Some(len) = shorter_log_files(&config.store_config(), &*environment.disk)? {
        return Err(StartError::Setting(format!(
            "the log in {} has files of {len} bytes, and these options would make them longer: add `--set \
             mappedFileSizeCommitLog={len}`",
            root.display()
        )));
    }
    repair_in(config, &environment, &RemotePeers(client_of(config)?))
}

/// As [`repair_journal`], for a store that is known to exist.
pub(crate) fn repair_in(
    config: &BrokerConfig,
    environment: &Environment,
    peers: &dyn Peers,
) -> Result<Vec<String>, StartError> {
    let mut opener = Opener {
        config,
        // Open as a slave, because opening as a master would start a new epoch in the log.
        store_config: StoreConfig {
            role: StoreRole::Slave,
            ..config.store_config()
        },
        environment,
        peers,
        progress: &mut |_| {},
    };
    let opened = opener.open_and_repair()?;
    let gaps = opened.journal.gaps();
    let report = if gaps.is_empty()
        && let Some(damaged_range) = opened.damaged_ranges().first_unrepaired()
    {
        Ok(vec![format!(
            "The journal is whole, but messages are damaged at offset {}. Start the other members and then this \
             broker, which asks them for a copy.",
            damaged_range.start
        )])
    } else if gaps.is_empty() {
        Ok(vec![
            "The journal is whole, and nothing is lost. The broker can be started.".to_owned(),
        ])
    // A record that only a later release can read is not damaged, so its loss must not be accepted.
    } else if gap_from_later_release(&gaps).is_some() {
        Err(opener.gap_error(&opened))
    } else {
        let mut lines =
            vec!["No other broker has sent a sound copy. The broker goes on with this:".to_owned()];
        lines.extend(
            opened
                .salvage()?
                .into_iter()
                .map(|line| format!("  - {line}")),
        );
        lines.push("Start the broker, and make the lost changes again. As master it gives these tables to all members \
                    of its set.".to_owned());
        opened.journal.log().accept(&gaps)?;
        // The store also lists these gaps as damaged ranges that await repair, which would make readers wait. So leave
        // a truncated end of the log for replication to restore, and give up the other ranges.
        for damaged_range in opened.damaged_ranges().undecided() {
            if gaps
                .iter()
                .any(|gap| damaged_range.log_range().contains(&gap.at))
            {
                match damaged_range.state {
                    DamageState::LostEnd => opener.leave_truncated_tail_to_replication(&opened)?,
                    _ => give_up(&opened.store, &damaged_range)?,
                }
            }
        }
        Ok(lines)
    };
    opened.close()?;
    report
}
