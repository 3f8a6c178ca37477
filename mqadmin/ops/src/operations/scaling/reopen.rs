//! Makes the abandoned messages of a retired set readable again, for `mqadmin broker resume`. Retiring removed the
//! set's queues from all topics, so each affected topic gets a placement there with read queues only.
//!
//! Those queues are needed only until they are consumed. So the topic gets a resize record in the step `Shrinking`,
//! with the set in `from` but not in `to`.

use std::collections::BTreeMap;

use minimq_protocol::catalog::entries::{Placement, Resize, ResizeStep, SetState, TopicEntry};
use minimq_protocol::report::remains::{RemainingMessages, RemainsQuery};
use minimq_protocol::settings::limits::MAX_QUEUES;

use super::moves::paused_error;
use super::session::{Session, concurrent_change_error};
use crate::failure::Failure;
use crate::output::report;
use crate::queries::remains::summary;

/// Runs while the set is still retired, before producers are moved back to it. Fails if another resize has paused a
/// topic with abandoned messages.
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
        // The broker counts some messages without reading them, and so cannot name their topic.
        let may_be_of_topic =
            |item: &RemainingMessages| item.topic.as_ref().is_none_or(|name| *name == topic);
        // The topic was once at this set (`left`), and may have abandoned messages there. As a first guess of its queue
        // count there, take its largest count at another set.
        if entry.left.contains(set)
            && abandoned.iter().any(may_be_of_topic)
            && let Some(largest_placement) = entry.sets.values().max_by_key(|other| other.read)
        {
            let read =
                find_covering_queue_count(session, set, &topic, largest_placement.read.max(1))
                    .await?;
            placements.insert(
                topic,
                Placement {
                    read,
                    write: 0,
                    ..*largest_placement
                },
            );
        }
    }
    session
        .edit_catalog(&|edits| {
            if session.require_broker_set(set)?.state != SetState::Retired {
                return Err(concurrent_change_error(set));
            }
            for (topic, placement) in &placements {
                let mut entry: TopicEntry = session
                    .get(topic)?
                    .ok_or_else(|| concurrent_change_error(topic))?;
                let resize = entry.resize.get_or_insert_with(|| Resize {
                    from: entry.sets.clone(),
                    to: entry.sets.clone(),
                    step: ResizeStep::Shrinking,
                    ..Resize::default()
                });
                if resize.step != ResizeStep::Shrinking {
                    return Err(paused_error(topic, resize));
                }
                // Take the resize over: an earlier command that is still waiting to finish it would remove the queues
                // again.
                resize.owner = session.run_id;
                resize.from.insert(set.to_owned(), *placement);
                entry.place(set, *placement);
                edits.set(topic, &entry);
            }
            Ok(())
        })
        .await
}

/// Doubles `queues` until no messages of the topic remain in higher queues at the set. Too many queues do no harm.
///
/// The search is needed because the topic's former queue count is not recorded. The broker's stored queues do not show
/// the count either, because a timed message may be destined for a queue that is still empty.
async fn find_covering_queue_count(
    session: &Session<'_>,
    set: &str,
    topic: &str,
    mut queues: i32,
) -> Result<i32, Failure> {
    while queues < MAX_QUEUES {
        let in_higher_queues = count_remains(
            session,
            set,
            Some(BTreeMap::from([(topic.to_owned(), queues)])),
        )
        .await?;
        // Items without a topic are ignored, because every query returns them.
        if in_higher_queues.iter().all(|item| item.topic.is_none()) {
            break;
        }
        queues = MAX_QUEUES.min(2 * queues);
    }
    Ok(queues)
}

/// Counts the unconsumed messages at the set. `first_queues` names the topics to include, each with the queue id at
/// which counting starts. `None` counts everything.
async fn count_remains(
    session: &Session<'_>,
    set: &str,
    first_queues: Option<BTreeMap<String, i32>>,
) -> Result<Vec<RemainingMessages>, Failure> {
    let mut query = RemainsQuery::default();
    query.first_queues = first_queues;
    query.with_removed_queues = true;
    session
        .retry(async || Ok(session.remaining_messages(set, &query).await?.items))
        .await
}
