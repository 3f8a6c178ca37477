//! Merges the local settings of broker sets into the entries of the catalog, and lists where they differ. The user
//! resolves conflicts with `--prefer`.
//!
//! Merging does not fail on a conflict, but records it, so that `refuse_conflicts` can report all conflicts together.
//!
//! A topic's entry has a placement for each set that hosts it (`sets`), and lists the sets whose placement was removed
//! (`left`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use minimq_protocol::catalog::entries::{GroupEntry, Placement, TopicEntry};
use minimq_protocol::catalog::map::Opaque;
use minimq_protocol::catalog::setting::{Kind, Setting};
use serde::Serialize;
use serde_json::Value;

use crate::failure::Failure;
use crate::queries::placements::has_placements;
use crate::queries::settings::{Settings, differing_keys, settings_of_group, value_text};

/// Stands for the catalog in `--prefer`.
pub const CATALOG: &str = "catalog";

/// Encoded settings by catalog key.
pub(super) type Values = BTreeMap<String, Opaque>;

/// The settings of a set, or the entries of the catalog.
#[derive(Clone, Copy)]
pub(super) struct Source<'s> {
    pub(super) name: &'s str,
    pub(super) values: &'s Values,
}

/// A setting on which the sources disagree, and how that is resolved.
#[derive(Serialize)]
pub struct Difference {
    pub key: String,
    pub detail: String,
    /// `None` for a conflict that `--prefer` does not decide.
    pub outcome: Option<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}: {} ({})",
            self.key.replacen('/', " ", 1),
            self.detail,
            self.outcome.as_deref().unwrap_or("conflict")
        )
    }
}

#[derive(Default)]
pub(super) struct Merge {
    pub(super) values: Values,
    pub(super) differences: Vec<Difference>,
}

