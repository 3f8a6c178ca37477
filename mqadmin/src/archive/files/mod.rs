//! `archive list` and `archive export`, which read the archive without a broker.

mod export;
mod reading;

use clap::Args;
use minimq_archive::scan::Summary;
use minimq_ops::connection::context::Context;
use minimq_ops::options::period::Period;
use minimq_ops::output::columns::{Cell, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use serde_json::json;

use self::export::{Destination, Export};
use self::reading::{Archive, BrokerSet};
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const LIST: CommandSpec = CommandSpec {
    name: "archive list",
    about: "List what an archive holds of each topic; needs no broker",
    example: "archive list s3://my-bucket/archive",
    confirmation: None,
    run: &Run::offline(async |_, args: &ArchiveListArgs| list(args).await),
};

pub(crate) const EXPORT: CommandSpec = CommandSpec {
    name: "archive export",
    about: "Export archived messages as JSON lines that send can read; needs no broker",
    example: "archive export s3://my-bucket/archive -t Orders --file orders.jsonl",
    confirmation: None,
    run: &Run::offline(export),
};

#[derive(Args)]
struct ArchiveListArgs {
    /// The archiveLocation: a folder, or s3://BUCKET/PATH. Add /CLUSTER or /CLUSTER/BROKER to read only that part
    archive: String,
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
}

#[derive(Args)]
struct ArchiveExportArgs {
    /// The archiveLocation: a folder, or s3://BUCKET/PATH. Add /CLUSTER or /CLUSTER/BROKER to read only that part
    archive: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    #[command(flatten)]
    period: Period,
    /// Writes to this file instead of standard output
    #[arg(short, long)]
    file: Option<String>,
}

/// One topic of one broker set.
struct Row {
    set: BrokerSet,
    summary: Summary,
}

async fn list(args: &ArchiveListArgs) -> Outcome {
    let archive = Archive::open(&args.archive, args.topic.as_deref()).await?;
    let summaries = archive.read(None).await?;
    let report = archive.with_faults(Report::default(), &summaries);
    let rows = Vec::from_iter(summaries.into_iter().map(|summary| {
        let set = archive.set_of(&summary.folder);
        Row { set, summary }
    }));
    Ok(report.columns(
        &rows,
        &[
            ("Cluster", "cluster", |row| plain_cell(&*row.set.cluster)),
            ("Broker", "broker", |row| plain_cell(&*row.set.broker)),
            ("Topic", "topic", |row| {
                plain_cell(&*row.summary.folder.topic)
            }),
            ("Segments", "segments", |row| {
                plain_cell(row.summary.segments)
            }),
            ("Size", "bytes", |row| {
                formatted_cell(row.summary.bytes, text::size(row.summary.bytes))
            }),
            ("Messages", "messages", |row| {
                plain_cell(row.summary.messages)
            }),
            ("Missing", "missing", |row| plain_cell(row.summary.missing)),
            ("", "unreadable", |row| plain_cell(row.summary.unreadable)),
            ("First", "first", |row| time_cell(row.summary.first_ms)),
            ("Last", "last", |row| time_cell(row.summary.last_ms)),
        ],
    ))
}

fn time_cell(ms: Option<i64>) -> Cell {
    formatted_cell(ms, text::time_or_na(ms.unwrap_or(0)))
}

async fn export(cx: &Context, args: &ArchiveExportArgs) -> Outcome {
    let range = args.period.validated_range()?;
    // A negative end stands for "latest", so it sets no upper limit.
    let period = range.begin_ms.unwrap_or(i64::MIN)
        ..range.end_ms.filter(|end| *end >= 0).unwrap_or(i64::MAX);
    let destination = match args.file.as_deref() {
        _ if cx.dry_run => Destination::Discard,
        None | Some("-") => Destination::StandardOutput,
        Some(path) => Destination::File(path),
    };
    let archive = Archive::open(&args.archive, Some(&args.topic)).await?;
    archive.check_single_cluster()?;
    let mut export = Export::open(destination, period)?;
    let summaries = archive.read(Some(&mut export)).await?;
    export.finish()?;
    let count = text::count(export.written, "message");
    let report = match destination {
        Destination::Discard => Report::done(format!("would write {count}")),
        Destination::StandardOutput => Report::already_printed(),
        Destination::File(path) => Report::new(json!({ "file": path, "messages": export.written }))
            .line(format!("{count} written to {path}")),
    };
    let left_out = (export.skipped > 0)
        .then(|| format!("{} left out", text::count(export.skipped, "message")));
    Ok(archive
        .with_faults(report, &summaries)
        .with_failures(left_out))
}
