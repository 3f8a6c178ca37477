//! The commands that deploy and attach filters.
//!
//! These commands need every broker set, so they report a set without a running member as unreached. A set has *missed*
//! a request if the request failed there.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use clap::Args;
use minimq_client::admin::{ClusterFilters, FilterChange};
use minimq_common::similar::most_similar;
use minimq_ops::compile_notice::CompileProgress;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::failure::Failure;
use minimq_ops::filter_module::{check_module, read_module};
use minimq_ops::operations::catalog::applied::{ChangedEntries, wait_until_applied};
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::filter_deploy::{
    Attachment, Version, attachments, broker_error_lines, parameters_text, versions,
};
use minimq_ops::queries::where_filter::WhereFilter;
use minimq_ops::queries::where_trial::Trial;
use minimq_protocol::body::{FilterAttachment, FilterNote};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::filter::on_error::OnError;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "filterAttachments",
    about: "List the groups that have a deployed filter, with its statistics",
    example: "filterAttachments -g bargain-hunters",
    confirmation: None,
    run: &Run::of(list_attachments),
}];

pub(crate) const DEPLOY: CommandSpec = CommandSpec {
    name: "filter deploy",
    about: "Check a filter module, and store it as the named filter's next version",
    example: "filter deploy affordable affordable.wasm",
    confirmation: None,
    run: &Run::of(deploy),
};

pub(crate) const ATTACH: CommandSpec = CommandSpec {
    name: "filter attach",
    about: "Let a group get only the messages that a filter or an expression keeps",
    example: "filter attach affordable -g bargain-hunters -t Orders --param limit=100 --on-error dead-letter",
    confirmation: None,
    run: &Run::of(attach),
};

pub(crate) const DETACH: CommandSpec = CommandSpec {
    name: "filter detach",
    about: "Let a group get all messages of a topic again",
    example: "filter detach -g bargain-hunters -t Orders",
    confirmation: Some("lets the group get all messages of the topic"),
    run: &Run::of(detach),
};

pub(crate) const DELETE: CommandSpec = CommandSpec {
    name: "filter delete",
    about: "Delete versions of a deployed filter that are not in use",
    example: "filter delete affordable@1",
    confirmation: Some("deletes the module"),
    run: &Run::of(delete),
};

pub(crate) const VERSIONS: CommandSpec = CommandSpec {
    name: "filter versions",
    about: "List the versions of deployed filters",
    example: "filter versions",
    confirmation: None,
    run: &Run::of(async |cx, (): &()| list_versions(cx).await),
};

#[derive(Args)]
struct FilterDeployArgs {
    /// The filter's name
    name: String,
    /// The WebAssembly module's file: binary, text or base64
    module: String,
}

#[derive(Args)]
struct FilterAttachArgs {
    /// The deployed filter: NAME@VERSION, or NAME for the newest version
    filter: Option<String>,
    /// An expression over the JSON body and properties, such as "$.total > 100", instead of a filter
    #[arg(long = "where", conflicts_with = "filter")]
    condition: Option<WhereFilter>,
    /// The consumer group
    #[arg(short, long = "consumerGroup")]
    group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// A parameter of the filter, as NAME=VALUE; may be repeated
    #[arg(long = "param", conflicts_with = "condition")]
    parameters: Vec<Parameter>,
    /// Clears the parameters. Without this or --param, attaching another version of the filter keeps them
    #[arg(long, conflicts_with = "condition")]
    no_params: bool,
    /// What to do when the filter fails on a message: fail, pass, drop or dead-letter [default: as before, else fail]
    #[arg(long, value_parser = parse_error_policy)]
    on_error: Option<&'static str>,
}

#[derive(Args)]
struct FilterDetachArgs {
    /// The consumer group
    #[arg(short, long = "consumerGroup")]
    group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
}

#[derive(Args)]
struct FilterDeleteArgs {
    /// The filter: NAME@VERSION, or NAME for all versions
    filter: String,
}

