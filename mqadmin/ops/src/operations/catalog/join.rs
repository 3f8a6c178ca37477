//! `cluster join`: merges a set's local settings into the catalog, and then admits the set at the resulting version.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::catalog::accounts::UserDeletions;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::map::{Entry, Read, Reason, Refusal, Version};
use minimq_protocol::catalog::sets::{CatalogMembership, Join, SetSettings};
use minimq_protocol::catalog::setting::{Kind, Setting};
use minimq_protocol::code::request;
use minimq_protocol::refusal::RefusalKind;

use super::merge::{
    CATALOG, Difference, Merge, Source, SourceValue, Values, decode_topic, merge_topic,
};
use super::{MAX_ATTEMPTS, edit_catalog};
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;
use crate::queries::answers::is_unsupported_request;
use crate::queries::catalog::client;

/// Long, because the master applies the whole catalog and waits for its slaves before it answers.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A set that is about to join, with the settings that its master has reported: those in force (`settings.own`), and
/// its copy of the catalog, if any (`settings.copy`).
pub struct Candidate {
    pub master: BrokerAddress,
    pub settings: SetSettings,
}

pub struct Joined {
    pub version: Version,
    pub differences: Vec<Difference>,
}

pub(super) fn values_of<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> Values {
    entries
        .into_iter()
        .map(|entry| (entry.key.clone(), entry.value.clone()))
        .collect()
}

pub(super) fn unchecked_broker_warning(who: &str) -> String {
    format!("{who} was not reached. It must be a broker of mini-MQ when it returns")
}

impl Candidate {
    /// Reads a set's settings, after checking that its registered `brokers` support a catalog. `None` if none of them
    /// is a master.
    pub async fn read(cx: &Context, brokers: &[BrokerAddress]) -> Result<Option<Self>, Failure> {
        for BrokerAddress {
            broker_name,
            id,
            addr,
            ..
        } in brokers
        {
            match cx.admin.catalog_standing(addr).await {
                Err(error) if is_unsupported_request(&error) => {
                    return Err(Failure::Refused(format!(
                        "{broker_name} at {addr} knows no catalog: replace it by a broker of mini-MQ first"
                    )));
                }
                // A slave that does not answer causes only a warning.
                Err(error) if error.code().is_none() && *id != MASTER_ID => cx.reach.warn(
                    unchecked_broker_warning(&format!("{broker_name} ({id}) at {addr}")),
                ),
                answer => drop(answer?),
            }
        }
        let Some(master) = brokers.iter().find(|broker| broker.id == MASTER_ID) else {
            return Ok(None);
        };
        let settings = cx.admin.settings_of_set(&master.addr).await?;
        Ok(Some(Self {
            master: master.clone(),
            settings,
        }))
    }

    pub(super) fn name(&self) -> &str {
        &self.master.broker_name
    }