impl Merge {
    /// Builds a first catalog from the union of the sets' settings.
    pub(super) fn of_sets(sets: &[Source<'_>], prefer: &[String]) -> Result<Self, Failure> {
        let mut merge = Self::default();
        for key in BTreeSet::from_iter(sets.iter().flat_map(|set| set.values.keys())) {
            let mut variants =
                Vec::from_iter(sets.iter().filter_map(|set| SourceValue::at(*set, key)));
            // An operator's settings for a group at one set override the auto-created default copies at other sets.
            if variants.iter().any(|variant| !variant.is_default_group()) {
                variants.retain(|variant| !variant.is_default_group());
            }
            let Some(winner) = merge.choose(&variants, prefer) else {
                continue;
            };
            let mut value = winner.value.clone();
            if winner.is_placed_topic() {
                // Take the winner's attributes, but the placements of all sets.
                let mut topic = winner.topic()?;
                for variant in &variants {
                    let local = variant.topic()?;
                    topic.sets.extend(local.sets.0);
                    topic.left.extend(local.left);
                }
                value = topic.encode();
            } else if variants.len() < sets.len() && !winner.is_default_group() {
                let names = Vec::from_iter(variants.iter().map(|variant| variant.source));
                merge.record_difference(
                    key,
                    format!("only at {}", names.join(", ")),
                    Some("all sets get it"),
                );
            }
            merge.values.insert(key.clone(), value);
        }
        Ok(merge)
    }

    /// Merges one more set into the entries. The set's users are never added, because a store from an old backup would
    /// bring deleted users back.
    pub(super) fn add(&mut self, set: Source<'_>, prefer: &[String]) -> Result<(), Failure> {
        let before = self.values.clone();
        let catalog = Source {
            name: CATALOG,
            values: &before,
        };
        for key in BTreeSet::from_iter(before.keys().chain(set.values.keys())) {
            match (SourceValue::at(catalog, key), SourceValue::at(set, key)) {
                (Some(in_catalog), Some(local)) if local.kind() == Some(Kind::User) => {
                    if let Some(detail) = in_catalog.describe_difference(&local) {
                        self.record_difference(key, detail, Some("the catalog's users stay"));
                    }
                }
                (Some(in_catalog), Some(local)) => {
                    self.merge_existing(in_catalog, local, prefer)?
                }
                (None, Some(local)) => self.merge_local_only(local, prefer),
                (Some(in_catalog), None) if in_catalog.affects(set.name)? => self
                    .record_difference(
                        key,
                        format!("not at {}", set.name),
                        Some("the set gets it"),
                    ),
                _ => {}
            }
        }
        Ok(())
    }

    /// Merges a setting that the set has and the catalog lacks.
    fn merge_local_only(&mut self, local: SourceValue<'_>, prefer: &[String]) {
        // A group with default settings gets an entry only when an operator changes it.
        if local.is_default_group() {
            return;
        }
        let preferred = prefer
            .iter()
            .find(|name| [CATALOG, local.source].contains(&name.as_str()));
        let outcome = match (local.kind(), preferred) {
            (Some(Kind::User), _) => Some("left out: create it again if it is needed"),
            // The catalog may lack this entry because an operator has removed it. Bringing back a filter or a broker
            // setting could drop messages at all sets, so the user must decide.
            (Some(Kind::Attachment | Kind::BrokerKey), None) => None,
            (Some(Kind::Attachment | Kind::BrokerKey), Some(name)) if name == CATALOG => {
                Some("left out")
            }
            _ => {
                self.values
                    .insert(local.key.to_owned(), local.value.clone());
                Some("added")
            }
        };
        self.record_difference(local.key, format!("only at {}", local.source), outcome);
    }

    fn merge_existing(
        &mut self,
        in_catalog: SourceValue<'_>,
        local: SourceValue<'_>,
        prefer: &[String],
    ) -> Result<(), Failure> {
        if local.is_default_group() {
            if let Some(detail) = in_catalog.describe_difference(&local) {
                self.record_difference(local.key, detail, Some("taken from catalog"));
            }
            return Ok(());
        }
        let mut variants = [in_catalog, local];
        // If the catalog already has a placement for this set, a different placement at the set is a conflict too.
        if local.is_placed_topic() && in_catalog.topic()?.sets.contains_key(local.source) {
            variants = variants.map(|variant| SourceValue {
                compared_set: Some(local.source),
                ..variant
            });
        }
        let Some(winner) = self.choose(&variants, prefer) else {
            return Ok(());
        };
        let value = if local.is_placed_topic() {
            let mut topic = in_catalog.topic()?;
            let set_wins = winner.source == local.source;
            merge_topic(&mut topic, local.topic()?, local.source, set_wins);
            topic.encode()
        } else {
            winner.value.clone()
        };
        self.values.insert(local.key.to_owned(), value);
        Ok(())
    }

    /// Chooses among the values that several sources have for one key. If all are equivalent, returns the first.
    /// Otherwise records the difference, and returns the value of the source that comes first in `prefer`. `None` if
    /// `prefer` names none of the sources.
    fn choose<'v>(
        &mut self,
        variants: &[SourceValue<'v>],
        prefer: &[String],
    ) -> Option<SourceValue<'v>> {
        let (first, others) = variants.split_first()?;
        let details = Vec::from_iter(
            others
                .iter()
                .filter_map(|other| first.describe_difference(other)),
        );
        if details.is_empty() {
            return Some(*first);
        }
        let winner = prefer
            .iter()
            .find_map(|name| variants.iter().find(|variant| variant.source == name));
        let outcome = winner.map(|winner| format!("taken from {}", winner.source));
        self.record_difference(first.key, details.join("; "), outcome.as_deref());
        winner.copied()
    }

    pub(super) fn record_difference(&mut self, key: &str, detail: String, outcome: Option<&str>) {
        self.differences.push(Difference {
            key: key.to_owned(),
            detail,
            outcome: outcome.map(str::to_owned),
        });
    }

    /// Fails if any conflict is unresolved. `choices` is the `--prefer` hint for the error message.
    pub(super) fn refuse_conflicts(&self, choices: &str) -> Result<(), Failure> {
        if self
            .differences
            .iter()
            .all(|difference| difference.outcome.is_some())
        {
            return Ok(());
        }
        let lines = Vec::from_iter(self.differences.iter().map(Difference::to_string));
        Err(Failure::Refused(format!(
            "nothing is changed, because settings conflict. Choose with {choices}:\n{}",
            lines.join("\n")
        )))
    }
}

