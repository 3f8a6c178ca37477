//! `storeVerify` and `storeDump`, which read a broker's store directly from disk. `storeVerify` checks the commit log,
//! the journal, the consume queues and the index; each inconsistency is a *finding*. `storeDump` prints the records.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use minimq_common::properties_file::PropertiesFile;
use minimq_journal::JournalCheck;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::integer;
use minimq_ops::output::report::{Colour, OutputFormat, Report, print_line};
use minimq_ops::output::text;
use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::verify::{ReaderOptions, StoreReader, VerifyReport, verify_and_show};
use minimq_store::{RecoveryProgress, RecoveryReport, StoreError};
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats;
use crate::views::formats::MAX_PLAIN_BODY_BYTES;

const MAX_LISTED_FINDINGS: usize = 1000;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "storeVerify",
        about: "Check the records, journal, queues and index of a store without changing it",
        example: "storeVerify /var/lib/minimq/store",
        confirmation: None,
        run: &Run::offline(async |_, store: &Store| verify(store)),
    },
    CommandSpec {
        name: "storeDump",
        about: "Show the records of a store on disk in log order",
        example: "storeDump /var/lib/minimq/store -t Orders --max 100",
        confirmation: None,
        run: &Run::offline(async |cx, args: &StoreDumpArgs| dump(cx, args)),
    },
];

/// Where a store is, and how it is opened.
#[derive(Args)]
pub(crate) struct Store {
    /// The store: the broker's storePathRootDir
    dir: String,
    /// The folders of the log, separated by commas, if the broker's storePathCommitLog is set
    #[arg(long)]
    commit_log: Option<String>,
    /// Reads the store even if a broker has it open; the end of the log may then look damaged
    #[arg(long)]
    while_running: bool,
}

#[derive(Args)]
struct StoreDumpArgs {
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Only this queue
    #[arg(short = 'i', long = "queueId", value_parser = integer::<i32>)]
    queue_id: Option<i32>,
    /// Starts at this commit-log offset
    #[arg(long, value_parser = integer::<i64>)]
    from: Option<i64>,
    /// Maximum number of records
    #[arg(long, value_parser = integer::<u64>)]
    max: Option<u64>,
    #[command(flatten)]
    store: Store,
}

fn store_failure(error: StoreError) -> Failure {
    match error {
        StoreError::Locked { .. } => {
            Failure::Refused(format!("{error}; stop it, or give --while-running"))
        }
        other => Failure::Refused(other.to_string()),
    }
}

impl Store {
    pub(crate) fn open(&self) -> Result<StoreReader, Failure> {
        let path = Path::new(&self.dir);
        let commit_log_option = self.commit_log.as_deref();
        let commit_log_folders: Vec<PathBuf> = commit_log_option
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|folder| !folder.is_empty())
            .map(PathBuf::from)
            .collect();
        let mut folders =
            std::iter::once(path).chain(commit_log_folders.iter().map(PathBuf::as_path));
        if let Some(missing) = folders.find(|folder| !folder.is_dir()) {
            return Err(Failure::NotFound(format!(
                "no folder {}",
                missing.display()
            )));
        }
        if commit_log_folders.is_empty() && !path.join("commitlog").is_dir() {
            return Err(Failure::NotFound(format!(
                "{} is not a store: it has no folder commitlog; if the log is elsewhere, give --commit-log",
                path.display()
            )));
        }
        let options = ReaderOptions {
            while_running: self.while_running,
            commit_log_folders,
            most_findings: MAX_LISTED_FINDINGS,
            ..ReaderOptions::default()
        };
        let reader = StoreReader::open(path, &options).map_err(store_failure)?;
        match commit_log_option {
            Some(folders) if reader.log_files().is_empty() => Err(Failure::NotFound(format!(
                "no file of a log is in {folders}: give --commit-log the value of the broker's storePathCommitLog"
            ))),
            _ => Ok(reader),
        }
    }

    /// The broker set whose messages the store has. Only a replicated store knows that.
    pub(crate) fn set_name(&self) -> Option<String> {
        let bytes = std::fs::read(Path::new(&self.dir).join("config/set.properties")).ok()?;
        let file = PropertiesFile::parse(&bytes).ok()?;
        file.get("brokerName").map(str::to_owned)
    }
}