#[derive(Args)]
struct FilterAttachmentsArgs {
    /// Only this group, with the last failures and log lines
    #[arg(short, long = "consumerGroup")]
    group: Option<String>,
}

/// Splits `NAME@VERSION`. A bare `NAME` gives version 0: the newest version, or all versions when deleting.
pub(crate) fn name_and_version(filter: &str) -> Result<(&str, i32), Failure> {
    let Some((name, version)) = filter.split_once('@') else {
        return Ok((filter, 0));
    };
    let version = version.parse().ok().filter(|version| *version > 0);
    let wrong = || {
        Failure::Usage(format!(
            "{filter}: a version is a number from 1, as in {name}@3"
        ))
    };
    Ok((name, version.ok_or_else(wrong)?))
}

#[derive(Clone)]
pub(crate) struct Parameter {
    name: String,
    value: String,
}

impl FromStr for Parameter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text
            .split_once('=')
            .filter(|(name, _)| !name.trim().is_empty());
        let (name, value) =
            parts.ok_or_else(|| format!("--param takes NAME=VALUE, not {text:?}"))?;
        Ok(Self {
            name: name.trim().to_owned(),
            value: value.to_owned(),
        })
    }
}

pub(crate) fn parameters(given: &[Parameter]) -> Result<BTreeMap<String, String>, Failure> {
    let mut parameters = BTreeMap::new();
    for Parameter { name, value } in given {
        if parameters.insert(name.clone(), value.clone()).is_some() {
            return Err(Failure::Usage(format!(
                "the parameter {name} is given twice"
            )));
        }
    }
    Ok(parameters)
}

fn describe_error_policy(policy: &str) -> String {
    let effect = match OnError::parse(policy) {
        OnError::Pass => "the group gets the message",
        OnError::Drop => "the message is dropped",
        OnError::DeadLetter => "the message becomes a dead letter",
        OnError::Fail => "the group waits",
    };
    format!("If the filter fails, {effect}.")
}

fn parse_error_policy(text: &str) -> Result<&'static str, WrongValue> {
    let known = FilterAttachment::ON_ERROR;
    let found = known.iter().copied().find(|policy| *policy == text);
    found.ok_or_else(|| WrongValue(format!("is one of {}, not {text:?}", known.join(", "))))
}

/// Waits until the change has spread through the catalog, if there is one, and reports the change. `remedy` is printed
/// for each broker that missed the change.
///
/// A broker that has been down for a long time causes no error, because the name servers have forgotten it. So the
/// report also names the brokers that have the change, which lets the operator notice that one is absent.
async fn wait_and_report_change(
    cx: &Context,
    mut change: FilterChange,
    line: &str,
    remedy: &str,
) -> Report {
    let mut apply_failures = Vec::new();
    for catalog in cx
        .topology()
        .await
        .map(|topology| topology.catalogs)
        .unwrap_or_default()
    {
        if let Some(master) = change.done.iter().find_map(|set| catalog.master_of(set)) {
            // Do not report a set of this catalog that was merely unreachable, because it gets the change from the
            // catalog. An error with a response code is a refusal, and is still reported.
            change
                .missed
                .retain(|(set, error)| !catalog.sets.contains_key(set) || error.code().is_some());
            apply_failures.extend(
                wait_until_applied(
                    cx,
                    &catalog.with_proposer(master),
                    ChangedEntries::Kinds(&[Kind::Filter, Kind::Attachment]),
                )
                .await
                .failures,
            );
        }
    }
    let missed = broker_error_lines(&change.missed).into_iter();
    Report::new(json!({ "version": change.version, "brokers": change.done }))
        .line(format!("{line} at {}", change.done.join(", ")))
        .with_failures(missed.map(|line| format!("{line}; {remedy}")))
        .with_failures(apply_failures)
}