/// Merges a set's local topic into the catalog's entry. The set's placement is added if the entry lists the set in
/// neither `sets` nor `left`. With `set_wins`, the set's placement and attributes replace those of the entry.
pub(super) fn merge_topic(entry: &mut TopicEntry, local: TopicEntry, set: &str, set_wins: bool) {
    let is_new = !entry.sets.contains_key(set) && !entry.left.contains(set);
    // Placements must not change while a resize has paused the topic, because the resize relies on them.
    if let Some(placement) = local
        .sets
        .get(set)
        .filter(|_| (is_new || set_wins) && !entry.is_paused())
    {
        entry.place(set, *placement);
    }
    if set_wins {
        entry.attributes = local.attributes;
        entry.multi_tag = local.multi_tag;
        entry.sys_flag = local.sys_flag;
    }
}

pub(super) fn decode_topic(key: &str, value: &Opaque) -> Result<TopicEntry, Failure> {
    TopicEntry::decode(value).map_err(|error| {
        Failure::Refused(format!("cannot read {key}, so upgrade mqadmin: {error}"))
    })
}

/// The value that one source has for a key.
#[derive(Clone, Copy)]
pub(super) struct SourceValue<'v> {
    source: &'v str,
    key: &'v str,
    value: &'v Opaque,
    /// For a topic: the one set whose placement `describe_difference` compares. With `None`, placements are ignored,
    /// since they may well differ between sets.
    compared_set: Option<&'v str>,
}

impl<'v> SourceValue<'v> {
    pub(super) fn at(source: Source<'v>, key: &'v str) -> Option<Self> {
        Some(Self {
            source: source.name,
            key,
            value: source.values.get(key)?,
            compared_set: None,
        })
    }

    fn kind(&self) -> Option<Kind> {
        Kind::split(self.key).map(|(kind, _)| kind)
    }

    fn topic(&self) -> Result<TopicEntry, Failure> {
        decode_topic(self.key, self.value)
    }

    /// Whether this is a topic with placements. System, retry and dead-letter topics have none.
    pub(super) fn is_placed_topic(&self) -> bool {
        matches!(Kind::split(self.key), Some((Kind::Topic, name)) if has_placements(name))
    }

    /// Brokers create groups with default settings automatically, so such a group says nothing about an operator's
    /// intent.
    pub(super) fn is_default_group(&self) -> bool {
        self.kind() == Some(Kind::Group) && *self.value == GroupEntry::default().encode()
    }

    /// Whether `set`, which lacks this catalog entry, would be changed by applying it.
    fn affects(&self, set: &str) -> Result<bool, Failure> {
        Ok(match self.kind() {
            Some(Kind::Topic) => self.topic()?.sets.contains_key(set),
            Some(Kind::Group) => !self.is_default_group(),
            Some(
                Kind::User | Kind::AccountQuota | Kind::Filter | Kind::Attachment | Kind::BrokerKey,
            ) => true,
            _ => false,
        })
    }

    /// `None` if the two values are equivalent.
    pub(super) fn describe_difference(&self, other: &Self) -> Option<String> {
        if self.value == other.value {
            return None;
        }
        let (left, right) = (self.comparable_settings(), other.comparable_settings());
        // Print values only for the kinds that are known to hold no secrets.
        let has_secrets = !matches!(
            self.kind(),
            Some(Kind::Topic | Kind::Group | Kind::AccountQuota | Kind::Filter | Kind::BrokerKey)
        );
        let parts = differing_keys(&left, &right)
            .into_iter()
            .map(|key| match has_secrets {
                true => format!("{} and {} differ in {key}", self.source, other.source),
                false => format!(
                    "{key} is {} at {} and {} at {}",
                    value_text(left.get(key)),
                    self.source,
                    value_text(right.get(key)),
                    other.source
                ),
            });
        Some(Vec::from_iter(parts).join("; ")).filter(|text| !text.is_empty())
    }

