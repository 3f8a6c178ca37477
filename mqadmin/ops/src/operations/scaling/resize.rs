//! `topic resize`: changes a topic's placements.
//!
//! `run` resizes an ordered topic in these steps. For any other topic it skips the pause.
//!
//! 1. Pause the sends (`ResizeStep::Closed`).
//! 2. Switch to the new write queues (`Switched`), and wait until producers have the new routes.
//! 3. Resume the sends once the topic's groups have no lag.
//! 4. Keep the old queues readable until they are consumed (`Shrinking`), and then remove them.
//!
//! The step is stored in the catalog, so an interrupted resize can be continued, or aborted while sends are paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use minimq_protocol::catalog::entries::{Placement, Placements, ResizeStep, TopicEntry};
use minimq_protocol::report::remains::{RemainingMessages, RemainsQuery};
use minimq_protocol::settings::limits::MAX_QUEUES;

use super::moves::{TopicMove, paused_error, replace_placements};
use super::session::{ScalingArgs, Session, not_yet};
use super::survey::TopicsSnapshot;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::operations::catalog::topics::PlannedConfigs;
use crate::options::values::{List, within};
use crate::output::report;
use crate::queries::remains::summary;

/// How long a set that was just started may take to appear in the catalog.
const NEW_SET_WAIT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct ResizeRequest {
    /// The topic
    pub topic: String,
    /// Number of queues on each broker set
    #[arg(long, alias = "partitions", value_parser = within(1..=MAX_QUEUES))]
    pub queues: Option<i32>,
    /// The sets that have the topic afterwards, separated by commas
    #[arg(long)]
    pub sets: Option<List>,
    /// Pauses sends even if the topic is not known to be ordered
    #[arg(long)]
    pub ordered: bool,
}

pub struct Resized {
    pub change: TopicMove,
    /// The unconsumed messages in the old queues. While there are any, those queues cannot be removed.
    remains: Vec<RemainingMessages>,
}

impl Resized {
    pub fn unfinished_message(&self) -> Option<String> {
        let (topic, left) = (&self.change.topic, summary(&self.remains));
        (!self.remains.is_empty()).then(|| {
            format!(
                "the old queues stay readable, so repeat `mqadmin topic resize {topic}` when these are gone: {left}"
            )
        })
    }
}

pub async fn resize(session: &Session<'_>, request: &ResizeRequest) -> Result<Resized, Failure> {
    let topic = &request.topic;
    for set in BTreeSet::from_iter(request.sets.iter().flat_map(List::non_empty)) {
        let entry = session
            .retry_within(NEW_SET_WAIT.min(session.args.wait), async || {
                session.require_broker_set(set)
            })
            .await?;
        if !session.is_active(set) {
            return Err(Failure::Refused(format!(
                "set {set} is {}: leave it out, or run `mqadmin broker resume {set}`",
                entry.state
            )));
        }
    }
    plan_and_run(session, topic, |snapshot, entry| {
        let to = target_placements(session, entry, request)?;
        let changes_write_queues = session.write_queues(&entry.sets) != session.write_queues(&to);
        let pauses_sends = changes_write_queues && (request.ordered || snapshot.is_ordered(topic));
        TopicMove::new(session, topic, entry, to, pauses_sends)
    })
    .await
}

/// Resizes an ordered topic for a command such as `topic alter`, which has planned the new placements.
pub async fn resize_to(
    cx: &Context,
    cluster: &str,
    topic: &str,
    planned: &PlannedConfigs,
) -> Result<(), Failure> {
    report::warn(&format!(
        "topic {topic} is ordered, so this takes the steps of `mqadmin topic resize`. That command has the options for \
         them"
    ));
    if cx.dry_run {
        cx.planned_resizes.borrow_mut().push(topic.to_owned());
    }
    let args = ScalingArgs::implied(cluster);
    let session = &Session::begin(cx, &args).await?;
    let resized = plan_and_run(session, topic, |_, entry| {
        let mut to = entry.sets.clone();
        to.extend(
            planned
                .iter()
                .map(|(set, topic)| (set.clone(), Placement::of(topic))),
        );
        let pauses_sends = true;
        TopicMove::new(session, topic, entry, to, pauses_sends)
    });
    resized
        .await?
        .unfinished_message()
        .map(Failure::Refused)
        .map_or(Ok(()), Err)
}

