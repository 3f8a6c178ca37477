//! One round of a standby: asks the master for the range of its log, copies and checks what is new, syncs it, and
//! deletes the files that the master has deleted.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::output::report::warn;
use minimq_ops::output::text;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::replication::standby::{LogRange, RANGE_FIELD, StandbyReport};
use minimq_store::backup::Restoring;
use minimq_store::io::{Disk, RealDisk};

use super::super::MAX_CONCURRENT_PARTS;
use super::super::folder::Lock;
use super::super::manifest::is_valid_log_range;
use super::super::records::{Position, RecordChecker, damage_warning};
use super::super::restore::store_failure;
use super::super::source::{Source, end_of_first_part};
use super::super::users::Users;
use super::state::{Complete, StandbyFolder, State};

/// A long round saves and prints its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// How many bytes at the copy's end are compared with the source. Earlier bytes need no comparison, because logs that
/// have diverged never match again.
const COMPARED_BYTES: i64 = 4096;

pub(super) enum RoundFailure {
    /// A later round may succeed.
    Passing(Failure),
    /// The copy cannot be continued from this source.
    Final(Failure),
}

impl From<Failure> for RoundFailure {
    fn from(failure: Failure) -> Self {
        Self::Passing(failure)
    }
}

pub(super) fn parts(range: Range<i64>, file_size: i64) -> impl Iterator<Item = Range<i64>> {
    let part_from = move |from: i64| {
        (from < range.end).then(|| from..end_of_first_part(from..range.end, file_size))
    };
    std::iter::successors(part_from(range.start), move |part| part_from(part.end))
}

pub(super) struct Follower<'f> {
    folder: &'f StandbyFolder,
    _lock: Lock,
    /// The set or broker that the user has named.
    broker: Option<&'f str>,
    /// `None` at first, and after a failure, when the state on disk is unknown.
    open: Option<OpenCopy>,
}

struct OpenCopy {
    /// Between rounds, equals the state on disk.
    state: State,
    log: Restoring,
    /// The source's answer in the last round. With `None`, the next round fetches the queue list and the users.
    last_range: Option<LogRange>,
}

impl<'f> Follower<'f> {
    pub(super) fn new(folder: &'f StandbyFolder, broker: Option<&'f str>) -> Result<Self, Failure> {
        Ok(Self {
            _lock: folder.lock()?,
            folder,
            broker,
            open: None,
        })
    }

    pub(super) async fn round(&mut self, cx: &Context) -> Result<LogRange, RoundFailure> {
        let open = match self.open.take() {
            Some(open) => Some(open),
            None => self.reopen().map_err(RoundFailure::Final)?,
        };
        let set = open.as_ref().map(|open| open.state.set.as_str());
        let source = Source::find(cx, self.broker.or(set)).await?;
        let (range, queue_list) = ask_for_range(&source, open.as_ref()).await?;
        if let Some(set) = set.filter(|set| *set != range.set) {
            return Err(RoundFailure::Final(Failure::Usage(format!(
                "{} is a copy of {set}, not of {}: correct -b, or choose another folder",
                self.folder.root.display(),
                range.set
            ))));
        }
        // Start over if the copy has never been complete, and the source has already deleted the next bytes to copy.
        let open =
            open.filter(|open| open.state.complete.is_some() || open.state.end >= range.first);
        let mut open = match open {
            Some(open) => open,
            None => self.begin(&range, &queue_list)?,
        };
        if let Some(why) = self.find_mismatch(&source, &open.state, &range).await? {
            return Err(RoundFailure::Final(Failure::Refused(format!(
                "{} cannot follow {}: {why}. The copy is unchanged, and can still be promoted with --force. To follow \
                 this source, begin in an empty folder",
                self.folder.root.display(),
                source.addr
            ))));
        }
        if !queue_list.is_empty() {
            open.state.newest_list = self.folder.save_queue_list(&queue_list)?;
        }
        // `range.users` changes whenever the users do.
        if range.users.is_some()
            && open
                .last_range
                .as_ref()
                .is_none_or(|last| last.users != range.users)
        {
            let users = Users::fetch(cx, &source.addr, range.time).await?;
            users.write_to_store(&self.folder.root)?;
        }
        self.make_room(&mut open, &range)?;
        self.copy(&source, &mut open, range.end).await?;
        // Only now: before deleting files, the source appends a snapshot and the files' pending timers to its log. The
        // copy needs those records.
        open.state.start_at(range.first);
        open.state.complete = Some(Complete {
            time: range.time,
            cluster: range.cluster.clone(),
            catalog: range.catalog.clone(),
        });
        self.save(&mut open, range.end)?;
        if !queue_list.is_empty() {
            // The source sends a new queue list whenever the log's start has moved. `resume` deletes the files that are
            // no longer needed.
            open.log = self.folder.resume(&open.state)?;
        }
        open.last_range = Some(range.clone());
        self.open = Some(open);
        Ok(range)
    }

    fn reopen(&self) -> Result<Option<OpenCopy>, Failure> {
        let Some(state) = self.folder.read()? else {
            return Ok(None);
        };
        let log = self.folder.resume(&state)?;
        Ok(Some(OpenCopy {
            state,
            log,
            last_range: None,
        }))
    }

    fn begin(&self, range: &LogRange, queue_list: &[u8]) -> Result<OpenCopy, Failure> {
        let empty_log = (range.first, range.first);
        Restoring::begin(&self.folder.root, range.file_size, empty_log).map_err(store_failure)?;
        let list_checksum = self.folder.save_queue_list(queue_list)?;
        let state = State::empty(
            range.set.clone(),
            range.file_size,
            range.first,
            list_checksum,
        );
        self.folder.save(&state)?;
        let log = self.folder.resume(&state)?;
        Ok(OpenCopy {
            state,
            log,
            last_range: None,
        })
    }

