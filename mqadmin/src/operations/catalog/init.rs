//! Makes a cluster's first catalog, rebuilds a lost one, or finishes a run that was interrupted.

use std::collections::BTreeSet;

use minimq_common::acl::internal::CatalogUsers;
use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::entries::{SetEntry, SetState};
use minimq_protocol::internal::catalog::map::{ABSENT, Entry, Version};
use minimq_protocol::internal::catalog::setting::{Kind, Setting};
use ring::rand::{SecureRandom, SystemRandom};

use super::join::{Candidate, unchecked_broker, values_of};
use super::merge::{CATALOG, Difference, Merge, Source, Values, Variant};
use crate::connection::context::{Context, brokers_in};
use crate::failure::Failure;
use crate::queries::catalog::{client, read_if_any, set_statuses};
use crate::queries::replication::absent_members;

const FIRST_REVISION: i64 = 1;

pub(crate) struct Init<'i> {
    pub(crate) cluster: &'i str,
    pub(crate) prefer: &'i [String],
    pub(crate) without: &'i [String],
}

pub(crate) enum Origin {
    Merged,
    /// From the copy of this set, or from what the name servers had left.
    Rebuilt(String),
    Existing,
}

pub(crate) struct Initialized {
    pub(crate) origin: Origin,
    pub(crate) version: Version,
    pub(crate) differences: Vec<Difference>,
    /// The sets that have joined in this run.
    pub(crate) joined: Vec<String>,
    pub(crate) missing: Vec<String>,
}

/// What the cluster has before the run.
struct Survey {
    sets: Vec<Candidate>,
    /// The sets that the name servers know.
    registered: Vec<String>,
    catalog: Option<Content>,
}

