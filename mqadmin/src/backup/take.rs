//! `mqadmin backup`: copies the ranges of a broker's commit log that the backup still lacks.
//!
//! A *gap* is a range of the broker's log that the manifest lacks. A run fills the gaps, and periodically lists the
//! finished parts in a *progress file*, from which the next run can resume.
//!
//! A run never overwrites a stored part, and takes effect only when it replaces the manifest that it started from. So
//! neither an interrupted run nor two concurrent runs can damage a backup.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    BACKED_UP_FIELD, BeginBackupResponse, ReadLogRequest, UNCONFIRMED_FIELD,
};
use serde_json::json;

use super::files::BackupStorage;
use super::manifest::{self, Manifest, Part, Run};
use super::records::{Position, RecordChecker, damage_json, damage_warning};
use super::source::{Source, end_of_first_part};
use super::users::{self, Users};
use super::{BackupArgs, MAX_CONCURRENT_PARTS, progress_bar, read_passphrase};
use crate::syntax::command::Outcome;

/// The minimum number of parts between two saves of the progress file. Each save rewrites the whole file, so a long run
/// saves less often: only when 1/256 of its parts so far are unsaved.
const PARTS_PER_PROGRESS_SAVE: usize = 16;

/// The lengths of the part files in the backup's folder `log`, by file name.
type Listing = BTreeMap<String, u64>;

fn has_complete_file(listing: &Listing, part: &Part) -> bool {
    listing.get(&part.name()) == Some(&part.length())
}

/// A range of the log that is now in the backup.
struct Copied {
    bytes: Bytes,
    parts: Vec<Part>,
    /// How many of the bytes were not stored before.
    new_bytes: i64,
}

struct Copier<'a> {
    source: &'a Source<'a>,
    /// The broker's description of its log at the start of the run.
    log_info: BeginBackupResponse<'a>,
    storage: &'a BackupStorage,
    /// The part files that existed at the start of the run.
    listing: Listing,
}

