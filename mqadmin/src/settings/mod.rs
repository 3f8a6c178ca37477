//! The settings of topics and groups, for the verbs `create`, `alter` and `describe`. The key of `--set KEY=VALUE` is
//! either a fixed field, such as `perm`, or an attribute, such as `reserve.time`.

pub(crate) mod differences;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::topics::PlacedTopic;
use minimq_ops::options::units::without_unit;
use minimq_ops::options::values::{WrongValue, choice};
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::queries::by_set::{BrokerSetSettings, Kind};
use minimq_ops::queries::settings::{Settings, of_topic, value_text};
use minimq_ops::wording;
use minimq_protocol::settings::attributes::Owner;
use serde_json::{Value, json};

pub(crate) const RESERVE_TIME: &str = "reserve.time";

#[derive(Clone)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl FromStr for Setting {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        let (key, value) = text.split_once('=').unwrap_or_default();
        let (key, value) = (key.trim().to_owned(), value.trim().to_owned());
        if key.is_empty() || value.is_empty() {
            return Err(WrongValue::new(text, "KEY=VALUE"));
        }
        let value = as_number(&key, &value);
        Ok(Self { key, value })
    }
}

/// Converts a permission such as `read-only`, or a duration such as `2m`, to the number that brokers expect.
fn as_number(key: &str, value: &str) -> String {
    match choice(value, wording::PERMISSIONS) {
        Ok(perm) if key == "perm" => perm.to_string(),
        _ => without_unit(key, value),
    }
}

/// The new value of each key. `None` removes an attribute.
#[derive(Clone, Default)]
pub(crate) struct Changes(BTreeMap<String, Option<String>>);

impl Changes {
    pub(crate) fn new(set: &[Setting], unset: &[String]) -> Result<Self, Failure> {
        let mut changes = Self::default();
        for Setting { key, value } in set {
            changes.insert(key, Some(value.clone()))?;
        }
        for key in unset {
            changes.insert(key, None)?;
        }
        Ok(changes)
    }

    /// If an option such as `--retries` was given, adds its value as if it had been written as `--set key=value`.
    pub(crate) fn with(mut self, key: &str, value: Option<impl ToString>) -> Result<Self, Failure> {
        if let Some(value) = value {
            self.insert(key, Some(as_number(key, &value.to_string())))?;
        }
        Ok(self)
    }

    fn insert(&mut self, key: &str, value: Option<String>) -> Result<(), Failure> {
        match self.0.insert(key.to_owned(), value) {
            Some(_) => Err(Failure::Usage(format!(
                "{key} is given twice: give it once"
            ))),
            None => Ok(()),
        }
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub(crate) fn take_field<T, E: Display>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Failure> {
        match self.0.remove(key) {
            None => Ok(None),
            Some(None) => Err(Failure::Usage(format!(
                "{key} cannot be unset: give it a value with --set"
            ))),
            Some(Some(text)) => parse(&text)
                .map(Some)
                .map_err(|error| Failure::Usage(format!("{key} {error}"))),
        }
    }

    /// The keys that `take_field` has not removed, as attribute changes in the form `+key=value,-key`.
    pub(crate) fn attributes(&self) -> Result<Option<String>, Failure> {
        let parts = Vec::from_iter(self.0.iter().map(|(key, value)| match value {
            Some(value) => format!("+{key}={value}"),
            None => format!("-{key}"),
        }));
        if parts.iter().any(|part| part.contains(',')) {
            return Err(Failure::Usage(
                "an attribute cannot contain a comma: repeat --set or --unset for each one"
                    .to_owned(),
            ));
        }
        Ok((!parts.is_empty()).then(|| parts.join(",")))
    }

    /// Makes `create` idempotent. Fails if the topic or group exists with other values than requested. Returns the verb
    /// for the report: "already exists" if every set has it, and otherwise "created".
    pub(crate) async fn check_create_and_describe(
        &self,
        cx: &Context,
        kind: Kind,
        name: &str,
        target: &Target,
    ) -> Result<&'static str, Failure> {
        let sets = current_settings(cx, kind, name, target).await?;
        // A catalog gives a topic the same attributes at all sets, also at those outside the target.
        let placed = match target.broker {
            Some(_) => topic_in_catalog(cx, kind, name, target).await?,
            None => None,
        };
        let any_copy = placed.and_then(|topic| topic.configs_by_set.values().next().map(of_topic));
        for (key, requested) in &self.0 {
            let Some(requested) = requested else { continue };
            let is_attribute = Owner::Topic.check(key, requested).is_ok();
            let shared = any_copy.as_ref().filter(|_| is_attribute);
            let requested = canonical(requested);
            let mut existing = sets.iter().flatten().chain(shared);
            if existing.any(|values| values.get(key) != Some(&requested)) {
                let noun = kind.noun();
                return Err(Failure::Refused(format!(
                    "{noun} {name} already exists with another {key}: `mqadmin {noun} alter {name}` changes it"
                )));
            }
        }
        Ok(if sets.iter().all(Option::is_some) {
            "already exists"
        } else {
            "created"
        })
    }

