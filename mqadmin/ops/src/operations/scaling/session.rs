//! `Session`: one run of a scaling command. It caches the catalog, edits it with retries on conflict, and waits for
//! sets to apply the edits.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use clap::Args;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{Placements, SetEntry, SetState, TopicEntry};
use minimq_protocol::catalog::map::{Read, Reason};
use minimq_protocol::catalog::setting::{Kind, Setting};
use minimq_protocol::report::remains::{Remains, RemainsQuery};
use minimq_remoting::CatalogClient;

use crate::connection::context::Context;
use crate::connection::target::cluster_or_only;
use crate::failure::Failure;
use crate::options::times;
use crate::output::report;
use crate::queries::catalog;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Minimum time between two progress lines of one wait.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const MAX_EDIT_ATTEMPTS: usize = 100;
const DEFAULT_MAX_LAG: u32 = 1_000;

#[derive(Args)]
pub struct ScalingArgs {
    /// The cluster; needed only if there are several
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
    /// Does not wait for this group, which may then get messages out of order; may be repeated
    #[arg(long)]
    pub(super) ignore_group: Vec<String>,
    /// Does not wait for topics that have no group yet; later groups may get messages out of order
    #[arg(long)]
    pub(super) ignore_unread: bool,
    /// Does not wait for this set without a master; newer messages may overtake its messages; may be repeated
    #[arg(long, value_name = "SET")]
    pub without: Vec<String>,
    /// Waits to pause an ordered topic until each group's lag per set is at most this
    #[arg(long, default_value_t = DEFAULT_MAX_LAG)]
    pub(super) max_lag: u32,
    /// How long to wait for producers to fetch a new route
    #[arg(long, default_value = "35s", value_parser = times::duration)]
    pub(super) route_wait: Duration,
    /// How long each step waits for a set or a group
    #[arg(long, default_value = "10m", value_parser = times::duration)]
    pub(super) wait: Duration,
}

impl ScalingArgs {
    /// The options for a command that resizes a topic as a side effect, such as `topic alter`. `wait` is shorter than
    /// its default, because the user of such a command expects no long wait.
    pub(super) fn implied(cluster: &str) -> Self {
        Self {
            cluster: Some(cluster.to_owned()),
            ignore_group: Vec::new(),
            ignore_unread: false,
            without: Vec::new(),
            max_lag: DEFAULT_MAX_LAG,
            route_wait: Duration::from_secs(35),
            wait: Duration::from_secs(60),
        }
    }
}

pub struct Session<'c> {
    pub(super) cx: &'c Context,
    pub(super) args: &'c ScalingArgs,
    pub(super) cluster: String,
    /// A random id of this run, stored in each resize that it drives. Another command takes a resize over by replacing
    /// the id.
    pub(super) run_id: i64,
    /// The topics whose resizes this run owns.
    pub(super) owned_topics: RefCell<BTreeSet<String>>,
    /// The sets that no step waits for because they have no master, such as those of `--without`.
    pub(super) skipped_sets: BTreeSet<String>,
    /// The topics that the user has declared as ordered, in addition to those that are detected.
    pub ordered_topics: &'c [String],
    client: CatalogClient,
    content: RefCell<Content>,
}

/// The error that an attempt of `Session::retry` returns to say what it is still waiting for.
pub(super) fn not_yet<T>(why: String) -> Result<T, Failure> {
    Err(Failure::Refused(why))
}

impl<'c> Session<'c> {
    pub async fn begin(cx: &'c Context, args: &'c ScalingArgs) -> Result<Self, Failure> {
        let cluster = match &args.cluster {
            // Listing the brokers fails if the cluster is unknown.
            Some(cluster) => cx
                .list_brokers(Some(cluster))
                .await
                .map(|_| cluster.clone())?,
            None => cluster_or_only(cx, None).await?,
        };
        let session = Self {
            cx,
            args,
            client: catalog::client(cx, &cluster),
            cluster,
            run_id: RandomState::new().hash_one(()) as i64,
            owned_topics: RefCell::default(),
            skipped_sets: args.without.iter().cloned().collect(),
            ordered_topics: &[],
            content: RefCell::default(),
        };
        session.refresh().await?;
        for set in &args.without {
            session.require_broker_set(set)?;
            if session.masters().await?.contains_key(set) {
                return Err(Failure::Refused(format!(
                    "set {set} has a master: leave it out of --without"
                )));
            }
        }
        Ok(session)
    }

