//! Shows and changes the configuration keys of brokers. A change goes either into the catalog, or locally onto each
//! broker's own disk. Only a change in the catalog reaches brokers that are added later.

use std::collections::BTreeMap;

use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::connection::topology::CatalogView;
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::applied::{ApplyOutcome, ChangedEntries, wait_until_applied};
use minimq_ops::operations::shorter_time;
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::Report;
use minimq_ops::queries::parse_properties;
use minimq_ops::queries::settings::Settings;
use minimq_ops::queries::topics::RETENTION_KEYS;
use serde_json::json;

use crate::settings::Setting;
use crate::settings::differences::with_value_diff;
use crate::stock::brokers::{UpdateBrokerConfigArgs, config_report, update_config, updated_line};
use crate::syntax::command::Outcome;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyListing {
    All,
    Changed,
}

/// Returns a report of the targeted brokers' settings, and the *origin* of each non-default value, such as the command
/// line. The origins are `None` if several brokers answer, or if the broker reports none, as with RocketMQ's.
pub(crate) async fn describe(
    cx: &Context,
    target: &Target,
    listing: KeyListing,
) -> Result<(Report, Option<BTreeMap<String, String>>), Failure> {
    let brokers = target.members(cx).await?;
    let (configs, _failures) = cx
        .fan_out(&brokers, |addr| cx.admin.broker_config(addr))
        .await?;
    let [(addr, text)] = &configs[..] else {
        return Ok((config_report(configs, &[]), None));
    };
    let values = parse_properties(text);
    let origins = cx
        .admin
        .key_origins(addr)
        .await?
        .map(|answer| answer.origins);
    let mut report = config_report(configs, &[]);
    if let Some(origins) = origins.as_ref().filter(|_| listing == KeyListing::Changed) {
        let row = |(key, origin): (&String, &String)| {
            [
                key.clone(),
                values.get(key).cloned().unwrap_or_default(),
                origin.clone(),
            ]
        };
        report = Report::default()
            .columns(
                &Vec::from_iter(origins.iter().map(row)),
                &[
                    ("Key", "key", |[key, _, _]| plain_cell(&**key)),
                    ("Value", "value", |[_, value, _]| plain_cell(&**value)),
                    ("From", "from", |[_, _, origin]| plain_cell(&**origin)),
                ],
            )
            .line("The other keys have their defaults; --all lists them.")
            .with_json(report.json().clone());
    }
    Ok((report, origins))
}

pub(crate) async fn alter_broker(cx: &Context, target: &Target, settings: &[Setting]) -> Outcome {
    let report = alter_locally(cx, target, settings).await?;
    Ok(report.line("This change is local: the members that are not named above, a replacement and a restored store do \
                    not get it. With a catalog, `mqadmin cluster alter` covers them."))
}

pub(crate) async fn unset_at_broker(cx: &Context, broker: &str, keys: &[String]) -> Outcome {
    let addr = cx.broker_addr(broker).await?;
    let target = Target {
        broker: Some(addr.clone()),
        cluster: None,
    };
    let altered = cx
        .admin
        .key_origins(&addr)
        .await?
        .unwrap_or_default()
        .altered;
    let changes = keys.iter().map(|key| (key, altered.get(key)));
    change_keys(cx, &target, changes, async |key, value| {
        let Some(value) = value else {
            return Err(Failure::NotFound(format!(
                "{addr} has no change of {key} that can be unset: `mqadmin broker describe {addr}` shows where its value comes from"
            )));
        };
        if RETENTION_KEYS.contains(&key.as_str()) {
            shorter_time::confirm_unset(cx, std::slice::from_ref(&addr), key, |origins| &origins.altered).await?;
        }
        cx.admin.unset_broker_key(&addr, key, value).await?;
        Ok(Report::new(json!({ "key": key, "value": value, "brokers": [addr] })).line(updated_line(&addr)))
    })
    .await
}

pub(crate) async fn alter_cluster(
    cx: &Context,
    target: &Target,
    settings: &[Setting],
    unset: &[String],
) -> Outcome {
    if let Some(catalog) = target.catalog(cx).await? {
        return alter_catalog(cx, target, &catalog, settings, unset).await;
    }
    let why_not_catalog =
        "no master follows a catalog, which `mqadmin cluster init` or `minimq --catalog` makes";
    if !unset.is_empty() {
        return Err(Failure::Refused(format!(
            "--unset is not possible, because {why_not_catalog}"
        )));
    }
    let report = alter_locally(cx, target, settings).await?;
    Ok(report.line(format!(
        "Only these brokers have the change. New members and restored stores do not get it, because {why_not_catalog}."
    )))
}

