//! `cluster init`: creates a cluster's catalog. The first catalog is merged from the settings of all sets, and each set
//! is then admitted.
//!
//! The same operation rebuilds a lost catalog from the sets' copies of it, or finishes an interrupted run. A catalog's
//! version consists of a random id, which changes with each rebuild, and an increasing revision.

use std::collections::BTreeSet;

use minimq_common::acl::CatalogUsers;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::entries::{SetEntry, SetState};
use minimq_protocol::catalog::map::{ABSENT, Entry, Version};
use minimq_protocol::catalog::setting::{Kind, Setting};
use ring::rand::{SecureRandom, SystemRandom};

use super::join::{Candidate, unchecked_broker_warning, values_of};
use super::merge::{CATALOG, Difference, Merge, Source, SourceValue, Values};
use crate::connection::context::{Context, brokers_in};
use crate::failure::Failure;
use crate::queries::catalog::{client, read_if_any, set_statuses};
use crate::queries::replication::absent_members;

const FIRST_REVISION: i64 = 1;

pub struct Init<'i> {
    pub cluster: &'i str,
    /// The sets whose values win a conflict, in order of preference.
    pub prefer: &'i [String],
    /// The sets to leave out.
    pub without: &'i [String],
}

pub enum Origin {
    /// Merged from the local settings of the sets.
    Merged,
    /// Rebuilt from the named source: a set's copy, or the name servers' old catalog.
    Rebuilt(String),
    /// An intact catalog existed already.
    Existing,
}

pub struct Initialized {
    pub origin: Origin,
    pub version: Version,
    /// The settings on which the sets, or a set and the catalog, disagreed.
    pub differences: Vec<Difference>,
    /// The sets that have joined in this run.
    pub joined: Vec<String>,
    pub failures: Vec<String>,
}

/// The state of the cluster before the run.
struct InitSnapshot {
    /// The sets whose masters have answered.
    sets: Vec<Candidate>,
    /// The sets that the name servers know.
    registered: Vec<String>,
    catalog: Option<Content>,
}