async fn deploy(cx: &Context, args: &FilterDeployArgs) -> Outcome {
    let (name, path) = (&args.name, &args.module);
    let module = read_module(path)?;
    check_module(path, &module)?;
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let before = cx.admin.deployed_filters().await?;
    let progress = CompileProgress::start(name, module.len());
    let change = cx.admin.deploy_filter(name, module).await?;
    drop(progress);
    let line = format!("{name}@{} is deployed", change.version);
    let report = wait_and_report_change(
        cx,
        change,
        &line,
        "`mqadmin filter attach` gives that broker the version later",
    )
    .await;
    Ok(report.lines(evicted_versions_line(cx, &before).await))
}

/// Names the filter versions that are gone since `before` was read. Brokers delete old versions to make room.
async fn evicted_versions_line(cx: &Context, before: &ClusterFilters) -> Option<String> {
    let now = cx
        .admin
        .deployed_filters()
        .await
        .ok()
        .filter(|now| now.missed.is_empty())?;
    let gone = versions(before)
        .into_iter()
        .map(|row| row.version)
        .filter(|old| now.find(&old.name, old.version).is_err());
    let names = Vec::from_iter(gone.map(|old| format!("{}@{}", old.name, old.version)));
    (!names.is_empty()).then(|| format!("deleted to make room: {}", names.join(", ")))
}

/// The attachment as the command line gives it, without its error policy.
fn requested_attachment(args: &FilterAttachArgs) -> Result<FilterAttachment, Failure> {
    let (group, topic) = (&args.group, &args.topic);
    if let Some(condition) = &args.condition {
        return Ok(FilterAttachment::of_expression(
            condition.text(),
            group,
            topic,
        ));
    }
    let Some(filter) = &args.filter else {
        return Err(Failure::Usage(
            "give the name of a deployed filter, or --where EXPRESSION".to_owned(),
        ));
    };
    let (name, version) = name_and_version(filter)?;
    let mut attachment = FilterAttachment::new(name, group, topic);
    (attachment.version, attachment.parameters) = (version, parameters(&args.parameters)?);
    if args.no_params && !attachment.parameters.is_empty() {
        return Err(Failure::Usage(
            "give either --param or --no-params".to_owned(),
        ));
    }
    Ok(attachment)
}

async fn attach(cx: &Context, args: &FilterAttachArgs) -> Outcome {
    let (group, topic) = (&args.group, &args.topic);
    let mut attachment = requested_attachment(args)?;
    // Check that the topic exists, because a mistyped name would leave the group without its filter.
    cx.admin.topic_route(topic).await?;
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let deployed = cx.admin.deployed_filters().await?;
    // Settings that the command line omits are inherited from the group's latest attachment.
    let existing = deployed
        .brokers
        .iter()
        .filter_map(|broker| Some(&broker.attached(group, topic)?.attachment));
    if let Some(before) = existing.max_by_key(|previous| previous.attached_timestamp) {
        attachment.on_error.clone_from(&before.on_error);
        // Keep the parameters when only the version changes: without them, the filter could drop every message.
        if before.name == attachment.name && attachment.parameters.is_empty() && !args.no_params {
            attachment.parameters.clone_from(&before.parameters);
        }
    }
    if let Some(policy) = args.on_error {
        policy.clone_into(&mut attachment.on_error);
    }
    let group_warning = unknown_group_warning(cx, &deployed, group).await;
    let trial = match &args.condition {
        Some(condition) => Some(Trial::run(cx, condition, topic).await),
        None => None,
    };
    let mut remarks = Vec::from_iter(trial.iter().map(Trial::summary));
    remarks.extend(trial.iter().flat_map(Trial::hints));
    remarks.extend(group_warning.clone());
    let progress = deployed
        .find(&attachment.name, attachment.version)
        .map(|(found, _)| CompileProgress::start(&found.name, found.size as usize));
    let change = cx.admin.attach_filter(&attachment).await?;
    drop(progress);
    attachment.version = change.version;
    let mut filter = attachment.filter();
    let mut settings = describe_error_policy(&attachment.on_error);
    if attachment.expression().is_none() {
        let parameters = Some(parameters_text(&attachment)).filter(|text| !text.is_empty());
        filter = format!("through {filter}");
        settings = format!(
            "parameters: {}. {settings}",
            parameters.as_deref().unwrap_or("none")
        );
    }
    let line = format!("group {group} consumes {topic} {filter}");
    Ok(wait_and_report_change(
        cx,
        change,
        &line,
        "the group's filter is unchanged there: repeat this command",
    )
    .await
    .line(settings)
    .wrap_json(|mut json| {
        json["unknownGroup"] = group_warning.is_some().into();
        if let Some(trial) = &trial {
            json["trial"] = trial.json();
        }
        json
    })
    // A dry run prints the requests instead of the report's lines, so it shows the remarks as warnings.
    .with_warnings(remarks.iter().filter(|_| cx.dry_run).cloned())
    .lines(remarks))
}