pub(crate) fn byte_progress_bar() -> ProgressBar {
    minimq_ops::output::terminal::bar(
        "{bar:40} {percent}% {bytes} of {total_bytes}, {binary_bytes_per_sec}, {eta} left",
    )
}

fn update_progress_bar(bar: &ProgressBar, progress: RecoveryProgress) {
    bar.set_length(progress.total);
    bar.set_position(progress.scanned);
}

fn verify(store: &Store) -> Outcome {
    let reader = store.open()?;
    let bar = byte_progress_bar();
    let mut journal = JournalCheck::new(Path::new(&store.dir)).map_err(store_failure)?;
    let report = verify_and_show(
        &reader,
        &mut |progress| update_progress_bar(&bar, progress),
        &mut |record| journal.see(record),
    )
    .map_err(store_failure)?;
    bar.finish_and_clear();
    let end = report.log.end.get();
    let journal_findings = journal.findings(report.log_min.get());
    // `start_findings` keep a broker from starting: an unfinished restore, an unusable file such as `epochs`, or a gap
    // in the journal.
    let obstacles = reader.obstacles_to_start().into_iter();
    let mut start_findings = Vec::from_iter(obstacles.map(|error| format!("no start: {error}")));
    start_findings.extend_from_slice(&journal_findings);
    let listed_start_findings = || start_findings.iter().take(MAX_LISTED_FINDINGS).cloned();
    let findings: Vec<String> = report
        .findings
        .list
        .iter()
        .map(ToString::to_string)
        .chain(listed_start_findings())
        .collect();
    // Some findings are normal after a crash, or in a copy of a running store, and a broker repairs them at startup.
    // Those do not count as damage. `damage` may be truncated, but `damage_total` counts everything.
    let (damage, damage_total) = report.findings.damage();
    let damage: Vec<String> = damage
        .iter()
        .map(ToString::to_string)
        .chain(listed_start_findings())
        .collect();
    let damage_total = damage_total + start_findings.len() as u64;
    let is_intact = report.is_sound() && start_findings.is_empty();
    let needs_recovery = !is_intact && damage_total == 0;
    let json = json!({
        "sound": is_intact,
        "needsOnlyRecovery": needs_recovery,
        "clean": report.clean,
        "from": report.log_min.get(),
        "end": end,
        "records": report.log.records,
        "damaged": report.log.damaged.len(),
        "cutAt": report.log.cut.as_ref().map(|cut| cut.at.get()),
        "queues": {
            "count": report.queues.queues, "matched": report.queues.matched,
            "behind": report.queues.behind, "superseded": report.queues.superseded,
        },
        "index": { "files": report.index.files, "matched": report.index.matched, "behind": report.index.behind },
        "journal": { "records": journal.records(), "gaps": journal_findings.len() },
        "findings": findings,
        "findingsTotal": report.findings.total + start_findings.len() as u64,
    });
    let mut out = with_summary(Report::new(json), &report);
    if is_intact {
        return Ok(out.coloured_line(Colour::Green, "the store is sound"));
    }
    if let Some(flushed) = report
        .checkpoint
        .flushed_offset
        .filter(|flushed| *flushed > end)
    {
        out = out.line(format!(
            "the broker had written its log up to {flushed}. A copy of a running store lacks the rest; any other store \
             has lost it"
        ));
    }
    if needs_recovery {
        let line = "the store is not damaged. It needs only the recovery that a broker does at its next start";
        return Ok(out.coloured_line(Colour::Green, line));
    }
    for finding in &damage {
        out = out.coloured_line(Colour::Red, finding.clone());
    }
    let more = damage_total.saturating_sub(damage.len() as u64);
    if more > 0 {
        out = out.line(format!("and {more} more"));
    }
    // Damage that may have hit a journal record looks fatal. So if nothing keeps a broker from starting, say that.
    let may_affect_journal = report.log.damaged.iter().any(|range| {
        let record = range.record.as_ref();
        record.is_none_or(|record| record.topic == JOURNAL_TOPIC)
    });
    if start_findings.is_empty() && may_affect_journal {
        out = out.line(
            "a broker can start with this store: its journal needs none of the damaged parts. They stay until \
             retention deletes their files",
        );
    }
    Ok(out.with_failure(text::count(damage_total, "finding")))
}