    /// Updates the cached catalog. Fails if another command has taken over a resize of this run.
    pub(super) async fn refresh(&self) -> Result<(), Failure> {
        let mut read = Read::default();
        // Send the cached version, to get only the later changes. Revision 0 means that nothing is cached yet.
        read.known =
            Some(self.content.borrow().version.clone()).filter(|version| version.revision > 0);
        let update = self.client.read(&read).await?;
        if update.version.is_none() {
            return Err(Failure::Refused(format!(
                "cluster {} has no catalog: run `mqadmin cluster init`",
                self.cluster
            )));
        }
        self.content.borrow_mut().update(update);
        for topic in self.owned_topics.borrow().iter() {
            if !self.get(topic)?.is_some_and(|entry| self.owns(&entry)) {
                return Err(concurrent_change_error(topic));
            }
        }
        Ok(())
    }

    pub(super) fn owns(&self, entry: &TopicEntry) -> bool {
        entry
            .resize
            .as_ref()
            .is_some_and(|resize| resize.owner == self.run_id)
    }

    pub(super) fn get<T: Setting>(&self, name: &str) -> Result<Option<T>, Failure> {
        Ok(self.content.borrow().get(name)?)
    }

    pub(super) fn all<T: Setting>(&self) -> Result<BTreeMap<String, T>, Failure> {
        let content = self.content.borrow();
        content
            .of_kind(T::KIND)
            .map(|entry| Ok((entry.name().to_owned(), entry.decode()?)))
            .collect()
    }

    pub(super) fn require_broker_set(&self, name: &str) -> Result<SetEntry, Failure> {
        self.get(name)?.ok_or_else(|| {
            Failure::NotFound(format!(
                "the catalog has no set {name}: `mqadmin cluster status` shows its sets"
            ))
        })
    }

    pub(super) fn is_active(&self, set: &str) -> bool {
        self.require_broker_set(set)
            .is_ok_and(|entry| entry.state == SetState::Active)
    }

