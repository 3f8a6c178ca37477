//! `broker retire`: removes a drained broker set (a master and its slaves) from its cluster. Marks the set as retired
//! in the catalog, the cluster-wide store of settings, and removes its queues from all topics.

use std::collections::BTreeSet;

use minimq_protocol::internal::catalog::entries::{SetEntry, SetState, TopicEntry};
use minimq_protocol::internal::remains::{RemainingMessages, RemainsKind, RemainsQuery};

use super::drain::{Direction, drain_or_resume, is_only_set};
use super::moves::paused_error;
use super::session::{Session, taken_over};
use crate::failure::Failure;
use crate::queries::remains::summary;

/// Retires the set. Fails if it still has messages of a kind that is not in `abandoned`. Returns the messages that were
/// given up.
pub(crate) async fn retire(
    mut session: Session<'_>,
    set: &str,
    abandoned: &BTreeSet<RemainsKind>,
) -> Result<Vec<RemainingMessages>, Failure> {
    let was_retired = session.set_entry(set)?.state == SetState::Retired;
    // Without a master, nothing can be counted, so all kinds of messages must be abandoned. The set is then drained
    // here, without waiting for it.
    if !session.masters().await?.contains_key(set) {
        if !was_retired && abandoned.len() < RemainsKind::ALL.len() {
            return Err(Failure::Unreached(format!(
                "set {set} has no master that could tell what is left: start it, or give up its messages with --abandon all"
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
    if was_retired && !has_placements {
        return Ok(Vec::new());
    }
    let mut remains = count_remains(session, set).await?;
    if session.cx.dry_run {
        return check_abandoned(set, &remains, abandoned).map(|()| remains);
    }
    if check_abandoned(set, &remains, abandoned).is_ok() {
        set_state(session, set, SetState::Retired).await?;
        // Count again: until it was retired, the set accepted messages that consumers sent back for a retry.
        remains = count_remains(session, set).await?;
    }
    // If messages are still needed, leave the set draining, or put it back to that.
    if let Err(failure) = check_abandoned(set, &remains, abandoned) {
        set_state(session, set, SetState::Draining).await?;
        return Err(failure);
    }
    remove_placements(session, set).await?;
    Ok(remains)
}

/// Fails unless the drain has finished: the set refuses sends (is sealed), none of its topics is paused, and none
/// depends on it alone.
fn check_drained(session: &Session<'_>, set: &str) -> Result<(), Failure> {
    let undrained = |why: String| {
        Err(Failure::Refused(format!(
            "{why}: run `mqadmin broker drain {set}` first"
        )))
    };
    if !session.set_entry(set)?.sealed {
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
pub(crate) async fn count_remains(
    session: &Session<'_>,
    set: &str,
) -> Result<Vec<RemainingMessages>, Failure> {
    session.wait_for_set(set).await?;
    session
        .retry(async || Ok(session.remains(set, &RemainsQuery::default()).await?.items))
        .await
}

/// Fails if `remains` has messages of a kind that the user has not abandoned.
fn check_abandoned(
    set: &str,
    remains: &[RemainingMessages],
    abandoned: &BTreeSet<RemainsKind>,
) -> Result<(), Failure> {
    let needed = Vec::from_iter(
        remains
            .iter()
            .filter(|item| !abandoned.contains(&item.kind))
            .cloned(),
    );
    if needed.is_empty() {
        return Ok(());
    }
    let kinds = BTreeSet::from_iter(remains.iter().map(|item| item.kind));
    Err(Failure::Refused(format!(
        "messages are left at set {set}: {}. Wait until `mqadmin broker describe {set}` shows none, or give them up with --abandon {}",
        summary(&needed),
        Vec::from_iter(kinds.iter().map(|kind| kind.as_str())).join(",")
    )))
}

async fn set_state(session: &Session<'_>, set: &str, state: SetState) -> Result<(), Failure> {
    session
        .edit_catalog(&|edits| {
            check_drained(session, set)?;
            // The check has read other entries, so any concurrent change must cause a retry.
            edits.needs_same_revision = true;
            edits.set(
                set,
                &SetEntry {
                    state,
                    ..session.set_entry(set)?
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
            if session.set_entry(set)?.state != SetState::Retired {
                return Err(taken_over(set));
            }
            // An urgent edit may use the reserved space of a full catalog.
            edits.is_urgent = true;
            // Clear `wiped`, which says that the set's store was replaced by an empty one: whatever the lost store held
            // is given up now.
            edits.set(
                set,
                &SetEntry {
                    wiped: false,
                    ..session.set_entry(set)?
                },
            );
            for (topic, mut entry) in session.all::<TopicEntry>()? {
                if entry.sets.contains_key(set) {
                    entry.leave(set);
                    if let Some(resize) = &mut entry.resize {
                        resize.to.remove(set);
                        // Take over the resize: a command that is still waiting on it would put the set's queues back.
                        resize.owner = session.owner;
                    }
                    // End a resize that has thereby reached its target.
                    entry.resize.take_if(|resize| resize.to == entry.sets);
                    edits.set(&topic, &entry);
                }
            }
            Ok(())
        })
        .await?;
    session.wait_for_set(set).await
}