    /// Fails if there is nothing to change. Also fails if the topic or group does not exist, because `alter` would
    /// otherwise create one under a mistyped name.
    pub(crate) async fn check_alter(
        &self,
        cx: &Context,
        kind: Kind,
        name: &str,
        target: &Target,
    ) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Err(Failure::Usage(
                "say what to change, for example with --set KEY=VALUE".to_owned(),
            ));
        }
        if topic_in_catalog(cx, kind, name, target)
            .await?
            .is_some_and(|topic| !topic.configs_by_set.is_empty())
        {
            return Ok(());
        }
        kind.required_settings(cx, name, &target.masters(cx).await?)
            .await
            .map(drop)
    }
}

/// The topic's configuration at each set, according to the catalog. `None` for a group, or if no catalog applies.
async fn topic_in_catalog(
    cx: &Context,
    kind: Kind,
    name: &str,
    target: &Target,
) -> Result<Option<PlacedTopic>, Failure> {
    match kind {
        Kind::Topic => PlacedTopic::read(cx, target, name).await,
        Kind::Group => Ok(None),
    }
}

/// The current settings at each targeted set, or `None` where the topic or group does not exist yet.
pub(crate) async fn current_settings(
    cx: &Context,
    kind: Kind,
    name: &str,
    target: &Target,
) -> Result<Vec<Option<Settings>>, Failure> {
    if let Some(topic) = topic_in_catalog(cx, kind, name, target).await? {
        // The name servers store whether a topic is ordered, so add that to the settings of each set.
        let order = kind.settings_at_name_servers(cx, name).await?;
        let with_order = |config| of_topic(config).into_iter().chain(order.clone()).collect();
        return Ok(topic
            .sets()
            .map(|(_, config)| config.map(with_order))
            .collect());
    }
    let masters = target.masters(cx).await?;
    let found = kind.settings(cx, name, &masters).await?.sets;
    let mut sets = Vec::from_iter(found.into_iter().map(|set| Some(set.values)));
    sets.resize(masters.len(), None);
    Ok(sets)
}

pub(crate) async fn read_existing(
    cx: &Context,
    kind: Kind,
    name: &str,
    target: &Target,
) -> Result<Vec<Settings>, Failure> {
    let sets = current_settings(cx, kind, name, target).await?;
    Ok(sets.into_iter().flatten().collect())
}

/// Normalizes a value, so that different spellings of it compare equal.
fn canonical(value: &str) -> Value {
    serde_json::from_str(value).unwrap_or_else(|_| value.into())
}

pub(crate) fn result_report(
    kind: Kind,
    name: &str,
    result_text: &str,
    brokers: &[String],
) -> Report {
    let noun = kind.noun();
    // `brokers` is empty if the only affected set is down. The change is then stored only in the catalog.
    let location = if brokers.is_empty() {
        "the catalog".to_owned()
    } else {
        brokers.join(", ")
    };
    Report::new(json!({ noun: name, "brokers": brokers }))
        .line(format!("{noun} {name} {result_text} at {location}"))
}

struct SettingRow<'s> {
    key: &'s str,
    value: Option<String>,
    brokers: Vec<&'s str>,
    differs: bool,
}

/// The table of settings that `describe` shows. If the sets differ on a key, each value gets its own row.
pub(crate) fn table(sets: &[BrokerSetSettings]) -> Report {
    let mut rows = Vec::new();
    for key in BTreeSet::from_iter(sets.iter().flat_map(|set| set.values.keys())) {
        let mut sets_by_value: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for set in sets {
            sets_by_value
                .entry(set.values.get(key).map(|value| value_text(Some(value))))
                .or_default()
                .push(&set.broker);
        }
        let differs = sets_by_value.len() > 1;
        rows.extend(
            sets_by_value
                .into_iter()
                .map(|(value, brokers)| SettingRow {
                    key,
                    value,
                    brokers,
                    differs,
                }),
        );
    }
    Report::default().columns(
        &rows,
        &[
            ("Setting", "key", |row| {
                plain_cell(row.key).colour_row_if(row.differs, Colour::Yellow)
            }),
            ("Value", "value", |row| match row.value.as_deref() {
                Some(value) => formatted_cell(value, wording::setting(row.key, value)),
                None => formatted_cell(None::<&str>, "(not set)"),
            }),
            ("Brokers", "brokers", |row| {
                let names = row.brokers.join(",");
                formatted_cell(
                    row.brokers.clone(),
                    if row.differs { &names } else { "all" },
                )
            }),
        ],
    )
}