    /// The write queues that producers see in the route of a topic with these placements. Inactive sets and sets
    /// without write queues are left out.
    pub(super) fn write_queues<'p>(&self, placements: &'p Placements) -> BTreeMap<&'p str, i32> {
        let counts = placements
            .iter()
            .map(|(set, placement)| (set.as_str(), placement.write));
        counts
            .filter(|(set, count)| *count > 0 && self.is_active(set))
            .collect()
    }

    /// Runs `edit` on the current catalog and proposes its edits. Repeats both steps until `edit` finds nothing left to
    /// change.
    pub(super) async fn edit_catalog(
        &self,
        edit: &dyn Fn(&mut Edits) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for _ in 0..MAX_EDIT_ATTEMPTS {
            self.refresh().await?;
            let mut edits = Edits::default();
            edit(&mut edits)?;
            let proposals = self.content.borrow().proposals(edits);
            if proposals.is_empty() {
                return Ok(());
            }
            for proposal in &proposals {
                match self.client.propose(proposal).await {
                    Ok(_) => {}
                    // The next attempt rereads the catalog, and so sees which edits are still missing.
                    Err(refusal)
                        if matches!(refusal.reason, Reason::Conflict | Reason::Uncertain) =>
                    {
                        break;
                    }
                    Err(refusal) => return Err(refusal.into()),
                }
            }
        }
        Err(Failure::Refused(
            "other changes of the catalog keep coming first: repeat the command".to_owned(),
        ))
    }

    /// Repeats `attempt` with backoff until it succeeds, access is denied or `--wait` has passed.
    pub(super) async fn retry<T>(
        &self,
        attempt: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.retry_within(self.args.wait, attempt).await
    }

    pub(super) async fn retry_within<T>(
        &self,
        limit: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        let mut last_printed = String::new();
        let mut printed_at = started;
        loop {
            let why = match attempt().await {
                Err(failure) if !failure.is_denied() && started.elapsed() < limit => {
                    failure.describe()
                }
                outcome => return outcome,
            };
            if why != last_printed && printed_at.elapsed() >= PROGRESS_INTERVAL {
                report::warn(&format!("waiting: {why}"));
                (last_printed, printed_at) = (why, Instant::now());
            }
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
            self.refresh().await?;
        }
    }

    /// Sleeps for `time`. Keeps refreshing the catalog, so that a takeover by another command ends the wait.
    pub(super) async fn wait_for_clients(
        &self,
        time: Duration,
        purpose: &str,
    ) -> Result<(), Failure> {
        report::warn(&format!("waiting {} s for {purpose}", time.as_secs()));
        let started = Instant::now();
        while let Some(time_left) = time.checked_sub(started.elapsed()) {
            tokio::time::sleep(time_left.min(MAX_BACKOFF)).await;
            self.refresh().await?;
        }
        Ok(())
    }

    /// The addresses of the masters, by set name.
    pub(super) async fn masters(&self) -> Result<BTreeMap<String, String>, Failure> {
        let brokers = self.cx.list_brokers(Some(&self.cluster)).await?;
        Ok(brokers
            .into_iter()
            .filter(|broker| broker.id == MASTER_ID)
            .map(|broker| (broker.broker_name, broker.addr))
            .collect())
    }

    pub(super) async fn master(&self, set: &str) -> Result<String, Failure> {
        self.masters().await?.remove(set).ok_or_else(|| {
            Failure::Unreached(format!(
                "set {set} has no master: start it, or see --without"
            ))
        })
    }

    pub(super) fn is_skipped(&self, set: &str) -> bool {
        self.skipped_sets.contains(set)
    }

    /// Waits until the master of each of `sets` has applied the catalog entries of `topics` and of its own set.
    pub(super) async fn wait_until_applied(
        &self,
        sets: &BTreeSet<&str>,
        topics: &[&str],
    ) -> Result<(), Failure> {
        let target_version = self.content.borrow().version.clone();
        for set in sets.iter().filter(|set| !self.is_skipped(set)) {
            self.retry(async || {
                let report = self
                    .cx
                    .admin
                    .catalog_standing(&self.master(set).await?)
                    .await?;
                let has_revision = report.applied.is_some_and(|applied| {
                    applied.id == target_version.id && applied.revision >= target_version.revision
                });
                if !(report.is_master && report.is_caught_up && has_revision) {
                    let why = report
                        .trouble
                        .map(|why| format!(": {why}"))
                        .unwrap_or_default();
                    return not_yet(format!("set {set} is behind the catalog{why}"));
                }
                // A master may have received the revision but failed to apply some of its entries. It lists those in
                // `pending`.
                let mut keys = topics
                    .iter()
                    .map(|topic| Kind::Topic.key(topic))
                    .chain([Kind::Set.key(set)]);
                match keys.find_map(|key| report.pending.get_key_value(&key)) {
                    Some((key, why)) => not_yet(format!("set {set} cannot apply {key}: {why}")),
                    None => Ok(()),
                }
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn wait_for_set(&self, set: &str) -> Result<(), Failure> {
        self.wait_until_applied(&BTreeSet::from([set]), &[]).await
    }

    /// Counts the unconsumed messages at a set. Empty for a skipped set.
    pub(super) async fn remaining_messages(
        &self,
        set: &str,
        query: &RemainsQuery,
    ) -> Result<Remains, Failure> {
        if self.is_skipped(set) {
            return Ok(Remains::default());
        }
        Ok(self
            .cx
            .admin
            .count_remains(&self.master(set).await?, query)
            .await?)
    }

    /// Extends a failure's message with the topics that this run leaves paused, and with the command `undo`, which
    /// unpauses them.
    pub(super) fn with_paused_topics(&self, failure: Failure, undo: &str) -> Failure {
        let mut topics = self.all::<TopicEntry>().unwrap_or_default();
        topics.retain(|_, entry| entry.is_paused() && self.owns(entry));
        if topics.is_empty() {
            return failure;
        }
        let topics = Vec::from_iter(topics.into_keys()).join(", ");
        Failure::Refused(format!(
            "{}. Sends to {topics} stay paused: repeat the command, or undo it with `mqadmin {undo}`",
            failure.describe()
        ))
    }
}

pub(super) fn concurrent_change_error(name: &str) -> Failure {
    Failure::Refused(format!(
        "another command has changed {name} meanwhile, so this one stops"
    ))
}