    pub(super) fn source(&self) -> Source<'_> {
        Source {
            name: self.name(),
            values: &self.settings.own,
        }
    }

    pub(super) fn applied_version(&self) -> Option<&Version> {
        self.settings.report.applied.as_ref()
    }

    pub fn is_member(&self) -> bool {
        matches!(
            self.settings.report.standing,
            CatalogMembership::Member | CatalogMembership::CatchingUp
        )
    }

    pub(super) fn has_copy_of(&self, catalog: &Version) -> bool {
        self.applied_version()
            .is_some_and(|applied| applied.id == catalog.id)
    }

    /// Whether the set has applied changes of this catalog that the name servers have lost.
    pub(super) fn is_ahead_of(&self, catalog: &Version) -> bool {
        self.has_copy_of(catalog) && self.settings.report.standing == CatalogMembership::Lost
    }

    /// Merges the set's settings into the catalog, and admits the set. `prefer` names the side that wins a conflict:
    /// the set or the catalog.
    ///
    /// If a set has stored messages of a topic after the catalog deleted that topic, the set leaves the deletion
    /// pending. To keep such topics, a set that has already joined may join again. That join merges nothing, but makes
    /// the set skip the pending deletions.
    pub async fn join(&self, cx: &Context, prefer: &[String]) -> Result<Joined, Failure> {
        let cluster = &self.master.cluster;
        // If the set uses access control, the name servers must too, because the catalog will hold the set's passwords.
        // An empty read with `needs_access_control` fails if they do not.
        if self.settings.report.checks_access {
            let mut empty_read = Read::default();
            empty_read.keys = Some(BTreeSet::new());
            client(cx, cluster)
                .needs_access_control(true)
                .read(&empty_read)
                .await?;
        }
        let mut differences = Vec::new();
        let version = edit_catalog(cx, cluster, |content, edits| {
            let merge = self.merged_into(content, prefer)?;
            let changed = merge.values.into_iter().filter(|(key, value)| {
                content
                    .entries
                    .get(key)
                    .is_none_or(|entry| entry.value != *value)
            });
            edits
                .values
                .extend(changed.map(|(key, value)| (key, Some(value))));
            differences = merge.differences;
            Ok(())
        })
        .await?;
        if !cx.dry_run {
            self.admit(cx, &self.settings.own, &version).await?;
        }
        Ok(Joined {
            version,
            differences,
        })
    }

    /// The catalog's entries with this set's settings merged in, and the differences to show. Fails on a conflict that
    /// `prefer` does not resolve.
    fn merged_into(&self, content: &Content, prefer: &[String]) -> Result<Merge, Failure> {
        let name = self.name();
        if self.is_ahead_of(&content.version) {
            return Err(Failure::Refused(format!(
                "{name} has changes that the name servers have lost: `mqadmin cluster init` rebuilds the catalog"
            )));
        }
        let mut merge = Merge {
            values: values_of(content.entries.values()),
            ..Merge::default()
        };
        if self.is_member() {
            // Nothing is merged. Only list the topics whose tombstone (`Kind::Mark`) the set has not applied.
            for key in self.settings.report.pending.keys() {
                if let Some((Kind::Mark, topic)) = Kind::split(key) {
                    merge.record_difference(
                        &Kind::Topic.key(topic),
                        format!("deleted, but {name} has later messages"),
                        Some("the set keeps it"),
                    );
                }
            }
        } else {
            merge.add(self.source(), prefer)?;
            // If the set never saw a topic's tombstone (`Kind::Mark`) and still has the topic, the join brings the old
            // messages back. List those topics for the operator.
            for tombstone in content.of_kind(Kind::Mark) {
                let topic = Kind::Topic.key(tombstone.name());
                if self.settings.own.contains_key(&topic) && !self.settings.copy.contains(tombstone)
                {
                    let detail = format!("{name} may have messages from before its deletion");
                    merge.record_difference(&topic, detail, Some("consumers get them"));
                }
            }
        }
        merge.refuse_conflicts(&format!("--prefer {CATALOG} or --prefer {name}"))?;
        Ok(merge)
    }

    /// Asks the set's master to follow the catalog from `version` on. `merged` holds the set's settings as they were
    /// merged into that version. The master refuses with a conflict if its settings have changed since.
    pub(super) async fn admit(
        &self,
        cx: &Context,
        merged: &Values,
        version: &Version,
    ) -> Result<(), Failure> {
        let join = Join::new(version.clone(), merged.clone());
        let admin = cx.slow_admin(JOIN_TIMEOUT);
        let answer = admin
            .raw(
                &self.master.addr,
                Command::request(request::JOIN_CATALOG).with_body(join.to_wire()),
            )
            .await?;
        match Refusal::of_answer(&answer) {
            Some(_) if RefusalKind::of(&answer) == Some(RefusalKind::NoSlave) => {
                cx.reach.warn(format!(
                    "{} has no slave in sync, so only its master has joined so far",
                    self.name()
                ));
                Ok(())
            }
            Some(refusal) => Err(refusal.into()),
            None => Ok(()),
        }
    }

    /// Like [`admit`](Self::admit), for a cluster's first catalog. A set accepts local changes until it learns of the
    /// catalog, and such a change makes the admission fail. This function then copies the changes into the catalog, and
    /// retries.
    pub(super) async fn admit_with_late_changes(
        &self,
        cx: &Context,
        version: &Version,
    ) -> Result<(), Failure> {
        let mut local = self.settings.own.clone();
        let mut version = version.clone();
        for _ in 0..MAX_ATTEMPTS {
            match self.admit(cx, &local, &version).await {
                Err(Failure::Catalog(refusal)) if refusal.reason == Reason::Conflict => {}
                outcome => return outcome,
            }
            let current_settings = cx.admin.settings_of_set(&self.master.addr).await?.own;
            let set = Source {
                name: self.name(),
                values: &current_settings,
            };
            version = edit_catalog(cx, &self.master.cluster, |content, edits| {
                add_late_changes(&local, set, content, edits)
            })
            .await?;
            local = current_settings;
        }
        Err(Failure::Refused("its settings keep changing".to_owned()))
    }
}

/// Adds to `edits` the changes of the set's settings since `before`.
fn add_late_changes(
    before: &Values,
    set: Source<'_>,
    content: &Content,
    edits: &mut Edits,
) -> Result<(), Failure> {
    for key in before.keys().chain(set.values.keys()) {
        let (old, new) = (before.get(key), set.values.get(key));
        // Skip unchanged settings, and new groups with default settings, which brokers create automatically.
        if old == new
            || old.is_none()
                && SourceValue::at(set, key).is_some_and(|group| group.is_default_group())
        {
            continue;
        }
        let mut value = new.cloned();
        // A topic's entry is shared by all sets, so merge this set's part into it instead of replacing it.
        if let (Some((Kind::Topic, _)), Some(entry)) = (Kind::split(key), content.entries.get(key))
        {
            let mut topic = decode_topic(key, &entry.value)?;
            match new.map(|new| decode_topic(key, new)).transpose()? {
                Some(local) => {
                    // A topic that is new at this set and has no attributes must not clear the entry's attributes.
                    let keeps_entry_attributes = old.is_none() && local.attributes.is_empty();
                    merge_topic(&mut topic, local, set.name, !keeps_entry_attributes);
                }
                None => drop(topic.sets.remove(set.name)),
            }
            // Remove the entry if this set has deleted the topic and no other set has it.
            value = (new.is_some() || !topic.sets.is_empty()).then(|| topic.encode());
        }
        if let (Some((Kind::User, _)), None) = (Kind::split(key), new) {
            // A user was deleted. Sets detect that by a counter of deletions in the catalog. The counter is the only
            // entry of its kind, so its name is empty.
            let mut deletions: UserDeletions = content.get("")?.unwrap_or_default();
            deletions.count += 1;
            edits.set("", &deletions);
        }
        edits.values.insert(key.clone(), value);
    }
    Ok(())
}

pub async fn read_candidate(cx: &Context, set: &str) -> Result<Candidate, Failure> {
    let mut members = cx.list_brokers(None).await?;
    members.retain(|member| member.broker_name == set);
    Candidate::read(cx, &members).await?.ok_or_else(|| {
        Failure::NotFound(format!(
            "no master of {set} is registered: start it first. `mqadmin cluster status` shows the sets"
        ))
    })
}