/// A warning if no broker knows the group. That is normal before the group's first start, but a mistyped name would
/// leave the real group without its filter.
async fn unknown_group_warning(
    cx: &Context,
    deployed: &ClusterFilters,
    group: &str,
) -> Option<String> {
    let mut known = BTreeSet::new();
    for answer in cx
        .map_concurrently(&deployed.brokers, |broker| cx.admin.groups(&broker.addr))
        .await
    {
        known.extend(answer.ok()?.subscription_group_table.into_keys());
    }
    if known.contains(group) {
        return None;
    }
    let similar = most_similar(group, known.iter().map(String::as_str));
    let question = similar.map(|name| format!(" Did you mean {name}?"));
    Some(format!(
        "No broker knows a group {group} yet. The filter applies when a group of this name starts.{}",
        question.unwrap_or_default()
    ))
}

async fn detach(cx: &Context, args: &FilterDetachArgs) -> Outcome {
    let (group, topic) = (&args.group, &args.topic);
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let change = cx.admin.detach_filter(group, topic).await?;
    let line = format!("the filter of group {group} for {topic} is detached");
    Ok(wait_and_report_change(cx, change, &line, "repeat this command").await)
}

async fn delete(cx: &Context, args: &FilterDeleteArgs) -> Outcome {
    let filter = &args.filter;
    let (name, version) = name_and_version(filter)?;
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let change = cx.admin.delete_filter(name, version).await?;
    Ok(wait_and_report_change(
        cx,
        change,
        &format!("{filter} is deleted"),
        "repeat this command",
    )
    .await)
}

async fn list_versions(cx: &Context) -> Outcome {
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let deployed = cx.admin.deployed_filters().await?;
    Ok(versions_table(&versions(&deployed)).with_failures(broker_error_lines(&deployed.missed)))
}

