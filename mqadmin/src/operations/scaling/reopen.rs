//! When a retired broker set (a master and its slaves) is resumed, makes the messages that it abandoned at its
//! retirement readable again.

use std::collections::BTreeMap;

use minimq_protocol::internal::catalog::entries::{
    Placement, Resize, ResizeStep, SetState, TopicEntry,
};
use minimq_protocol::internal::limits::MAX_QUEUES;
use minimq_protocol::internal::remains::{RemainingMessages, RemainsQuery};

use super::moves::paused_error;
use super::session::{Session, taken_over};
use crate::failure::Failure;
use crate::output::report;
use crate::queries::remains::summary;

/// Gives each topic with abandoned messages read-only queues at the set. The catalog records this as an unfinished
/// resize that is removing these queues.
pub(super) async fn reopen(session: &Session<'_>, set: &str) -> Result<(), Failure> {
    let abandoned = count_remains(session, set, None).await?;
    if abandoned.is_empty() {
        return Ok(());
    }
    report::warn(&format!(
        "warning: resuming {set} brings back the messages that it gave up: {}",
        summary(&abandoned)
    ));
    if session.cx.dry_run {
        return Ok(());
    }
    let mut placements = BTreeMap::new();
    for (topic, entry) in session.all::<TopicEntry>()? {
        let may_belong =
            |item: &RemainingMessages| item.topic.as_ref().is_none_or(|name| *name == topic);
        // Find the topics that the set has left and may have messages of. Their largest queue count at another set is
        // the first guess for this one.
        if entry.left.contains(set)
            && abandoned.iter().any(may_belong)
            && let Some(template) = entry.sets.values().max_by_key(|other| other.read)
        {
            let read = enough_queues(session, set, &topic, template.read.max(1)).await?;
            placements.insert(
                topic,
                Placement {
                    read,
                    write: 0,
                    ..*template
                },
            );
        }
    }
    session
        .edit_catalog(&|edits| {
            if session.set_entry(set)?.state != SetState::Retired {
                return Err(taken_over(set));
            }
            for (topic, placement) in &placements {
                let mut entry: TopicEntry = session.get(topic)?.ok_or_else(|| taken_over(topic))?;
                let resize = entry.resize.get_or_insert_with(|| Resize {
                    from: entry.sets.clone(),
                    to: entry.sets.clone(),
                    step: ResizeStep::Shrinking,
                    ..Resize::default()
                });
                if resize.step != ResizeStep::Shrinking {
                    return Err(paused_error(topic, resize));
                }
                // Take over the resize: a command that is still waiting on it would remove the queues again.
                resize.owner = session.owner;
                resize.from.insert(set.to_owned(), *placement);
                entry.place(set, *placement);
                edits.set(topic, &entry);
            }
            Ok(())
        })
        .await
}

/// A queue count that covers all of the topic's messages at the set, found by doubling `queues`. The former count is
/// not recorded, and a timed message may be due in a queue that is still empty. Too many queues do no harm.
async fn enough_queues(
    session: &Session<'_>,
    set: &str,
    topic: &str,
    mut queues: i32,
) -> Result<i32, Failure> {
    while queues < MAX_QUEUES {
        let beyond = count_remains(
            session,
            set,
            Some(BTreeMap::from([(topic.to_owned(), queues)])),
        )
        .await?;
        // An item without a topic appears whichever queues are counted.
        if beyond.iter().all(|item| item.topic.is_none()) {
            break;
        }
        queues = MAX_QUEUES.min(2 * queues);
    }
    Ok(queues)
}

/// Counts the messages left at the set. `first_queues` limits the count to some topics, each from a queue id on.
async fn count_remains(
    session: &Session<'_>,
    set: &str,
    first_queues: Option<BTreeMap<String, i32>>,
) -> Result<Vec<RemainingMessages>, Failure> {
    let mut query = RemainsQuery::default();
    query.first_queues = first_queues;
    query.with_removed_queues = true;
    session
        .retry(async || Ok(session.remains(set, &query).await?.items))
        .await
}
