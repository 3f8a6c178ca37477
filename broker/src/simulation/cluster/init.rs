//! Reproduces `mqadmin cluster init` and `cluster join`. Merging conflicting settings is not simulated.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::map::{ABSENT, Entry, Opaque, Read, Version};
use minimq_protocol::catalog::sets::{Join, MembershipReport, SetSettings};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::request;

use super::Operator;
use crate::simulation::now_ms;

fn revision_of(version: &Option<Version>) -> i64 {
    version.as_ref().map_or(ABSENT, |version| version.revision)
}

fn kind_of(key: &str) -> Kind {
    Kind::split(key).unwrap().0
}

/// Chooses the entries of the new catalog, as values by key. `existing` is what the name servers hold now.
///
/// - If no set has applied a catalog yet, the first set's local settings (`own`) are taken.
/// - Otherwise the catalog is being rebuilt. The newest version is taken, whether that is `existing` or a set's copy,
///   without its tombstones.
fn newest_values(sets: &[SetSettings], existing: &Content) -> BTreeMap<String, Opaque> {
    let value_of = |entry: &Entry| (entry.key.clone(), entry.value.clone());
    let newest = sets
        .iter()
        .max_by_key(|set| revision_of(&set.report.applied))
        .unwrap();
    let mut values = match revision_of(&newest.report.applied) {
        ABSENT => return sets[0].own.clone(),
        revision if revision < existing.version.revision => {
            BTreeMap::from_iter(existing.entries.values().map(value_of))
        }
        _ => newest.copy.iter().map(value_of).collect(),
    };
    // Drop the tombstones (`Mark`, `DroppedMarks`), and choose the users separately. A set's copy of the catalog has no
    // users: they are among its local settings, and `users_version` says from which revision they come.
    values.retain(|key, _| !matches!(kind_of(key), Kind::Mark | Kind::DroppedMarks | Kind::User));
    let set_with_newest_users = sets
        .iter()
        .max_by_key(|set| revision_of(&set.users_version))
        .unwrap();
    if revision_of(&set_with_newest_users.users_version) < existing.version.revision {
        values.extend(existing.of_kind(Kind::User).map(value_of));
    } else {
        values.extend(
            set_with_newest_users
                .own
                .clone()
                .into_iter()
                .filter(|(key, _)| kind_of(key) == Kind::User),
        );
    }
    values
}

impl Operator {
    pub(super) async fn read_catalog(&self) -> Option<Content> {
        let mut content = Content::default();
        content.update(self.catalog.read(&Read::default()).await.ok()?);
        Some(content)
    }

    pub(super) async fn membership(&self) -> Option<MembershipReport> {
        let answer = self
            .client
            .call(Command::request(request::GET_CATALOG_STANDING))
            .await
            .ok()?;
        Some(MembershipReport::from_json(&answer.body).unwrap())
    }

    async fn settings(&self) -> Option<SetSettings> {
        let answer = self
            .client
            .call(Command::request(request::GET_SET_SETTINGS))
            .await
            .ok()?;
        Some(SetSettings::from_json(&answer.body).unwrap())
    }

    /// Makes the broker's set join the current catalog. The set skips all existing tombstones of deleted topics.
    pub(super) async fn join(&self) -> Option<()> {
        let join = Join::new(
            self.read_catalog().await?.version,
            self.settings().await?.own,
        );
        self.client
            .call(Command::request(request::JOIN_CATALOG).with_body(join.to_wire()))
            .await
            .ok()?;
        self.client
            .log_event(format!("the set has joined {:?}", join.version));
        Some(())
    }
}

/// Creates or rebuilds the catalog `id`, given a connection to each set's master. If an earlier attempt has already
/// published it, only the joins are repeated.
pub(super) async fn init(masters: &[Operator], id: &str) -> Option<()> {
    let existing = masters[0].read_catalog().await?;
    if existing.version.id != id {
        let mut sets = Vec::new();
        for master in masters {
            sets.push(master.settings().await?);
        }
        // The new catalog's revision must exceed every revision that a set or the name servers have seen.
        let versions = sets
            .iter()
            .flat_map(|set| [&set.report.applied, &set.users_version]);
        let highest = versions
            .map(revision_of)
            .fold(existing.version.revision, i64::max);
        let version = Version::new(id.to_owned(), highest + 1);
        let values = newest_values(&sets, &existing).into_iter();
        // An entry that is staged with `ABSENT` gets the revision of `version`.
        let entries = values
            .map(|(key, value)| Entry::new(key, ABSENT, value))
            .collect();
        let replaces = Some(existing.version).filter(|version| version.revision != ABSENT);
        let catalog = &masters[0].catalog;
        let draft = catalog.stage(version, replaces, entries).await.ok()?;
        catalog.publish(draft).await.ok()?;
    }
    for master in masters {
        master.join().await?;
    }
    let mut model = masters[0].model.get();
    model.is_initialized = true;
    if let Some(loss) = model.losses.last_mut() {
        loss.rebuilt_ms = now_ms();
    }
    Some(())
}