    /// Deletes the files that the source has deleted, if the new ones fit on the disk only without them. The copy is
    /// then incomplete until it has caught up, but otherwise it never would.
    fn make_room(&self, open: &mut OpenCopy, range: &LogRange) -> Result<(), Failure> {
        let (root, state) = (&self.folder.root, &mut open.state);
        let obsolete_bytes = (range.first - state.first).max(0).unsigned_abs();
        if obsolete_bytes == 0 {
            return Ok(());
        }
        let end_of_file = |offset: i64| {
            offset
                .unsigned_abs()
                .next_multiple_of(state.file_size.unsigned_abs())
        };
        let needed = end_of_file(range.end) - end_of_file(state.end);
        let space = RealDisk
            .space(root)
            .map_err(cannot("read", root.display()))?;
        if needed <= space.usable || needed > space.usable + obsolete_bytes {
            return Ok(());
        }
        warn(&format!(
            "warning: the disk is too small for the old and the new log files, so the old ones are deleted first. {} \
             cannot be promoted until it has caught up",
            root.display()
        ));
        state.complete = None;
        state.start_at(range.first);
        self.folder.save(state)?;
        open.log = self.folder.resume(state)?;
        Ok(())
    }

    /// Returns why the source's log does not continue the copy, or `None` if it does.
    async fn find_mismatch(
        &self,
        source: &Source<'_>,
        state: &State,
        range: &LogRange,
    ) -> Result<Option<String>, Failure> {
        let end = state.end;
        let why = if state.file_size != range.file_size {
            "the files of the log have another size now".to_owned()
        } else if end > range.end {
            format!(
                "it goes up to offset {end}, and the source's log only to {}",
                range.end
            )
        } else if end < range.first {
            format!(
                "it ends at offset {end}, and the source has deleted its log up to {}",
                range.first
            )
        } else {
            let last_file_start = (end - 1) - (end - 1) % state.file_size;
            let tail = (end - COMPARED_BYTES)
                .max(last_file_start)
                .max(state.first)
                .max(range.first)..end;
            let read_local_tail = || {
                Restoring::read(&self.folder.root, state.file_size, tail.clone())
                    .map_err(store_failure)
            };
            if tail.is_empty() || source.read_log(tail.clone()).await? == read_local_tail()? {
                return Ok(None);
            }
            "the source's log differs from it, as it does after a restore or the loss of messages"
                .to_owned()
        };
        Ok(Some(why))
    }

    async fn copy(
        &self,
        source: &Source<'_>,
        open: &mut OpenCopy,
        end: i64,
    ) -> Result<(), Failure> {
        let (start, file_size) = (open.state.end, open.state.file_size);
        let mut checker = RecordChecker::new(file_size, start..end, Position::AtRecordStart);
        let mut reads = stream::iter(parts(start..end, file_size))
            .map(async |part| Ok::<_, Failure>((part.start, source.read_log(part).await?)))
            .buffered(MAX_CONCURRENT_PARTS);
        let mut last_progress = Instant::now();
        while let Some((offset, bytes)) = reads.try_next().await? {
            let earlier_damage_count = checker.damaged_ranges().len();
            checker.push(&bytes);
            source
                .fail_if_repairable(&checker.damaged_ranges()[earlier_damage_count..])
                .await?;
            open.log.write(offset, &bytes).map_err(store_failure)?;
            // Do not save the progress at the end of a log file. The last bytes there are padding, which may be alike
            // in two logs, so `find_mismatch` could not tell the logs apart.
            let checked = checker.checked_end();
            if last_progress.elapsed() >= PROGRESS_INTERVAL && checked % file_size != 0 {
                self.save(open, checked)?;
                let [copied, total] =
                    [checked, end].map(|offset| text::size((offset - start) as u64));
                warn(&format!("catching up: {copied} of {total}"));
                last_progress = Instant::now();
            }
        }
        if let Some(damage) = damage_warning(checker.damaged_ranges()) {
            warn(&format!("warning: {damage}"));
        }
        Ok(())
    }

    fn save(&self, open: &mut OpenCopy, end: i64) -> Result<(), Failure> {
        if end > open.state.end {
            open.log.sync().map_err(store_failure)?;
        }
        open.state.end = end;
        self.folder.save(&open.state)
    }
}

/// Returns the range of the source's log, and its compressed queue list. The list is empty if the standby already has
/// the current one.
async fn ask_for_range(
    source: &Source<'_>,
    open: Option<&OpenCopy>,
) -> Result<(LogRange, Bytes), Failure> {
    let mut report = StandbyReport::default();
    if let Some(open) = open {
        report.time = open.state.complete.as_ref().map(|complete| complete.time);
        if let Some(last) = &open.last_range {
            (report.first, report.deletions) = (Some(open.state.first), last.deletions);
        }
    }
    let request = Command::request(request::FOLLOW_LOG).with_body(report.to_wire());
    let answer = source.ask(request).await?;
    let range =
        LogRange::from_json(answer.ext.get(RANGE_FIELD).unwrap_or_default().as_bytes()).ok();
    let range = range.filter(|range| is_valid_log_range(range.file_size, range.first..range.end));
    let range = range
        .ok_or_else(|| Failure::Refused(format!("the answer of {} is damaged", source.addr)))?;
    Ok((range, answer.body))
}