impl Init<'_> {
    pub async fn run(&self, cx: &Context) -> Result<Initialized, Failure> {
        let snapshot = self.take_snapshot(cx).await?;
        self.check_names(&snapshot)?;
        if let Some(catalog) = snapshot.intact_catalog() {
            return Ok(self
                .admit_remaining_sets(cx, &snapshot.sets, catalog.version.clone())
                .await);
        }
        let (origin, mut merge) = match snapshot.newest_copy() {
            Some(newest) => snapshot.rebuild(newest, self.prefer)?,
            None => (
                Origin::Merged,
                Merge::of_sets(
                    &Vec::from_iter(snapshot.sets.iter().map(Candidate::source)),
                    self.prefer,
                )?,
            ),
        };
        self.refuse_absent_sets(&snapshot, &merge.values)?;
        merge.refuse_conflicts("--prefer SET")?;
        for set in &snapshot.sets {
            merge
                .values
                .entry(Kind::Set.key(set.name()))
                .or_insert_with(|| SetEntry::default().encode());
        }
        let mut result = Initialized {
            origin,
            version: snapshot.next_version()?,
            differences: merge.differences,
            joined: Vec::new(),
            failures: Vec::new(),
        };
        self.warn_of_absent_brokers(cx).await;
        if cx.dry_run {
            return Ok(result);
        }
        self.publish(cx, &snapshot, &result.version, merge.values)
            .await?;
        let admitted = cx.map_concurrently(&snapshot.sets, async |set| match result.origin {
            Origin::Merged => set.admit_with_late_changes(cx, &result.version).await,
            _ => set.admit(cx, &set.settings.own, &result.version).await,
        });
        for (set, outcome) in snapshot.sets.iter().zip(admitted.await) {
            result.record_join(set.name(), outcome);
        }
        for set in set_statuses(cx, self.cluster)
            .await?
            .iter()
            .filter(|set| result.joined.contains(&set.name))
        {
            let pending = set.report.iter().flat_map(|report| &report.pending);
            result.failures.extend(
                pending.map(|(key, reason)| format!("{key} is pending at {}: {reason}", set.name)),
            );
        }
        Ok(result)
    }

    async fn take_snapshot(&self, cx: &Context) -> Result<InitSnapshot, Failure> {
        // Read the catalog first: this waits for a name server leader, without which no broker can report its standing.
        let catalog = read_if_any(&client(cx, self.cluster)).await?;
        let (mut info, _) = cx.admin.cluster_info_with_catalogs().await?;
        let mut brokers = brokers_in(&info, Some(self.cluster))?;
        brokers.retain(|broker| !self.without.contains(&broker.broker_name));
        let by_set = Vec::from_iter(brokers.chunk_by(|a, b| a.broker_name == b.broker_name));
        let mut sets = Vec::new();
        for answer in cx
            .map_concurrently(&by_set, |set_brokers| Candidate::read(cx, set_brokers))
            .await
        {
            match answer {
                // Skip a set that does not answer. `refuse_absent_sets` fails on it later, before a catalog is written.
                Err(failure) if failure.is_unanswered() => {}
                answer => sets.extend(answer?),
            }
        }
        if sets.is_empty() {
            return Err(Failure::Unreached(format!(
                "no master of {} is left to ask: start the brokers first",
                self.cluster
            )));
        }
        let registered = info
            .cluster_addr_table
            .remove(self.cluster)
            .unwrap_or_default();
        Ok(InitSnapshot {
            sets,
            registered,
            catalog,
        })
    }

    fn check_names(&self, snapshot: &InitSnapshot) -> Result<(), Failure> {
        let read_sets = Vec::from_iter(snapshot.sets.iter().map(Candidate::name));
        if let Some(name) = self
            .prefer
            .iter()
            .find(|name| *name != CATALOG && !read_sets.contains(&name.as_str()))
        {
            return Err(Failure::Usage(format!(
                "--prefer {name} names no set that was read: choose among {}",
                read_sets.join(", ")
            )));
        }
        let is_known = |name: &str| {
            snapshot.known_sets().any(|known| known == name)
                || snapshot
                    .sets
                    .iter()
                    .any(|set| set.settings.report.sets.contains_key(name))
        };
        match self.without.iter().find(|name| !is_known(name)) {
            Some(name) => Err(Failure::Usage(format!(
                "--without {name} names no set: `mqadmin cluster status` shows them"
            ))),
            None => Ok(()),
        }
    }

    /// Fails if a set could not be read, because it may have the newest settings. Sets that are retired or named in
    /// `--without` are exempt.
    fn refuse_absent_sets(&self, snapshot: &InitSnapshot, values: &Values) -> Result<(), Failure> {
        let mut absent = BTreeSet::from_iter(snapshot.known_sets());
        for (key, value) in values {
            if let Some((Kind::Set, name)) = Kind::split(key) {
                let is_retired =
                    SetEntry::decode(value).is_ok_and(|set| set.state == SetState::Retired);
                match is_retired {
                    true => absent.remove(name),
                    false => absent.insert(name),
                };
            }
        }
        absent.retain(|name| {
            !self.without.iter().any(|left_out| left_out == name)
                && snapshot.sets.iter().all(|set| set.name() != *name)
        });
        if absent.is_empty() {
            return Ok(());
        }
        let absent = Vec::from_iter(absent);
        Err(Failure::Refused(format!(
            "nothing is changed, because the settings of {} could not be read, and may be the newest. Start the \
             brokers, or add --without {}",
            absent.join(", "),
            absent.join(",")
        )))
    }

    async fn warn_of_absent_brokers(&self, cx: &Context) {
        for set in self.without {
            cx.reach.warn(format!(
                "{set} is left out. After its next start it serves only administrators, until `mqadmin cluster join \
                 {set}`"
            ));
        }
        for member in absent_members(cx, Some(self.cluster))
            .await
            .unwrap_or_default()
        {
            cx.reach.warn(unchecked_broker_warning(&member));
        }
    }

    async fn publish(
        &self,
        cx: &Context,
        snapshot: &InitSnapshot,
        version: &Version,
        values: Values,
    ) -> Result<(), Failure> {
        let checks_access = snapshot
            .sets
            .iter()
            .any(|set| set.settings.report.checks_access);
        let client = client(cx, self.cluster).needs_access_control(checks_access);
        let entries = values
            .into_iter()
            .map(|(key, value)| Entry::new(key, ABSENT, value));
        let replaces = snapshot
            .catalog
            .as_ref()
            .map(|catalog| catalog.version.clone());
        let draft = client
            .stage(version.clone(), replaces, entries.collect())
            .await?;
        client.publish(draft).await?;
        Ok(())
    }

    /// Finishes an interrupted run by admitting the sets that have been running since before the catalog was created. A
    /// set that has started since then needs `cluster join`, because its store may come from a backup.
    async fn admit_remaining_sets(
        &self,
        cx: &Context,
        sets: &[Candidate],
        version: Version,
    ) -> Initialized {
        let mut result = Initialized {
            origin: Origin::Existing,
            version,
            differences: Vec::new(),
            joined: Vec::new(),
            failures: Vec::new(),
        };
        for set in sets.iter().filter(|set| !set.is_member()) {
            // A set that starts after the catalog was created serves no clients until it joins. So a set that `serves`
            // must have started earlier.
            let outcome = if set.settings.report.serves {
                set.join(cx, self.prefer).await
            } else {
                Err(Failure::Refused(
                    "it has started with settings of its own".to_owned(),
                ))
            };
            let outcome = outcome.map(|joined| {
                result.version = joined.version;
                result.differences.extend(joined.differences);
            });
            result.record_join(set.name(), outcome);
        }
        result
    }
}