impl Copier<'_> {
    fn log_range(&self) -> Range<i64> {
        self.log_info.first..self.log_info.end
    }

    fn empty_manifest(&self) -> Manifest {
        Manifest::empty(self.log_info.broker_name, self.log_info.file_size)
    }

    /// Returns why the broker's current log does not continue the parts in `manifest`, or `None` if it does.
    async fn find_mismatch(&self, manifest: &Manifest) -> Result<Option<String>, Failure> {
        let log_info = &self.log_info;
        if manifest.broker != log_info.broker_name {
            return Ok(Some(format!(
                "it is one of {}, not of {}",
                manifest.broker, log_info.broker_name
            )));
        }
        if manifest.file_size != log_info.file_size {
            return Ok(Some(
                "the files of the log have another size now".to_owned(),
            ));
        }
        if let Some(last) = manifest.parts.last().filter(|last| last.to > log_info.end) {
            return Ok(Some(format!(
                "it goes up to offset {}, and the broker's log only to {}. The broker may be a slave that lags, or may \
                 have lost messages",
                last.to, log_info.end
            )));
        }
        // Two logs that have diverged never match again, so it is enough to compare the end of each contiguous series
        // of parts with the broker's log. Compare two parts, because the last may be very short, or only the padding at
        // the end of a log file.
        let parts = manifest.parts_in(self.log_range());
        let stretches = parts.chunk_by(|previous, next| previous.to == next.from);
        for part in stretches.flat_map(|stretch| stretch.iter().rev().take(2)) {
            if Part::from_bytes(part.from, &self.source.read_log(part.from..part.to).await?)
                != *part
            {
                return Ok(Some(
                    "the broker's log differs from it, as it does after a restore or the loss of messages".to_owned(),
                ));
            }
        }
        Ok(None)
    }

    /// The previous manifest, or an empty one. Fails unless the backup belongs to this log and has all its files.
    async fn manifest_to_continue(&self, previous: Option<&Manifest>) -> Result<Manifest, Failure> {
        let manifest = previous.cloned().unwrap_or_else(|| self.empty_manifest());
        if let Some(why) = self.find_mismatch(&manifest).await? {
            return Err(Failure::Refused(format!(
                "this backup cannot be continued: {why}. It is unchanged; begin a new one in another place"
            )));
        }
        self.check_files(&manifest, &self.listing)?;
        Ok(manifest)
    }

    /// The initial progress of this run: the parts that an interrupted run has stored.
    async fn resumed_progress(&self, manifest: &Manifest) -> Result<Progress, Failure> {
        let saved_progress = Manifest::read_progress(self.storage).await?;
        let mut progress = Progress {
            list: self.empty_manifest(),
            is_saved: saved_progress.is_some(),
            damaged_ranges: Vec::new(),
        };
        if let Some(saved_progress) = saved_progress {
            progress
                .list
                .add(&self.resumable_parts(manifest, saved_progress).await?);
        }
        Ok(progress)
    }

    /// Selects from an interrupted run's progress file the parts that still exist and fill gaps of the manifest.
    async fn resumable_parts(
        &self,
        manifest: &Manifest,
        saved_progress: Manifest,
    ) -> Result<Vec<Part>, Failure> {
        let gaps = manifest.gaps(self.log_range());
        let in_gaps = gaps
            .into_iter()
            .flat_map(|gap| saved_progress.parts_in(gap));
        let parts = in_gaps.filter(|part| has_complete_file(&self.listing, part));
        let parts: Vec<Part> = parts.copied().collect();
        if parts.is_empty() || self.find_mismatch(&saved_progress).await?.is_some() {
            return Ok(Vec::new());
        }
        Ok(parts)
    }

    /// Splits the gaps into ranges, one for each part to copy.
    fn missing_ranges(&self, manifest: &Manifest) -> Vec<Range<i64>> {
        let mut ranges = Vec::new();
        for gap in manifest.gaps(self.log_range()) {
            let mut from = gap.start;
            while from < gap.end {
                let limit = end_of_first_part(from..gap.end, self.log_info.file_size);
                // An interrupted run may have stored a part that ends before `limit`, because the log ended there at
                // the time. Reuse the longest such file. Names sort as their ranges do, so a backward search finds it.
                let names = Part::name_of(from..from + 1)..=Part::name_of(from..limit);
                let mut stored = self.listing.range(names).rev();
                let to = stored.find_map(|(name, length)| {
                    let to = from.checked_add_unsigned(*length)?;
                    (*name == Part::name_of(from..to)).then_some(to)
                });
                let to = to.unwrap_or(limit);
                ranges.push(from..to);
                from = to;
            }
        }
        ranges
    }

    /// How many bytes of these ranges are not in a part file yet.
    fn new_bytes_in(&self, ranges: &[Range<i64>]) -> i64 {
        let is_stored =
            |range: &Range<i64>| self.listing.contains_key(&Part::name_of(range.clone()));
        let new = ranges.iter().filter(|range| !is_stored(range));
        new.map(|range| range.end - range.start).sum()
    }

    /// Copies a range of the log, normally as one part.
    async fn copy(&self, range: Range<i64>) -> Result<Copied, Failure> {
        let bytes = self.source.read_log(range.clone()).await?;
        let mut unstored = bytes.clone();
        let (mut parts, mut new_bytes) = (Vec::new(), 0);
        let mut length = unstored.len();
        while !unstored.is_empty() {
            let bytes = unstored.slice(..length);
            let part = Part::from_bytes(range.end - unstored.len() as i64, &bytes);
            let name = part.name();
            let existed_before = self.listing.contains_key(&name);
            let is_stored = if existed_before {
                self.storage.has_content(&name, &bytes).await?
            } else {
                // Write only if the file does not exist.
                self.storage.put_if(&name, bytes, None).await?
            };
            if is_stored {
                parts.push(part);
                new_bytes += if existed_before { 0 } else { length as i64 };
                unstored.advance(length);
                length = unstored.len();
            } else if length > 1 {
                // A file with this name but other content exists. It must not be overwritten, because a concurrent run
                // for a different log may be about to list the file in its manifest. Try a shorter part, which has a
                // different file name.
                length /= 2;
            } else {
                return Err(self
                    .storage
                    .damage_error(&name, "differs from the broker's log"));
            }
        }
        Ok(Copied {
            bytes,
            parts,
            new_bytes,
        })
    }

    /// Returns the number of newly stored bytes.
    async fn copy_all(
        &self,
        ranges: &[Range<i64>],
        runs: &[Run],
        progress: &mut Progress,
    ) -> Result<i64, Failure> {
        let bar = progress_bar(ranges.iter().map(|range| range.end - range.start).sum());
        let copy_gaps = async {
            let mut new_bytes = 0;
            for gap in ranges.chunk_by(|previous, next| previous.end == next.start) {
                let (from, to) = (gap[0].start, gap[gap.len() - 1].end);
                // Parts may begin inside a record. Only the start of a log file and the `log_end` of an earlier run are
                // known record boundaries.
                let is_at_record = from % self.log_info.file_size == 0
                    || runs.iter().any(|run| run.log_end == from);
                let position = if is_at_record {
                    Position::AtRecordStart
                } else {
                    Position::Unknown
                };
                let checker = RecordChecker::new(self.log_info.file_size, from..to, position);
                new_bytes += self.copy_gap(gap, checker, progress, &bar).await?;
            }
            Ok(new_bytes)
        };
        let result = copy_gaps.await;
        bar.finish_and_clear();
        result
    }

    /// Returns the number of newly stored bytes. A part is added to `progress` only when all records that begin in it
    /// are checked.
    async fn copy_gap(
        &self,
        ranges: &[Range<i64>],
        mut checker: RecordChecker,
        progress: &mut Progress,
        bar: &ProgressBar,
    ) -> Result<i64, Failure> {
        let mut copied_ranges = stream::iter(ranges.to_vec())
            .map(|range| self.copy(range))
            .buffered(MAX_CONCURRENT_PARTS);
        let (mut total_new_bytes, mut unsaved_parts) = (0, 0);
        let mut unchecked = Vec::new();
        while let Some(Copied {
            bytes,
            parts,
            new_bytes,
        }) = copied_ranges.try_next().await?
        {
            bar.inc(bytes.len() as u64);
            total_new_bytes += new_bytes;
            let damaged_before = checker.damaged_ranges().len();
            checker.push(&bytes);
            self.source
                .fail_if_repairable(&checker.damaged_ranges()[damaged_before..])
                .await?;
            unchecked.extend(parts);
            let checked =
                Vec::from_iter(unchecked.extract_if(.., |part| part.to <= checker.checked_end()));
            unsaved_parts += checked.len();
            progress.list.add(&checked);
            if unsaved_parts >= PARTS_PER_PROGRESS_SAVE.max(progress.list.parts.len() / 256) {
                let text = progress.list.to_text().into();
                self.storage.put(manifest::PROGRESS_FILE, text).await?;
                (progress.is_saved, unsaved_parts) = (true, 0);
            }
        }
        progress
            .damaged_ranges
            .extend_from_slice(checker.damaged_ranges());
        Ok(total_new_bytes)
    }

    /// Fails if the file of a part is missing or has the wrong length, because a restore of this run would fail. The
    /// contents are only verified by a restore.
    fn check_files(&self, manifest: &Manifest, listing: &Listing) -> Result<(), Failure> {
        let parts = manifest.parts_in(self.log_range());
        match parts.iter().find(|part| !has_complete_file(listing, part)) {
            Some(lost) => Err(self.storage.damage_error(&lost.name(), "is missing or cut")),
            None => Ok(()),
        }
    }

    /// Adds this run to `manifest`, and stores the result in place of `previous_manifest`. Fails if the run could not
    /// be restored.
    async fn commit_manifest(
        &self,
        mut manifest: Manifest,
        previous_manifest: Option<&Manifest>,
        queue_list: Bytes,
    ) -> Result<(), Failure> {
        let run = Run {
            log_start: self.log_info.first,
            log_end: self.log_info.end,
            time: self.log_info.time,
            queue_list_checksum: crc32fast::hash(&queue_list),
        };
        self.storage.put(&run.queue_list_name(), queue_list).await?;
        manifest.runs.push(run);
        if !manifest.is_valid() || !manifest.gaps(self.log_range()).is_empty() {
            return Err(Failure::Refused(format!(
                "the log of {} does not fit the runs in {}. The backup is unchanged; begin a new one in another place",
                self.source.addr, self.storage
            )));
        }
        // A lifecycle rule of the bucket, or a person, may have deleted files during a long run.
        self.check_files(&manifest, &self.storage.list_lengths("log").await?)?;
        // Read the queue list back, to verify that a restore can unpack it.
        run.read_queue_list(self.storage).await?;
        manifest.replace(self.storage, previous_manifest).await
    }

    /// Notifies the broker of the completed backup, for its metrics. An older broker treats the request as a read of
    /// one byte.
    async fn notify_broker(&self) -> Result<(), String> {
        let offset = self.log_info.end - 1;
        let request =
            Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length: 1 });
        let answer = self
            .source
            .ask(request.with_ext(BACKED_UP_FIELD, "true"))
            .await;
        answer.map(drop).map_err(|failure| {
            format!(
                "the backup is complete, but the broker's metrics do not show it: {}",
                failure.describe()
            )
        })
    }
}