/// Runs the move that `plan` builds from the topic's current state. Undoes the pause if the run fails.
async fn plan_and_run(
    session: &Session<'_>,
    topic: &str,
    plan: impl FnOnce(&TopicsSnapshot, &TopicEntry) -> Result<TopicMove, Failure>,
) -> Result<Resized, Failure> {
    // Wait until the topic's masters are up and have applied the catalog. Whether the topic is ordered depends on how
    // its groups consume, which only a running master can report.
    let cached_entry = session.get::<TopicEntry>(topic)?.unwrap_or_default();
    session
        .wait_until_applied(&cached_entry.sets.keys().map(String::as_str).collect(), &[])
        .await?;
    let snapshot = TopicsSnapshot::take(session).await?;
    let entry = snapshot
        .topics
        .get(topic)
        .filter(|entry| !entry.sets.is_empty());
    let entry = entry.ok_or_else(|| {
        Failure::NotFound(format!(
            "no topic {topic} that can be resized: `mqadmin topic list` shows the topics"
        ))
    })?;
    let change = plan(&snapshot, entry)?;
    let to = &change.resize.to;
    // If an earlier resize has paused the topic, this command continues it. That is impossible if the resize has
    // another target, belongs to the drain or resume of a set (`for_set`), or is being aborted.
    if let Some(resize) = entry.resize.as_ref().filter(|_| entry.is_paused())
        && (resize.to != *to || resize.for_set.is_some() || resize.step == ResizeStep::Aborting)
    {
        return Err(paused_error(topic, resize));
    }
    warn_if_priority_count_changes(topic, entry, to);
    match run(session, change).await {
        Err(failure) => Err(undo_own_pause(session, topic, failure).await),
        resized => resized,
    }
}

/// Aborts a failed resize if this run has paused the topic, so that producers do not keep waiting. Returns `failure`,
/// extended by the result of the abort.
async fn undo_own_pause(session: &Session<'_>, topic: &str, failure: Failure) -> Failure {
    let entry = session.get::<TopicEntry>(topic).ok().flatten();
    if !entry.is_some_and(|entry| entry.is_paused() && session.owns(&entry)) {
        return failure;
    }
    report::warn(&format!("the resize of {topic} gives up, and is undone"));
    let why = failure.describe();
    Failure::Refused(match abort(session, topic).await {
        Ok(_) => format!("{why}. The resize is undone, and sends to {topic} go on"),
        Err(abort_failure) => format!(
            "{why}. The resize could not be undone: {}",
            abort_failure.describe()
        ),
    })
}

fn warn_if_priority_count_changes(topic: &str, entry: &TopicEntry, to: &Placements) {
    let priority_count = |sets: &Placements| {
        sets.values()
            .map(|placement| placement.write)
            .max()
            .unwrap_or(0)
    };
    let (old, new) = (priority_count(&entry.sets), priority_count(to));
    if old != new
        && entry
            .attributes
            .get("message.type")
            .is_some_and(|name| name == "PRIORITY")
    {
        report::warn(&format!(
            "warning: each queue of {topic} is one priority, so it gets {new} priorities instead of {old}"
        ));
    }
}

/// Undoes a resize that has paused the topic: restores the old placements, and resumes sends.
pub async fn abort(session: &Session<'_>, topic: &str) -> Result<Resized, Failure> {
    let entry = session.get::<TopicEntry>(topic)?.unwrap_or_default();
    let Some(resize) = entry.resize.as_ref().filter(|_| entry.is_paused()) else {
        return Err(Failure::Refused(format!(
            "no resize has paused topic {topic}, so there is nothing to undo: resize it to the queues that you want"
        )));
    };
    if resize.for_set.is_some() {
        return Err(paused_error(topic, resize));
    }
    let pauses_sends = true;
    let mut change = TopicMove::new(session, topic, &entry, resize.to.clone(), pauses_sends)?;
    change.resize.step = ResizeStep::Aborting;
    // In the step `Closed`, sends are paused but no queue has changed, so ending the pause is enough.
    if resize.step == ResizeStep::Closed && !session.cx.dry_run {
        session
            .unpause_unswitched(&|name, current| name == topic && current == resize)
            .await?;
        if session
            .get::<TopicEntry>(topic)?
            .is_some_and(|current| !current.is_paused() && current.sets == entry.sets)
        {
            return Ok(Resized {
                change,
                remains: Vec::new(),
            });
        }
    }
    // This or another run has gone beyond `Closed`, so producers may have seen the new queues. Take the steps of a
    // resize, with the old placements as the target.
    let abort_command = format!("topic resize {topic} --abort");
    run(session, change)
        .await
        .map_err(|failure| session.with_paused_topics(failure, &abort_command))
}