    /// The value as a flat map for `describe_difference`, without bookkeeping fields.
    fn comparable_settings(&self) -> Settings {
        let mut settings: Settings = serde_json::from_str(&self.value.0).unwrap_or_default();
        if let Some(Value::Object(attributes)) = settings.remove("attributes") {
            settings.extend(attributes);
        }
        match self.kind() {
            Some(Kind::Topic) => {
                settings.retain(|key, _| {
                    !["sets", "left", "resize", "deletedAt", "order"].contains(&key.as_str())
                });
                if let Some(Placement { read, write, perm }) = self
                    .compared_set
                    .and_then(|set| self.topic().ok()?.sets.remove(set))
                {
                    let numbers = [
                        ("readQueueNums", read),
                        ("writeQueueNums", write),
                        ("perm", perm),
                    ];
                    settings.extend(numbers.map(|(key, number)| (key.to_owned(), number.into())));
                }
            }
            // `at` is the time at which the setting was changed.
            Some(Kind::BrokerKey) => _ = settings.remove("at"),
            Some(Kind::Group) => {
                // Compare a group's consume modes, and its settings with defaults filled in. Its name does not matter.
                if let Ok(group) =
                    GroupEntry::decode(self.value).and_then(|entry| entry.settings(""))
                {
                    settings.retain(|key, _| key == "modes");
                    settings.extend(settings_of_group(&group));
                }
            }
            _ => {}
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(entries: &[(&str, &str)]) -> Values {
        entries
            .iter()
            .map(|&(key, value)| (key.to_owned(), Opaque(value.to_owned())))
            .collect()
    }

    /// The entries after the set `b` has joined, unless there is a conflict.
    fn joined(catalog: &Values, local: &Values, prefer: Option<&str>) -> Option<Values> {
        let mut merge = Merge {
            values: catalog.clone(),
            ..Merge::default()
        };
        merge
            .add(
                Source {
                    name: "b",
                    values: local,
                },
                prefer.map(str::to_owned).as_slice(),
            )
            .unwrap();
        merge.refuse_conflicts("").ok().map(|()| merge.values)
    }

    #[test]
    fn first_use_and_the_defaults_of_stock_tools_are_no_conflict() {
        // One group at three sets: auto-created, changed by an operator, and changed by a tool that also writes a
        // default value.
        let groups = [
            "{}",
            r#"{"retryMaxTimes":3}"#,
            r#"{"consumeTimeoutMinute":15,"retryMaxTimes":3}"#,
        ]
        .map(|value| values(&[("group/G", value)]));
        let merge = Merge::of_sets(
            &groups.each_ref().map(|values| Source {
                name: "set",
                values,
            }),
            &[],
        )
        .unwrap();
        assert_eq!(merge.values, groups[1]);
        assert_eq!(
            joined(&groups[1], &groups[0], Some("b")).as_ref(),
            Some(&groups[1])
        );
    }

    #[test]
    fn a_joining_set_attaches_a_filter_only_on_request_and_changes_no_user() {
        let attachment = ("attachment/T@G", r#"{"filter":"f"}"#);
        let user = ("user/kept", r#"{"password":"new"}"#);
        let catalog = values(&[user]);
        let local = values(&[
            attachment,
            ("user/kept", r#"{"password":"old"}"#),
            ("user/deleted", "{}"),
        ]);
        assert_eq!(joined(&catalog, &local, None), None);
        assert_eq!(
            joined(&catalog, &local, Some("b")),
            Some(values(&[attachment, user]))
        );
        assert_eq!(joined(&catalog, &local, Some(CATALOG)), Some(catalog));
    }

    #[test]
    fn a_joining_set_changes_only_its_own_placement() {
        // `sets` maps each placement, "read queues,write queues,permission", to the sets that have it.
        let topic = |value| values(&[("topic/T", value)]);
        let local = topic(r#"{"sets":{"4,4,6":"b"}}"#);
        let merged = Some(topic(r#"{"sets":{"4,4,6":"b","8,8,6":"a"}}"#));
        assert_eq!(
            joined(&topic(r#"{"sets":{"8,8,6":"a"}}"#), &local, None),
            merged
        );
        let at_both = topic(r#"{"sets":{"8,8,6":"a b"}}"#);
        assert_eq!(joined(&at_both, &local, None), None);
        assert_eq!(joined(&at_both, &local, Some("b")), merged);
        let moved = topic(r#"{"left":["b"],"sets":{"8,8,6":"a"}}"#);
        assert_eq!(joined(&moved, &local, None), Some(moved));
    }
}