/// The parts that are stored but not yet in the manifest.
struct Progress {
    list: Manifest,
    /// Whether the storage has a progress file.
    is_saved: bool,
    /// Damaged ranges of the log that this run has copied as they are.
    damaged_ranges: Vec<Range<i64>>,
}

pub(super) async fn backup(cx: &Context, args: &BackupArgs) -> Outcome {
    let passphrase = read_passphrase(&args.users)?;
    let storage = BackupStorage::open(&args.backup).await?;
    if let Some(data) = &args.apart_from {
        storage.ensure_other_file_system(data)?;
    }
    let source = Source::find(cx, args.broker.as_deref()).await?;
    let addr = &source.addr;
    let previous_manifest = Manifest::read(&storage).await?;
    if previous_manifest.is_none() {
        storage.ensure_no_foreign_files()?;
    }
    // The answer's header has the range of the log, and its body is the compressed queue list.
    let answer = source.ask(Command::request(request::BEGIN_BACKUP)).await?;
    let unconfirmed_warning = check_confirmed(&answer, addr, previous_manifest.as_ref())?;
    let log_info = read_log_info(&answer, addr)?;
    let users = match &passphrase {
        Some(_) => Some(Users::fetch(cx, addr, log_info.time).await?),
        None if args.users.without_users => None,
        None => {
            users::refuse_if_broker_has_any(cx, addr).await?;
            None
        }
    };
    let _lock = if cx.dry_run {
        None
    } else {
        storage.lock_folder()?
    };
    let copier = Copier {
        source: &source,
        log_info,
        storage: &storage,
        listing: storage.list_lengths("log").await?,
    };
    let mut manifest = copier
        .manifest_to_continue(previous_manifest.as_ref())
        .await?;
    let log_info = &copier.log_info;
    // How many bytes of its log the broker has deleted before any run could copy them.
    let missed_bytes = manifest
        .runs
        .last()
        .map_or(0, |last| (log_info.first - last.log_end).max(0));

    let mut progress = copier.resumed_progress(&manifest).await?;
    let mut with_progress = manifest.clone();
    with_progress.add(&progress.list.parts);
    let missing = copier.missing_ranges(&with_progress);
    let mut notify_error = None;
    let copied = if cx.dry_run {
        copier.new_bytes_in(&missing)
    } else {
        let copied = copier
            .copy_all(&missing, &manifest.runs, &mut progress)
            .await?;
        manifest.add(&progress.list.parts);
        if let (Some(users), Some(passphrase)) = (&users, &passphrase) {
            users
                .save(&storage, log_info.broker_name, passphrase)
                .await?;
        }
        let queue_list = answer.body.clone();
        copier
            .commit_manifest(manifest, previous_manifest.as_ref(), queue_list)
            .await?;
        if progress.is_saved {
            // Errors do not matter: a leftover progress file fills no gap, so later runs ignore it.
            let _ = storage.discard(manifest::PROGRESS_FILE).await;
        }
        notify_error = copier.notify_broker().await.err();
        copied
    };
    let report = run_report(
        cx,
        &copier,
        copied,
        missed_bytes,
        users.is_some(),
        &progress.damaged_ranges,
    );
    Ok(report
        .with_warnings(unconfirmed_warning)
        .with_warnings(notify_error))
}