/// The placements that the request asks for. Without `--queues` and `--sets`, returns the target of the resize in
/// progress.
fn target_placements(
    session: &Session<'_>,
    entry: &TopicEntry,
    request: &ResizeRequest,
) -> Result<Placements, Failure> {
    let mut to = entry
        .resize
        .as_ref()
        .map_or(&entry.sets, |resize| &resize.to)
        .clone();
    if request.queues.is_none() && request.sets.is_none() {
        return match entry.resize {
            Some(_) => Ok(to),
            None => Err(Failure::Usage(format!(
                "no resize of {} is under way: give --queues, --sets or both",
                request.topic
            ))),
        };
    }
    let old = to.clone();
    // The template for sets that have no write queues of the topic yet.
    let largest = old
        .values()
        .copied()
        .max_by_key(|placement| (placement.write, placement.perm))
        .unwrap_or(Placement::NONE);
    let sets = match &request.sets {
        Some(sets) => {
            to.clear();
            BTreeSet::from_iter(sets.non_empty())
        }
        None => session.write_queues(&old).into_keys().collect(),
    };
    if sets.is_empty() || request.queues.unwrap_or(largest.write) == 0 {
        return Err(Failure::Usage(format!(
            "topic {} would have no queue that takes messages: give --queues and --sets",
            request.topic
        )));
    }
    for set in sets {
        let template = old
            .get(set)
            .filter(|placement| placement.write > 0)
            .unwrap_or(&largest);
        let queues = request.queues.unwrap_or(template.write);
        to.insert(
            set.to_owned(),
            Placement {
                read: queues,
                write: queues,
                perm: template.perm,
            },
        );
    }
    Ok(to)
}

/// Takes the steps in the module's description. A dry run only warns if the resize could not begin yet.
async fn run(session: &Session<'_>, change: TopicMove) -> Result<Resized, Failure> {
    let moves = std::slice::from_ref(&change);
    let mut remains = Vec::new();
    if session.cx.dry_run {
        session.warn_of_obstacle(moves).await;
    } else {
        session.switch(moves).await?;
        if change.pauses() || change.shrinks() {
            session.propagate_routes(moves).await?;
        }
        session.unpause(moves).await?;
        if change.shrinks() {
            remains = remove_old_queues(session, &change).await?;
        }
    }
    Ok(Resized { change, remains })
}

/// Waits until the old queues are consumed, and removes them. If they have messages that no connected consumer will
/// read, keeps the queues and returns what is left in them.
async fn remove_old_queues(
    session: &Session<'_>,
    change: &TopicMove,
) -> Result<Vec<RemainingMessages>, Failure> {
    // Fail if `--without` excludes a set that has old queues, because those queues cannot be checked for messages.
    let switched = change.switched_placements();
    if let Some(set) = session
        .skipped_sets
        .iter()
        .find(|set| switched.get(*set) != change.target().get(*set))
    {
        return Err(Failure::Unreached(format!(
            "sends go to the new queues, but set {set} cannot tell what is left in its old ones: repeat the command \
             when it is back or retired"
        )));
    }
    let remains = session
        .retry(async || {
            let mut remains = Vec::new();
            for (set, placement) in switched.iter() {
                let first_old_queue = change.target().get(set).map_or(0, |target| target.read);
                if first_old_queue < placement.read {
                    let mut query = RemainsQuery::default();
                    query.first_queues =
                        Some(BTreeMap::from([(change.topic.clone(), first_old_queue)]));
                    remains.extend(session.remaining_messages(set, &query).await?.items);
                }
            }
            // Waiting can help only if every remaining message has a connected consumer.
            if !remains.is_empty() && remains.iter().all(|item| item.has_members) {
                return not_yet(format!(
                    "sends go to the new queues, but the old ones are not consumed: {}",
                    summary(&remains)
                ));
            }
            Ok(remains)
        })
        .await?;
    if remains.is_empty() {
        session
            .finish_owned(&[change], &|change, entry| {
                replace_placements(entry, change.target());
                entry.resize = None;
            })
            .await?;
        session
            .wait_until_applied(
                &switched.keys().map(String::as_str).collect(),
                &[&change.topic],
            )
            .await?;
    }
    Ok(remains)
}