async fn alter_catalog(
    cx: &Context,
    target: &Target,
    catalog: &CatalogView,
    settings: &[Setting],
    unset: &[String],
) -> Outcome {
    if let Some(Setting { key, .. }) = settings.iter().find(|setting| unset.contains(&setting.key))
    {
        return Err(Failure::Usage(format!(
            "{key} is given to both --set and --unset"
        )));
    }
    let new_values = settings
        .iter()
        .map(|Setting { key, value }| (key, Some(value)));
    let changes = new_values.chain(unset.iter().map(|key| (key, None)));
    let report = change_keys(cx, target, changes, async |key, value| {
        if RETENTION_KEYS.contains(&key.as_str()) {
            confirm_retention_change(cx, catalog, key, value).await?;
        }
        cx.admin
            .set_cluster_key(&catalog.proposer, key, value.map(String::as_str))
            .await?;
        let entries = ChangedEntries::BrokerKey(key);
        let ApplyOutcome {
            brokers: masters,
            failures,
        } = wait_until_applied(cx, catalog, entries).await;
        let sets = catalog
            .sets
            .values()
            .filter(|set| set.master().is_some_and(|master| masters.contains(master)));
        let mut brokers = Vec::from_iter(sets.flat_map(|set| set.brokers.values()));
        let hiding = altered_at(cx, &brokers, key).await;
        brokers.retain(|addr| !hiding.contains(addr));
        let hidden = hiding.iter().filter(|_| value.is_some()).map(|addr| {
            format!("{addr} keeps its own {key}, until `mqadmin broker alter {addr} --unset {key}`")
        });
        Ok(Report::new(
            json!({ "key": key, "value": value.cloned().unwrap_or_default(), "brokers": brokers }),
        )
        .lines(brokers.iter().map(|addr| updated_line(addr)))
        .with_failures(failures)
        .with_failures(hidden))
    });
    let closing_line = match settings {
        [] => "Each broker now uses its own value, and so do later members and sets.",
        _ => {
            "The catalog has the change, so it also holds for later members and sets, and after a restore."
        }
    };
    Ok(report.await?.line(closing_line))
}

/// Those of `brokers` at which `mqadmin broker alter` has set the key.
async fn altered_at<'b>(cx: &Context, brokers: &[&'b String], key: &str) -> Vec<&'b String> {
    let answers = cx
        .map_concurrently(brokers, |addr| cx.admin.key_origins(addr))
        .await;
    let answers = brokers.iter().zip(answers);
    let altered = answers.filter(
        |(_, answer)| matches!(answer, Ok(Some(origins)) if origins.altered.contains_key(key)),
    );
    altered.map(|(addr, _)| *addr).collect()
}

/// Asks for confirmation if the change would delete messages. `hours` is `None` for `--unset`.
async fn confirm_retention_change(
    cx: &Context,
    catalog: &CatalogView,
    key: &str,
    hours: Option<&String>,
) -> Result<(), Failure> {
    match hours {
        Some(hours) => {
            let masters = Vec::from_iter(
                catalog
                    .sets
                    .values()
                    .filter_map(|set| set.master().cloned()),
            );
            let settings = BTreeMap::from([(key.to_owned(), hours.clone())]);
            shorter_time::confirm(cx, &masters, |addr| {
                cx.admin.preview_settings(addr, &settings)
            })
            .await
        }
        None => {
            let members = catalog.sets.values().flat_map(|set| set.brokers.values());
            shorter_time::confirm_unset(cx, &Vec::from_iter(members.cloned()), key, |origins| {
                &origins.own_values
            })
            .await
        }
    }
}

async fn alter_locally(cx: &Context, target: &Target, settings: &[Setting]) -> Outcome {
    let changes = settings.iter().map(|Setting { key, value }| (key, value));
    let report = change_keys(cx, target, changes, async |key, value| {
        let args = UpdateBrokerConfigArgs {
            target: target.clone(),
            key: key.clone(),
            value: value.clone(),
            update_all_broker: target.cluster.is_some(),
        };
        update_config(cx, &args).await
    });
    report.await
}

async fn change_keys<'k, V>(
    cx: &Context,
    target: &Target,
    changes: impl Iterator<Item = (&'k String, V)>,
    change: impl AsyncFn(&String, V) -> Outcome,
) -> Outcome {
    let mut report = Report::new(json!({}));
    for (index, (key, value)) in changes.enumerate() {
        let read_settings = async |cx: &Context| settings_of(cx, target).await;
        report = match with_value_diff(
            cx,
            std::slice::from_ref(key),
            read_settings,
            change(key, value),
        )
        .await
        {
            Ok(done) => report.section(key, done),
            // If the first key fails, nothing has changed yet, so the whole command fails. The failure of a later
            // key is reported beside the changes already made.
            Err(failure) if index == 0 => return Err(failure),
            Err(failure) => {
                report.with_failure(format!("{key} is not changed: {}", failure.describe()))
            }
        };
    }
    Ok(report)
}

async fn settings_of(cx: &Context, target: &Target) -> Result<Vec<Settings>, Failure> {
    let members = target.members(cx).await?;
    let (configs, _failures) = cx
        .fan_out(&members, |addr| cx.admin.broker_config(addr))
        .await?;
    let settings = |text: &str| {
        parse_properties(text)
            .into_iter()
            .map(|(key, value)| (key, value.into()))
            .collect()
    };
    Ok(configs.iter().map(|(_, text)| settings(text)).collect())
}