/// If the end of the broker's log is not confirmed, refuses to continue a backup, and returns a warning for a new one.
fn check_confirmed(
    answer: &Command,
    addr: &str,
    previous_manifest: Option<&Manifest>,
) -> Result<Option<String>, Failure> {
    if !answer.ext.contains(UNCONFIRMED_FIELD) {
        return Ok(None);
    }
    let why = format!(
        "the other members have not confirmed the end of the log of {addr}, so a failover may remove it"
    );
    if previous_manifest.is_some() {
        return Err(Failure::Refused(format!(
            "{why}, and no later run could continue this backup. It is unchanged: try again, or rescue that broker's \
             messages with a new backup"
        )));
    }
    Ok(Some(format!(
        "{why}: later runs may have to begin a new backup"
    )))
}

fn read_log_info<'a>(answer: &'a Command, addr: &str) -> Result<BeginBackupResponse<'a>, Failure> {
    answer
        .header()
        .ok()
        .filter(|log_info: &BeginBackupResponse<'_>| {
            manifest::is_valid_log_range(log_info.file_size, log_info.first..log_info.end)
        })
        .ok_or_else(|| Failure::Refused(format!("the answer of {addr} is damaged")))
}

fn run_report(
    cx: &Context,
    copier: &Copier<'_>,
    copied: i64,
    missed_bytes: i64,
    has_users: bool,
    damaged_ranges: &[Range<i64>],
) -> Report {
    let (log_info, storage) = (&copier.log_info, copier.storage);
    let (broker, size) = (log_info.broker_name, text::size(copied as u64));
    let json = json!({
        "broker": broker,
        "time": log_info.time,
        "from": log_info.first,
        "end": log_info.end,
        "copied": copied,
        "missed": missed_bytes,
        "users": has_users,
        "damaged": damage_json(damaged_ranges),
    });
    let report = Report::new(json).with_warnings(damage_warning(damaged_ranges));
    let report = report.line(if cx.dry_run {
        format!("{size} of {broker} would be copied to {storage}")
    } else {
        let time = text::time(log_info.time);
        format!("{storage} has {broker} as it was at {time}; {size} were new")
    });
    let report = report.lines(has_users.then(|| {
        "The users and their policies are included, encrypted. A restore needs the same passphrase"
            .to_owned()
    }));
    if missed_bytes == 0 {
        return report;
    }
    report.line(format!(
        "The broker has deleted {} of its log that no run had copied. Run the backup more often than fileReservedTime",
        text::size(missed_bytes as u64)
    ))
}
