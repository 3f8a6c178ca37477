//! Lists and exports archived messages without a broker.

mod export;
mod reading;

use minimq_archive::scan::Summary;
use serde_json::json;

use self::export::{Export, Target};
use self::reading::{Archive, BrokerSet};
use crate::columns::{Cell, same, shown};
use crate::command::{CommandSpec, Opt, Outcome, optional, required, word};
use crate::context::Context;
use crate::queries::selection::{BEGIN, END};
use crate::report::Report;
use crate::text;

const ARCHIVE: Opt = word(
    "ARCHIVE",
    "The archiveLocation: a folder, or s3://BUCKET/PATH. Add /CLUSTER or /CLUSTER/BROKER for a part of it",
);

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "archiveList",
        about: "List what an archive holds of each topic, without a broker",
        example: "archiveList s3://my-bucket/archive",
        options: &[ARCHIVE, optional('t', "topic", "Only this topic")],
        danger: None,
        run: |cx| Box::pin(list(cx)),
    },
    CommandSpec {
        name: "archiveExport",
        about: "Write archived messages as JSON lines for send, without a broker",
        example: "archiveExport s3://my-bucket/archive -t Orders --file orders.jsonl",
        options: &[
            ARCHIVE,
            required('t', "topic", "The topic"),
            BEGIN,
            END,
            optional('f', "file", "To this file instead of standard output"),
        ],
        danger: None,
        run: |cx| Box::pin(export(cx)),
    },
];

/// One topic of one broker set.
struct Row {
    set: BrokerSet,
    summary: Summary,
}

async fn list(cx: &Context) -> Outcome {
    let archive = Archive::open(cx.text("ARCHIVE")?, cx.optional("topic")).await?;
    let summaries = archive.read(None).await?;
    let report = archive.with_faults(Report::default(), &summaries);
    let rows = Vec::from_iter(summaries.into_iter().map(|summary| {
        let set = archive.set_of(&summary.folder);
        Row { set, summary }
    }));
    Ok(report.columns(
        &rows,
        &[
            ("#Cluster", "cluster", |row| same(&*row.set.cluster)),
            ("#Broker", "broker", |row| same(&*row.set.broker)),
            ("#Topic", "topic", |row| same(&*row.summary.folder.topic)),
            ("#Segments", "segments", |row| same(row.summary.segments)),
            ("#Size", "bytes", |row| {
                shown(row.summary.bytes, text::size(row.summary.bytes))
            }),
            ("#Messages", "messages", |row| same(row.summary.messages)),
            ("#Missing", "missing", |row| same(row.summary.missing)),
            ("", "unreadable", |row| same(row.summary.unreadable)),
            ("#First", "first", |row| time(row.summary.first_ms)),
            ("#Last", "last", |row| time(row.summary.last_ms)),
        ],
    ))
}

fn time(ms: Option<i64>) -> Cell {
    shown(ms, text::time_or_na(ms.unwrap_or(0)))
}

async fn export(cx: &Context) -> Outcome {
    let (begin, end) = cx.period("begin", "end")?;
    let period = begin.unwrap_or(i64::MIN)..end.filter(|end| *end >= 0).unwrap_or(i64::MAX);
    let target = match cx.optional("file") {
        _ if cx.dry_run => Target::Nowhere,
        None | Some("-") => Target::StandardOutput,
        Some(path) => Target::File(path),
    };
    let archive = Archive::open(cx.text("ARCHIVE")?, Some(cx.text("topic")?)).await?;
    archive.check_single_cluster()?;
    let mut export = Export::begin(target, period)?;
    let summaries = archive.read(Some(&mut export)).await?;
    export.finish()?;
    let count = text::count(export.written, "message");
    let report = match target {
        Target::Nowhere => Report::done(format!("would write {count}")),
        Target::StandardOutput => Report::shown(),
        Target::File(path) => Report::new(json!({ "file": path, "messages": export.written }))
            .line(format!("{count} written to {path}")),
    };
    let left_out = (export.left_out > 0)
        .then(|| format!("{} left out", text::count(export.left_out, "message")));
    Ok(archive.with_faults(report, &summaries).missing(left_out))
}