impl Initialized {
    fn record_join(&mut self, set: &str, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.joined.push(set.to_owned()),
            Err(failure) => self.failures.push(format!(
                "{set} has not joined, and needs `mqadmin cluster join {set}`: {}",
                failure.describe().replace('\n', " ")
            )),
        }
    }
}

impl InitSnapshot {
    fn known_sets(&self) -> impl Iterator<Item = &str> {
        let in_catalog = self
            .catalog
            .iter()
            .flat_map(|catalog| catalog.of_kind(Kind::Set))
            .map(Entry::name);
        self.registered.iter().map(String::as_str).chain(in_catalog)
    }

    /// The set whose copy of the catalog has the highest revision, or the first such set in a tie.
    fn newest_copy(&self) -> Option<&Candidate> {
        let with_copy = self
            .sets
            .iter()
            .filter(|set| set.applied_version().is_some());
        // Reversed, because `max_by_key` returns the last of equal items.
        with_copy
            .rev()
            .max_by_key(|set| revision_of(set.applied_version()))
    }

    /// The name servers' catalog. `None` if they have none, or if it must be replaced.
    fn intact_catalog(&self) -> Option<&Content> {
        let catalog = self.catalog.as_ref()?;
        let version = &catalog.version;
        let is_followed = self.sets.iter().any(|set| set.has_copy_of(version));
        let must_be_replaced = match self.newest_copy() {
            // Some sets follow this catalog. It is outdated if one of them has changes that the name servers have lost.
            Some(_) if is_followed => self.sets.iter().any(|set| set.is_ahead_of(version)),
            // The sets' copies all have another id than this catalog. The higher revision wins.
            Some(newest) => revision_of(newest.applied_version()) > version.revision,
            // No set has a copy, so none has joined. If the catalog is unchanged since its creation and all sets still
            // serve clients, a first run was killed right after publishing it. Start over, because the sets' local
            // settings may have changed since.
            None => {
                version.revision == FIRST_REVISION
                    && self.sets.iter().all(|set| set.settings.report.serves)
            }
        };
        (!must_be_replaced).then_some(catalog)
    }

    /// A version with a new random id. Revisions keep increasing across rebuilds, so that they order even versions with
    /// different ids.
    fn next_version(&self) -> Result<Version, Failure> {
        let mut id = [0; 8];
        SystemRandom::new()
            .fill(&mut id)
            .map_err(|_| Failure::Refused("the system gives no random numbers".to_owned()))?;
        let set_versions = self
            .sets
            .iter()
            .flat_map(|set| [set.applied_version(), set.settings.users_version.as_ref()])
            .flatten();
        let highest = set_versions.map(|version| version.revision).max();
        let catalog_revision = revision_of(self.catalog.as_ref().map(|catalog| &catalog.version));
        Ok(Version::new(
            format!("{:016x}", u64::from_be_bytes(id)),
            highest.map_or(FIRST_REVISION, |highest| highest.max(catalog_revision) + 1),
        ))
    }

