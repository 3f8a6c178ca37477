//! `broker retire`: marks a drained set as retired in the catalog, and removes its placements from all topics.
//!
//! A set that still has remains cannot be retired, unless the user gives up each kind of them with `--abandon`.

use std::collections::BTreeSet;

use minimq_protocol::catalog::entries::{SetEntry, SetState, TopicEntry};
use minimq_protocol::report::remains::{RemainingMessages, RemainsKind, RemainsQuery};

use super::drain::{Direction, drain_or_resume, is_only_set};
use super::moves::paused_error;
use super::session::{Session, concurrent_change_error};
use crate::failure::Failure;
use crate::queries::remains::summary;

/// Returns the messages that were given up.
pub async fn retire(
    mut session: Session<'_>,
    set: &str,
    abandoned: &BTreeSet<RemainsKind>,
) -> Result<Vec<RemainingMessages>, Failure> {
    let was_retired = session.require_broker_set(set)?.state == SetState::Retired;
    // If the set has no master, its messages cannot be counted, so the user must give `--abandon all`. This command
    // then drains the set too, without waiting for it to respond.
    if !session.masters().await?.contains_key(set) {
        let abandons_all = abandoned.len() >= RemainsKind::ALL.len();
        if !was_retired && !abandons_all {
            return Err(Failure::Unreached(format!(
                "set {set} has no master that could tell what is left: start it, or give up its messages with \
                 --abandon all"
            )));
        }
        session.skipped_sets.insert(set.to_owned());
        if !was_retired {
            drain_or_resume(&session, set, Direction::Drain).await?;
        }
        if session.cx.dry_run {
            return Ok(Vec::new());
        }
    }
    let session = &session;
    check_drained(session, set)?;
    let has_placements = session
        .all::<TopicEntry>()?
        .values()
        .any(|entry| entry.sets.contains_key(set));
    // An earlier run has left nothing to do.
    if was_retired && !has_placements {
        return Ok(Vec::new());
    }
    let mut remains = count_remains(session, set).await?;
    if session.cx.dry_run {
        return ensure_all_abandoned(set, &remains, abandoned).map(|()| remains);
    }
    if ensure_all_abandoned(set, &remains, abandoned).is_ok() {
        write_state(session, set, SetState::Retired).await?;
        // Count again: until it was retired, the set accepted messages that consumers sent back for a retry.
        remains = count_remains(session, set).await?;
    }
    if let Err(failure) = ensure_all_abandoned(set, &remains, abandoned) {
        // Undo the retirement, if this run or an earlier one has recorded it.
        write_state(session, set, SetState::Draining).await?;
        return Err(failure);
    }
    remove_placements(session, set).await?;
    Ok(remains)
}

/// Fails unless the drain has finished: the set is sealed, no resize has paused one of its topics, and another active
/// set can take the sends of each topic.
fn check_drained(session: &Session<'_>, set: &str) -> Result<(), Failure> {
    let undrained = |why: String| {
        Err(Failure::Refused(format!(
            "{why}: run `mqadmin broker drain {set}` first"
        )))
    };
    if !session.require_broker_set(set)?.sealed {
        return undrained(format!("set {set} still takes messages"));
    }
    for (topic, entry) in session.all::<TopicEntry>()? {
        if let Some(resize) = entry
            .resize
            .as_ref()
            .filter(|_| entry.is_paused() && entry.sets.contains_key(set))
        {
            return Err(paused_error(&topic, resize));
        }
        if is_only_set(session, set, &entry.sets) {
            return undrained(format!("only set {set} has topic {topic}"));
        }
    }
    Ok(())
}

/// Counts the messages left at the set, once it has caught up with the catalog.
pub async fn count_remains(
    session: &Session<'_>,
    set: &str,
) -> Result<Vec<RemainingMessages>, Failure> {
    session.wait_for_set(set).await?;
    session
        .retry(async || {
            Ok(session
                .remaining_messages(set, &RemainsQuery::default())
                .await?
                .items)
        })
        .await
}

fn ensure_all_abandoned(
    set: &str,
    remains: &[RemainingMessages],
    abandoned: &BTreeSet<RemainsKind>,
) -> Result<(), Failure> {
    let not_abandoned = Vec::from_iter(
        remains
            .iter()
            .filter(|item| !abandoned.contains(&item.kind))
            .cloned(),
    );
    if not_abandoned.is_empty() {
        return Ok(());
    }
    let kinds = BTreeSet::from_iter(remains.iter().map(|item| item.kind));
    Err(Failure::Refused(format!(
        "messages are left at set {set}: {}. Wait until `mqadmin broker describe {set}` shows none, or give them up \
         with --abandon {}",
        summary(&not_abandoned),
        Vec::from_iter(kinds.iter().map(|kind| kind.as_str())).join(",")
    )))
}

async fn write_state(session: &Session<'_>, set: &str, state: SetState) -> Result<(), Failure> {
    session
        .edit_catalog(&|edits| {
            check_drained(session, set)?;
            // `check_drained` has read entries that this edit does not write, so retry the edit if anything in the
            // catalog changes concurrently.
            edits.needs_same_revision = true;
            edits.set(
                set,
                &SetEntry {
                    state,
                    ..session.require_broker_set(set)?
                },
            );
            Ok(())
        })
        .await
}

/// Removes the set's queues from all topics, and from the targets of their unfinished resizes.
async fn remove_placements(session: &Session<'_>, set: &str) -> Result<(), Failure> {
    session
        .edit_catalog(&|edits| {
            if session.require_broker_set(set)?.state != SetState::Retired {
                return Err(concurrent_change_error(set));
            }
            // An urgent edit is accepted even if the catalog is full.
            edits.is_urgent = true;
            // `wiped` says that the set has lost its store, so its former messages cannot be counted. Those messages
            // are given up now, so clear the flag.
            edits.set(
                set,
                &SetEntry {
                    wiped: false,
                    ..session.require_broker_set(set)?
                },
            );
            for (topic, mut entry) in session.all::<TopicEntry>()? {
                if entry.sets.contains_key(set) {
                    entry.leave(set);
                    if let Some(resize) = &mut entry.resize {
                        resize.to.remove(set);
                        // Take the resize over: the command that started it would otherwise put the set's queues back.
                        resize.owner = session.run_id;
                    }
                    // If removing this set was all that the resize had left to do, end the resize.
                    entry.resize.take_if(|resize| resize.to == entry.sets);
                    edits.set(&topic, &entry);
                }
            }
            Ok(())
        })
        .await?;
    session.wait_for_set(set).await
}