fn with_summary(out: Report, report: &VerifyReport) -> Report {
    let end = report.log.end.get();
    let length = u64::try_from(end - report.log_min.get()).unwrap_or(0);
    let matching_entries =
        |count| text::count_as(count, "entry that matches", "entries that match");
    out.line(format!(
        "log:    {} in {} from {} to {end}; the last stop was {}",
        text::count(report.log.records, "record"),
        text::size(length),
        report.log_min.get(),
        if report.clean { "clean" } else { "not clean" }
    ))
    .line(format!(
        "queues: {} with {}, {} to be made again at the next start, {} left over",
        report.queues.queues,
        matching_entries(report.queues.matched),
        report.queues.behind,
        report.queues.superseded
    ))
    .line(format!(
        "index:  {} with {}, {} to be made again at the next start",
        text::count(report.index.files, "file"),
        matching_entries(report.index.matched),
        report.index.behind
    ))
}

/// The form of `topic consume --each json`, so that `topic produce` reads it. A body that cannot be unpacked stays packed.
fn record_json(record: &RecordRef<'_>) -> Value {
    let mut json = formats::record_json(record, "", &plain_body(record));
    if let Some(fields) = json.as_object_mut() {
        fields.remove("broker");
    }
    json["size"] = record.size().into();
    json["keys"] = record.keys().into();
    json
}

fn plain_body<'r>(record: &'r RecordRef<'_>) -> Cow<'r, [u8]> {
    let unpacked = record.plain_body(MAX_PLAIN_BODY_BYTES);
    unpacked.unwrap_or(record.body().into())
}

fn record_line(record: &RecordRef<'_>) -> String {
    format!(
        "{} {} queueId={} queueOffset={} size={} stored={} tags={} keys={} BODY: {}",
        record.physical_offset(),
        record.topic(),
        record.queue_id(),
        record.queue_offset(),
        record.size(),
        text::time(record.store_timestamp()),
        record.tags().unwrap_or_default(),
        record.keys().unwrap_or_default(),
        formats::body_text(&plain_body(record))
    )
}

/// Visits each intact record in log order, and shows the progress. Returns `None` if `visit` has stopped the scan.
pub(crate) fn scan(
    reader: &StoreReader,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<ControlFlow<()>, Failure>,
) -> Result<Option<RecoveryReport>, Failure> {
    let bar = byte_progress_bar();
    let mut failure = None;
    let report = reader.for_each_record(
        |record| {
            visit(record).unwrap_or_else(|why| {
                failure = Some(why);
                ControlFlow::Break(())
            })
        },
        &mut |progress| update_progress_bar(&bar, progress),
    );
    bar.finish_and_clear();
    failure.map_or(report.map_err(store_failure), Err)
}

/// Describes the parts of the log that a scan could not read, from the offset `from` on.
pub(crate) fn damage_in(report: &RecoveryReport, from: i64) -> Vec<String> {
    let damaged = report.damaged.iter().filter(|range| range.to.get() > from);
    let damaged = damaged.map(|range| {
        let (from, to) = (range.from.get(), range.to.get());
        format!("damaged from {from} to {to}: {}", range.reason)
    });
    let torn = (report.cut.iter()).map(|cut| format!("torn at {}: {}", cut.at.get(), cut.reason));
    damaged.chain(torn).collect()
}

fn dump(cx: &Context, args: &StoreDumpArgs) -> Outcome {
    let topic = args.topic.as_deref();
    let from = args.from.unwrap_or(i64::MIN);
    let mut printed = 0;
    let report = scan(&args.store.open()?, |record| {
        if args.max.is_some_and(|max| printed >= max) {
            return Ok(ControlFlow::Break(()));
        }
        let is_selected = record.physical_offset() >= from
            && topic.is_none_or(|topic| record.topic() == topic)
            && args.queue_id.is_none_or(|id| record.queue_id() == id);
        if is_selected {
            printed += 1;
            print_line(&match cx.form {
                OutputFormat::Json => record_json(record).to_string(),
                OutputFormat::Text => record_line(record),
            })?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    // There is no report if `--max` has stopped the scan.
    let damage = report.iter().flat_map(|report| damage_in(report, from));
    Ok(Report::already_printed().with_failures(damage))
}