    /// Rebuilds the entries from the copy at the set `newest`, or from the name servers' catalog if that is newer. Sets
    /// without a copy have their settings merged in. Sets with a copy are only compared with the entries.
    fn rebuild(&self, newest: &Candidate, prefer: &[String]) -> Result<(Origin, Merge), Failure> {
        let (source, mut values) = match &self.catalog {
            Some(published)
                if published.version.revision > revision_of(newest.applied_version()) =>
            {
                ("the name servers", values_of(published.entries.values()))
            }
            _ => (newest.name(), values_of(&newest.settings.copy)),
        };
        // Drop the tombstones of deleted topics (the kinds `Mark` and `DroppedMarks`): after a rebuild, nobody can tell
        // which messages they applied to.
        //
        // Replace the users too: a set stores them outside its copy of the catalog, with a separate `users_version`.
        values.retain(|key, _| {
            !matches!(
                Kind::split(key),
                Some((Kind::Mark | Kind::DroppedMarks | Kind::User, _))
            )
        });
        values.extend(self.newest_users());
        let mut merge = Merge {
            values,
            ..Merge::default()
        };
        for set in &self.sets {
            match set.applied_version() {
                Some(_) => record_differences_from_copy(&mut merge, set),
                None => merge.add(set.source(), prefer)?,
            }
        }
        Ok((Origin::Rebuilt(source.to_owned()), merge))
    }

    /// The users of the name servers' catalog or of a single set, whichever are newest. A union over all sets would
    /// bring deleted users back.
    fn newest_users(&self) -> Values {
        let with_users = self
            .sets
            .iter()
            .filter(|set| set.settings.users_version.is_some());
        let newest = with_users
            .max_by_key(|set| revision_of(set.settings.users_version.as_ref()))
            .map(|set| &set.settings);
        let set_revision = revision_of(newest.and_then(|settings| settings.users_version.as_ref()));
        let mut values = match &self.catalog {
            Some(published) if CatalogUsers::last_change(published) > Some(set_revision) => {
                values_of(published.entries.values())
            }
            _ => newest
                .map(|settings| settings.own.clone())
                .unwrap_or_default(),
        };
        values.retain(|key, _| is_user(key));
        values
    }
}

fn is_user(key: &str) -> bool {
    matches!(Kind::split(key), Some((Kind::User, _)))
}

/// `ABSENT` is below all revisions.
fn revision_of(version: Option<&Version>) -> i64 {
    version.map_or(ABSENT, |version| version.revision)
}

/// For a set with an older copy of the catalog, records where its settings differ from the rebuilt catalog.
fn record_differences_from_copy(merge: &mut Merge, set: &Candidate) {
    let entries = merge.values.clone();
    let catalog = Source {
        name: CATALOG,
        values: &entries,
    };
    let user_keys = set
        .settings
        .own
        .keys()
        .chain(entries.keys())
        .filter(|key| is_user(key));
    let copied_keys = set.settings.copy.iter().map(|entry| &entry.key);
    for key in BTreeSet::from_iter(copied_keys.chain(user_keys)) {
        let Some(local) = SourceValue::at(set.source(), key) else {
            if is_user(key) {
                merge.record_difference(
                    key,
                    format!("not at {}", set.name()),
                    Some("the set gets it"),
                );
            }
            continue;
        };
        match SourceValue::at(catalog, key).map(|shared| shared.describe_difference(&local)) {
            // The catalog has an equivalent value.
            Some(None) => {}
            Some(Some(detail)) => merge.record_difference(key, detail, Some("taken from catalog")),
            None => {
                let outcome = if local.is_placed_topic() {
                    "the set keeps its messages"
                } else {
                    "left out"
                };
                merge.record_difference(
                    key,
                    format!("only in the older copy of {}", set.name()),
                    Some(outcome),
                );
            }
        }
    }
}