impl Init<'_> {
    pub(crate) async fn run(&self, cx: &Context) -> Result<Initialized, Failure> {
        let survey = self.survey(cx).await?;
        self.check_names(&survey)?;
        if let Some(catalog) = survey.intact_catalog() {
            return Ok(self.finish(cx, &survey.sets, catalog.version.clone()).await);
        }
        let (origin, mut merge) = match survey.newest_copy() {
            Some(newest) => survey.rebuild(newest, self.prefer)?,
            None => (
                Origin::Merged,
                Merge::of_sets(
                    &Vec::from_iter(survey.sets.iter().map(Candidate::source)),
                    self.prefer,
                )?,
            ),
        };
        self.refuse_absent_sets(&survey, &merge.values)?;
        merge.refuse_conflicts("--prefer SET")?;
        for set in &survey.sets {
            merge
                .values
                .entry(Kind::Set.key(set.name()))
                .or_insert_with(|| SetEntry::default().encode());
        }
        let mut done = Initialized {
            origin,
            version: survey.next_version()?,
            differences: merge.differences,
            joined: Vec::new(),
            missing: Vec::new(),
        };
        self.warn_of_absent_brokers(cx).await;
        if cx.dry_run {
            return Ok(done);
        }
        self.publish(cx, &survey, &done.version, merge.values)
            .await?;
        let admitted = cx.map_concurrently(&survey.sets, async |set| match done.origin {
            Origin::Merged => set.admit_with_late_changes(cx, &done.version).await,
            _ => set.admit(cx, &set.settings.own, &done.version).await,
        });
        for (set, outcome) in survey.sets.iter().zip(admitted.await) {
            done.record(set.name(), outcome);
        }
        for set in set_statuses(cx, self.cluster)
            .await?
            .iter()
            .filter(|set| done.joined.contains(&set.name))
        {
            let pending = set.report.iter().flat_map(|report| &report.pending);
            done.missing.extend(
                pending.map(|(key, reason)| format!("{key} is pending at {}: {reason}", set.name)),
            );
        }
        Ok(done)
    }

    async fn survey(&self, cx: &Context) -> Result<Survey, Failure> {
        // First, because this waits for a leader, without which no broker can tell its standing.
        let catalog = read_if_any(&client(cx, self.cluster)).await?;
        let (mut info, _) = cx.admin.cluster_info_with_catalogs().await?;
        let mut brokers = brokers_in(&info, Some(self.cluster))?;
        brokers.retain(|place| !self.without.contains(&place.broker_name));
        let by_set = Vec::from_iter(brokers.chunk_by(|a, b| a.broker_name == b.broker_name));
        let mut sets = Vec::new();
        for answer in cx
            .map_concurrently(&by_set, |members| Candidate::read(cx, members))
            .await
        {
            match answer {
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
        Ok(Survey {
            sets,
            registered,
            catalog,
        })
    }

    fn check_names(&self, survey: &Survey) -> Result<(), Failure> {
        let read = Vec::from_iter(survey.sets.iter().map(Candidate::name));
        if let Some(name) = self
            .prefer
            .iter()
            .find(|name| *name != CATALOG && !read.contains(&name.as_str()))
        {
            return Err(Failure::Usage(format!(
                "--prefer {name} names no set that was read: choose among {}",
                read.join(", ")
            )));
        }
        let is_known = |name: &str| {
            survey.known_sets().any(|known| known == name)
                || survey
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

    /// A set that was not read may have the newest settings.
    fn refuse_absent_sets(&self, survey: &Survey, values: &Values) -> Result<(), Failure> {
        let mut absent = BTreeSet::from_iter(survey.known_sets());
        for (key, value) in values {
            if let Some((Kind::Set, name)) = Kind::split(key) {
                match SetEntry::decode(value).is_ok_and(|set| set.state == SetState::Retired) {
                    true => absent.remove(name),
                    false => absent.insert(name),
                };
            }
        }
        absent.retain(|name| {
            !self.without.iter().any(|left_out| left_out == name)
                && survey.sets.iter().all(|set| set.name() != *name)
        });
        if absent.is_empty() {
            return Ok(());
        }
        let absent = Vec::from_iter(absent);
        Err(Failure::Refused(format!(
            "nothing is changed, because the settings of {} could not be read, and may be the newest. Start the brokers, or add --without {}",
            absent.join(", "),
            absent.join(",")
        )))
    }

    async fn warn_of_absent_brokers(&self, cx: &Context) {
        for set in self.without {
            cx.reach.warn(format!("{set} is left out. After its next start it serves only administrators, until `mqadmin cluster join {set}`"));
        }
        for member in absent_members(cx, Some(self.cluster))
            .await
            .unwrap_or_default()
        {
            cx.reach.warn(unchecked_broker(&member));
        }
    }

    async fn publish(
        &self,
        cx: &Context,
        survey: &Survey,
        version: &Version,
        values: Values,
    ) -> Result<(), Failure> {
        let checks_access = survey
            .sets
            .iter()
            .any(|set| set.settings.report.checks_access);
        let client = client(cx, self.cluster).needs_access_control(checks_access);
        let entries = values
            .into_iter()
            .map(|(key, value)| Entry::new(key, ABSENT, value));
        let replaces = survey
            .catalog
            .as_ref()
            .map(|catalog| catalog.version.clone());
        let draft = client
            .stage(version.clone(), replaces, entries.collect())
            .await?;
        client.publish(draft).await?;
        Ok(())
    }

    /// Lets the sets join that have run since before the catalog was made. Any other store may come from a backup.
    async fn finish(&self, cx: &Context, sets: &[Candidate], version: Version) -> Initialized {
        let mut done = Initialized {
            origin: Origin::Existing,
            version,
            differences: Vec::new(),
            joined: Vec::new(),
            missing: Vec::new(),
        };
        for set in sets.iter().filter(|set| !set.is_member()) {
            let outcome = if set.settings.report.serves {
                set.join(cx, self.prefer).await
            } else {
                Err(Failure::Refused(
                    "it has started with settings of its own".to_owned(),
                ))
            };
            let outcome = outcome.map(|joined| {
                done.version = joined.version;
                done.differences.extend(joined.differences);
            });
            done.record(set.name(), outcome);
        }
        done
    }
}

impl Initialized {
    fn record(&mut self, set: &str, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.joined.push(set.to_owned()),
            Err(failure) => self.missing.push(format!(
                "{set} has not joined, and needs `mqadmin cluster join {set}`: {}",
                failure.describe().replace('\n', " ")
            )),
        }
    }
}

impl Survey {
    fn known_sets(&self) -> impl Iterator<Item = &str> {
        let in_catalog = self
            .catalog
            .iter()
            .flat_map(|catalog| catalog.of_kind(Kind::Set))
            .map(Entry::name);
        self.registered.iter().map(String::as_str).chain(in_catalog)
    }

    fn newest_copy(&self) -> Option<&Candidate> {
        let with_copy = self.sets.iter().filter(|set| set.applied().is_some());
        with_copy.rev().max_by_key(|set| revision_of(set.applied()))
    }

    /// The catalog of the name servers, unless a new one has to replace it.
    fn intact_catalog(&self) -> Option<&Content> {
        let catalog = self.catalog.as_ref()?;
        let version = &catalog.version;
        let is_followed = self.sets.iter().any(|set| set.has_copy_of(version));
        let is_outdated = match self.newest_copy() {
            Some(_) if is_followed => self.sets.iter().any(|set| set.is_ahead_of(version)),
            Some(newest) => revision_of(newest.applied()) > version.revision,
            // A first run was killed before any set had joined, and sets may have changed since.
            None => {
                version.revision == FIRST_REVISION
                    && self.sets.iter().all(|set| set.settings.report.serves)
            }
        };
        (!is_outdated).then_some(catalog)
    }

    /// Revisions go on across rebuilds, so that the highest one is the newest even if ids differ.
    fn next_version(&self) -> Result<Version, Failure> {
        let mut id = [0; 8];
        SystemRandom::new()
            .fill(&mut id)
            .map_err(|_| Failure::Refused("the system gives no random numbers".to_owned()))?;
        let of_sets = self
            .sets
            .iter()
            .flat_map(|set| [set.applied(), set.settings.users_version.as_ref()])
            .flatten();
        let highest = of_sets.map(|version| version.revision).max();
        let of_name_servers = revision_of(self.catalog.as_ref().map(|catalog| &catalog.version));
        Ok(Version::new(
            format!("{:016x}", u64::from_be_bytes(id)),
            highest.map_or(FIRST_REVISION, |highest| highest.max(of_name_servers) + 1),
        ))
    }

    fn rebuild(&self, newest: &Candidate, prefer: &[String]) -> Result<(Origin, Merge), Failure> {
        let (source, mut values) = match &self.catalog {
            Some(left) if left.version.revision > revision_of(newest.applied()) => {
                ("the name servers", values_of(left.entries.values()))
            }
            _ => (newest.name(), values_of(&newest.settings.copy)),
        };
        // Nobody can tell any more which messages a mark was meant for.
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
            match set.applied() {
                Some(_) => note_outdated(&mut merge, set),
                None => merge.add(set.source(), prefer)?,
            }
        }
        Ok((Origin::Rebuilt(source.to_owned()), merge))
    }

    /// Those of one set only: the users of all sets together would include deleted ones.
    fn newest_users(&self) -> Values {
        let with_users = self
            .sets
            .iter()
            .filter(|set| set.settings.users_version.is_some());
        let newest = with_users
            .max_by_key(|set| revision_of(set.settings.users_version.as_ref()))
            .map(|set| &set.settings);
        let of_set = revision_of(newest.and_then(|settings| settings.users_version.as_ref()));
        let mut values = match &self.catalog {
            Some(left) if CatalogUsers::last_change(left) > Some(of_set) => {
                values_of(left.entries.values())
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

fn revision_of(version: Option<&Version>) -> i64 {
    version.map_or(ABSENT, |version| version.revision)
}

/// Lists the settings that a set has from an older copy.
fn note_outdated(merge: &mut Merge, set: &Candidate) {
    let entries = merge.values.clone();
    let catalog = Source {
        name: CATALOG,
        values: &entries,
    };
    let users = set
        .settings
        .own
        .keys()
        .chain(entries.keys())
        .filter(|key| is_user(key));
    let copied = set.settings.copy.iter().map(|entry| &entry.key);
    for key in BTreeSet::from_iter(copied.chain(users)) {
        let Some(own) = Variant::at(set.source(), key) else {
            if is_user(key) {
                merge.note(
                    key,
                    format!("not at {}", set.name()),
                    Some("the set gets it"),
                );
            }
            continue;
        };
        match Variant::at(catalog, key).map(|shared| shared.compare(&own)) {
            Some(None) => {}
            Some(Some(detail)) => merge.note(key, detail, Some("taken from catalog")),
            None => {
                let outcome = if own.is_placed_topic() {
                    "the set keeps its messages"
                } else {
                    "left out"
                };
                merge.note(
                    key,
                    format!("only in the older copy of {}", set.name()),
                    Some(outcome),
                );
            }
        }
    }
}