pub(crate) fn versions_table(versions: &[Version<'_>]) -> Report {
    let columns: &[Column<Version<'_>>] = &[
        ("Name", "name", |row| plain_cell(&*row.version.name)),
        ("Version", "version", |row| plain_cell(row.version.version)),
        ("Deployed", "deployed", |row| {
            formatted_cell(
                row.version.deployed_timestamp,
                text::time(row.version.deployed_timestamp),
            )
        }),
        ("Bytes", "size", |row| plain_cell(row.version.size)),
        ("Hash", "hash", |row| {
            formatted_cell(&*row.version.hash, format!("{:.12}", row.version.hash))
        }),
        ("Brokers", "brokers", |row| {
            formatted_cell(row.brokers.clone(), row.brokers.join(","))
        }),
        ("Used By", "usedBy", |row| {
            formatted_cell(row.used_by.clone(), row.used_by.join(","))
        }),
    ];
    Report::default().columns(versions, columns)
}

fn notes_json(notes: &[FilterNote]) -> Vec<serde_json::Value> {
    notes
        .iter()
        .map(|note| json!({ "time": note.timestamp, "text": note.text }))
        .collect()
}

const ATTACHMENT_COLUMNS: &[Column<Attachment>] = &[
    ("Group", "group", |row| {
        plain_cell(&*row.totals.attachment.group)
    }),
    ("Topic", "topic", |row| {
        plain_cell(&*row.totals.attachment.topic)
    }),
    ("Filter", "", |row| {
        plain_cell(row.totals.attachment.filter())
    }),
    ("", "name", |row| plain_cell(&*row.totals.attachment.name)),
    ("", "version", |row| {
        plain_cell(row.totals.attachment.version)
    }),
    ("On Error", "onError", |row| {
        plain_cell(&*row.totals.attachment.on_error)
    }),
    ("Kept", "kept", |row| plain_cell(row.totals.kept)),
    ("Dropped", "dropped", |row| plain_cell(row.totals.dropped)),
    ("Failed", "failed", |row| {
        plain_cell(row.totals.failed).colour_row_if(row.totals.failed > 0, Colour::Yellow)
    }),
    ("Brokers", "brokers", |row| {
        formatted_cell(row.brokers.clone(), row.brokers.join(","))
    }),
    ("Parameters", "parameters", |row| {
        formatted_cell(
            json!(row.totals.attachment.parameters),
            parameters_text(&row.totals.attachment),
        )
    }),
    ("", "compiling", |row| plain_cell(row.totals.compiling)),
    ("", "failures", |row| {
        plain_cell(notes_json(&row.totals.failures))
    }),
    ("", "mismatches", |row| {
        plain_cell(json_of(&row.totals.mismatches.kinds))
    }),
    ("", "log", |row| plain_cell(notes_json(&row.totals.log))),
];

pub(crate) fn attachments_table(rows: &[Attachment]) -> Report {
    let compiling = rows.iter().filter(|row| row.totals.compiling).map(|row| {
        let attachment = &row.totals.attachment;
        format!(
            "A filter server is still compiling {}. Until it is done, group {} waits for messages of {}.",
            attachment.filter(), attachment.group, attachment.topic
        )
    });
    let blocking = rows.iter().filter(|row| {
        row.totals.failed > 0 && OnError::parse(&row.totals.attachment.on_error) == OnError::Fail
    });
    let blocking = blocking.map(|row| {
        format!(
            "The filter for {} has failed on a message, and a queue waits at such a message. `mqadmin cluster health` \
             says whether one still does.",
            row.totals.attachment.topic
        )
    });
    Report::default()
        .columns(rows, ATTACHMENT_COLUMNS)
        .lines(compiling)
        .lines(blocking)
        .lines(rows.iter().flat_map(Attachment::mismatch_lines))
}

async fn list_attachments(cx: &Context, args: &FilterAttachmentsArgs) -> Outcome {
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let deployed = cx.admin.deployed_filters().await?;
    let mut rows = attachments(&deployed);
    if let Some(group) = args.group.as_deref() {
        rows.retain(|row| row.totals.attachment.group == group);
        // The list may be empty because brokers hide the groups that our account may not see. To find out, send a
        // request that names the group. If the group is hidden, the broker refuses, and the user gets an error instead
        // of an empty list.
        if rows.is_empty()
            && let Some(broker) = deployed.brokers.first()
        {
            let topic = minimq_protocol::name::retry_topic(group);
            cx.admin
                .attached_filter(&broker.addr, group, &topic)
                .await?;
        }
        for row in &mut rows {
            row.fetch_logs(cx, &deployed).await?;
        }
    }
    let mut report = attachments_table(&rows);
    for Attachment { totals, brokers } in &rows {
        if brokers.len() < deployed.brokers.len() {
            let FilterAttachment { group, topic, .. } = &totals.attachment;
            report = report.coloured_line(
                Colour::Yellow,
                format!(
                    "Not all brokers have this filter of {group} for {topic}: repeat `mqadmin filter attach`."
                ),
            );
        }
        for (what, notes) in [("Last failures", &totals.failures), ("Log", &totals.log)] {
            let heading =
                (!notes.is_empty()).then(|| format!("{what} for {}:", totals.attachment.topic));
            let lines = notes
                .iter()
                .map(|note| format!("  {} {}", text::time(note.timestamp), note.text));
            report = report.lines(heading.into_iter().chain(lines));
        }
    }
    Ok(report.with_failures(broker_error_lines(&deployed.missed)))
}
