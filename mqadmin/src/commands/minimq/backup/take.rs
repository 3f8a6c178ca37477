//! The command `backup`.
//!
//! A run never changes a file of the log that is there, and counts only when it has replaced the manifest that it began with. So
//! neither a run that breaks off nor two runs at once can damage a backup.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{BeginBackupResponse, LONGEST_LOG_READ, ReadLogRequest};
use minimq_protocol::internal::{BACKED_UP_FIELD, DAMAGED_FIELD};
use serde_json::json;

use super::files::Files;
use super::manifest::{self, Manifest, Part, Run};
use super::records::{Position, RecordCheck, damage_json, damage_warning};
use super::users::Users;
use super::{AT_ONCE, BackupArgs, bar, passphrase};
use crate::connection::context::Context;
use crate::connection::target::broker_of_only_set;
use crate::failure::Failure;
use crate::output::report::Report;
use crate::output::text;
use crate::syntax::command::Outcome;

/// The length of a part. Longer ones are no faster.
const PART: i64 = LONGEST_LOG_READ / 2;
/// A run notes its progress after this many parts. The list grows, so a long run notes it after each 256th of what it has copied.
const NOTED_AFTER: usize = 16;

/// The lengths of the files in `log`, by their names.
type Listing = BTreeMap<String, u64>;

async fn ask(cx: &Context, addr: &str, request: Command) -> Result<Command, Failure> {
    cx.admin
        .read_for_backup(addr, request)
        .await
        .map_err(|error| match error.code() {
            Some(response::REQUEST_CODE_NOT_SUPPORTED) => Failure::Refused(format!(
                "{addr} makes no backups: it must be a broker of mini-MQ 0.1.2 or later"
            )),
            _ => error.into(),
        })
}

fn is_listed(listing: &Listing, part: &Part) -> bool {
    listing.get(&part.name()) == Some(&part.length())
}

/// A range of the log that the place has now.
struct Copied {
    bytes: Bytes,
    parts: Vec<Part>,
    /// How many bytes the place did not have.
    new: i64,
}

/// A run under way.
struct Copier<'a> {
    cx: &'a Context,
    addr: &'a str,
    /// What the broker has told about its log.
    now: BeginBackupResponse<'a>,
    place: &'a Files,
    /// What the place had when the run began.
    listing: Listing,
}

impl Copier<'_> {
    fn log(&self) -> Range<i64> {
        self.now.first..self.now.end
    }

    fn empty_manifest(&self) -> Manifest {
        Manifest::empty(self.now.broker_name, self.now.file_size)
    }

    async fn read_log(&self, range: Range<i64>) -> Result<Bytes, Failure> {
        let (offset, length) = (range.start, range.end - range.start);
        let request = Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length });
        let bytes = ask(self.cx, self.addr, request).await?.body;
        if bytes.len() as i64 != length {
            return Err(Failure::Refused(format!(
                "{} has sent {} bytes of its log in place of {length}",
                self.addr,
                bytes.len()
            )));
        }
        Ok(bytes)
    }

    /// Why the parts of a manifest are not of the broker's log, if they are not. New parts would not fit them.
    async fn misfit(&self, manifest: &Manifest) -> Result<Option<String>, Failure> {
        let now = &self.now;
        if manifest.broker != now.broker_name {
            return Ok(Some(format!(
                "it is one of {}, not of {}",
                manifest.broker, now.broker_name
            )));
        }
        if manifest.file_size != now.file_size {
            return Ok(Some(
                "the files of the log have another size now".to_owned(),
            ));
        }
        if let Some(last) = manifest.parts.last().filter(|last| last.to > now.end) {
            return Ok(Some(format!(
                "it goes up to offset {}, and the broker's log only to {}. The broker may be a slave that lags, or may have lost messages",
                last.to, now.end
            )));
        }
        // Logs that part never meet again, so the ends before the gaps tell. One part may be too short for that, or only padding.
        let parts = manifest.parts_in(self.log());
        let stretches = parts.chunk_by(|one, next| one.to == next.from);
        for part in stretches.flat_map(|stretch| stretch.iter().rev().take(2)) {
            if Part::of(part.from, &self.read_log(part.from..part.to).await?) != *part {
                return Ok(Some(
                    "the broker's log differs from it, as it does after a restore or the loss of messages".to_owned(),
                ));
            }
        }
        Ok(None)
    }

    /// The parts that a run has noted before it broke off, as far as they fill gaps of the manifest.
    async fn resumed(&self, manifest: &Manifest, noted: Manifest) -> Result<Vec<Part>, Failure> {
        let gaps = manifest.gaps(self.log());
        let in_gaps = gaps.into_iter().flat_map(|gap| noted.parts_in(gap));
        let parts = in_gaps.filter(|part| is_listed(&self.listing, part));
        let parts: Vec<Part> = parts.copied().collect();
        if parts.is_empty() || self.misfit(&noted).await?.is_some() {
            return Ok(Vec::new());
        }
        Ok(parts)
    }

    /// The ranges of the parts that a manifest lacks.
    fn missing(&self, manifest: &Manifest) -> Vec<Range<i64>> {
        let mut ranges = Vec::new();
        for gap in manifest.gaps(self.log()) {
            let mut from = gap.start;
            while from < gap.end {
                let file_end = from - from % self.now.file_size + self.now.file_size;
                let limit = (from + PART).min(file_end).min(gap.end);
                // The last part of a run that broke off is shorter, and can still be used.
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

    /// Copies a range of the log.
    async fn copy(&self, range: Range<i64>) -> Result<Copied, Failure> {
        let bytes = self.read_log(range.clone()).await?;
        let mut rest = bytes.clone();
        let (mut parts, mut new) = (Vec::new(), 0);
        let mut length = rest.len();
        while !rest.is_empty() {
            let bytes = rest.slice(..length);
            let part = Part::of(range.end - rest.len() as i64, &bytes);
            let name = part.name();
            let was_there = self.listing.contains_key(&name);
            let is_stored = if was_there {
                self.place.has(&name, &bytes).await?
            } else {
                self.place.put_if(&name, bytes, None).await?
            };
            if is_stored {
                parts.push(part);
                new += if was_there { 0 } else { length as i64 };
                rest.advance(length);
                length = rest.len();
            } else if length > 1 {
                // That file is of another log, and another run may be about to list it. A shorter part has another name.
                length /= 2;
            } else {
                return Err(self.place.damaged(&name, "differs from the broker's log"));
            }
        }
        Ok(Copied { bytes, parts, new })
    }

    /// Copies these ranges and adds their parts to `progress`. Returns how many bytes the place did not have.
    async fn copy_all(
        &self,
        ranges: &[Range<i64>],
        runs: &[Run],
        progress: &mut Progress,
    ) -> Result<i64, Failure> {
        let bar = bar(ranges.iter().map(|range| range.end - range.start).sum());
        let copied = async {
            let mut copied = 0;
            for gap in ranges.chunk_by(|one, next| one.end == next.start) {
                let (from, to) = (gap[0].start, gap[gap.len() - 1].end);
                let is_at_record =
                    from % self.now.file_size == 0 || runs.iter().any(|run| run.end == from);
                let position = if is_at_record {
                    Position::AtRecord
                } else {
                    Position::Unknown
                };
                let check = RecordCheck::new(self.now.file_size, from..to, position);
                copied += self.copy_gap(gap, check, progress, &bar).await?;
            }
            Ok(copied)
        };
        let copied = copied.await;
        bar.finish_and_clear();
        copied
    }

    /// The same for ranges that follow each other. A part counts only when all records that begin in it are checked.
    async fn copy_gap(
        &self,
        ranges: &[Range<i64>],
        mut check: RecordCheck,
        progress: &mut Progress,
        bar: &ProgressBar,
    ) -> Result<i64, Failure> {
        let mut copies = stream::iter(ranges.to_vec())
            .map(|range| self.copy(range))
            .buffered(AT_ONCE);
        let (mut copied, mut unnoted) = (0, 0);
        let mut unchecked = Vec::new();
        while let Some(Copied { bytes, parts, new }) = copies.try_next().await? {
            bar.inc(bytes.len() as u64);
            copied += new;
            let known = check.damaged().len();
            check.push(&bytes);
            self.require_given_up(&check.damaged()[known..]).await?;
            unchecked.extend(parts);
            let parts =
                Vec::from_iter(unchecked.extract_if(.., |part| part.to <= check.checked_end()));
            unnoted += parts.len();
            progress.list.add(&parts);
            if unnoted >= NOTED_AFTER.max(progress.list.parts.len() / 256) {
                let text = progress.list.text().into();
                self.place.put(manifest::PROGRESS, text).await?;
                (progress.is_noted, unnoted) = (true, 0);
            }
        }
        progress.damaged.extend_from_slice(check.damaged());
        Ok(copied)
    }

    /// Refuses damage that the broker may still repair, since no later run would copy that part again.
    async fn require_given_up(&self, damaged: &[Range<i64>]) -> Result<(), Failure> {
        if damaged.is_empty() {
            return Ok(());
        }
        let holes = self.cx.admin.damaged_records(self.addr).await?.records;
        let is_new = |at: &i64| !holes.iter().any(|hole| (hole.from..hole.to).contains(at));
        let Some(offset) = damaged.iter().map(|range| range.start).find(is_new) else {
            return Ok(());
        };
        let request =
            Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length: 1 });
        ask(self.cx, self.addr, request.with_ext(DAMAGED_FIELD, "true")).await?;
        Err(Failure::Refused(format!(
            "the log of {} is damaged at offset {offset}, so this run does not count. The broker was asked to repair the record, or \
             else to give it up: run the command again in a few seconds, or back up another member of the set",
            self.addr
        )))
    }

    /// Refuses a manifest with a part whose file is lost, because a restore of this run would fail. Only a restore reads the parts.
    fn check_files(&self, manifest: &Manifest, listing: &Listing) -> Result<(), Failure> {
        let parts = manifest.parts_in(self.log());
        match parts.iter().find(|part| !is_listed(listing, part)) {
            Some(lost) => Err(self.place.damaged(&lost.name(), "is missing or cut")),
            None => Ok(()),
        }
    }

    /// Adds this run to the manifest, and stores that in place of `known` if a restore would accept it.
    async fn finish(
        &self,
        mut manifest: Manifest,
        known: Option<&Manifest>,
        queue_list: Bytes,
    ) -> Result<(), Failure> {
        let run = Run {
            first: self.now.first,
            end: self.now.end,
            time: self.now.time,
            queue_list_sum: crc32fast::hash(&queue_list),
        };
        self.place.put(&run.queue_list_name(), queue_list).await?;
        manifest.runs.push(run);
        if !manifest.is_possible() || !manifest.gaps(self.log()).is_empty() {
            return Err(Failure::Refused(format!(
                "the log of {} does not fit the runs in {}. The backup is unchanged; begin a new one in another place",
                self.addr, self.place
            )));
        }
        // A rule of the bucket, or a person, may have deleted files during a long run.
        self.check_files(&manifest, &self.place.lengths("log").await?)?;
        run.queue_list(self.place).await?;
        manifest.replace(self.place, known).await
    }

    /// Lets the broker's metrics show this run. An older broker takes the request for a read of one byte.
    async fn report_success(&self) -> Result<(), String> {
        let offset = self.now.end - 1;
        let request =
            Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length: 1 });
        let answer = ask(
            self.cx,
            self.addr,
            request.with_ext(BACKED_UP_FIELD, "true"),
        )
        .await;
        answer.map(drop).map_err(|failure| {
            format!(
                "the backup is complete, but the broker's metrics do not show it: {}",
                failure.describe()
            )
        })
    }
}

/// The parts that no manifest lists yet.
struct Progress {
    list: Manifest,
    /// Whether the place has such a list.
    is_noted: bool,
    /// What this run has copied although it is damaged.
    damaged: Vec<Range<i64>>,
}

pub(super) async fn backup(cx: &Context, args: &BackupArgs) -> Outcome {
    let passphrase = passphrase(&args.users)?;
    let place = Files::open(&args.backup).await?;
    if let Some(data) = &args.apart_from {
        place.check_apart_from(data)?;
    }
    let addr = match &args.broker {
        Some(broker) => cx.broker_addr(broker).await?,
        None => broker_of_only_set(cx).await?,
    };
    let known = Manifest::read(&place).await?;
    if known.is_none() {
        place.check_unused()?;
    }
    let answer = ask(cx, &addr, Command::request(request::BEGIN_BACKUP)).await?;
    let now = answer
        .header()
        .ok()
        .filter(|now: &BeginBackupResponse<'_>| manifest::is_log(now.file_size, now.first..now.end))
        .ok_or_else(|| Failure::Refused(format!("the answer of {addr} is damaged")))?;
    let users = match &passphrase {
        Some(_) => Some(Users::fetch(cx, &addr, now.time).await?),
        None => None,
    };
    let _lock = if cx.dry_run { None } else { place.lock()? };
    let copier = Copier {
        cx,
        addr: &addr,
        now,
        place: &place,
        listing: place.lengths("log").await?,
    };
    let mut manifest = known.clone().unwrap_or_else(|| copier.empty_manifest());
    if let Some(why) = copier.misfit(&manifest).await? {
        return Err(Failure::Refused(format!(
            "this backup cannot be continued: {why}. It is unchanged; begin a new one in another place"
        )));
    }
    copier.check_files(&manifest, &copier.listing)?;
    let now = &copier.now;
    let missed = manifest
        .runs
        .last()
        .map_or(0, |last| (now.first - last.end).max(0));

    let noted = Manifest::read_progress(&place).await?;
    let mut progress = Progress {
        list: copier.empty_manifest(),
        is_noted: noted.is_some(),
        damaged: Vec::new(),
    };
    if let Some(noted) = noted {
        progress.list.add(&copier.resumed(&manifest, noted).await?);
    }
    let mut stored = manifest.clone();
    stored.add(&progress.list.parts);
    let missing = copier.missing(&stored);
    let mut unreported = None;
    let copied = if cx.dry_run {
        let is_new =
            |range: &Range<i64>| !copier.listing.contains_key(&Part::name_of(range.clone()));
        let new = missing.into_iter().filter(is_new);
        new.map(|range| range.end - range.start).sum()
    } else {
        let copied = copier
            .copy_all(&missing, &manifest.runs, &mut progress)
            .await?;
        manifest.add(&progress.list.parts);
        if let (Some(users), Some(passphrase)) = (&users, &passphrase) {
            users.save(&place, now.broker_name, passphrase).await?;
        }
        let queue_list = answer.body.clone();
        copier.finish(manifest, known.as_ref(), queue_list).await?;
        if progress.is_noted {
            // The run is complete without this. A list that stays fills no gap, and is ignored.
            let _ = place.discard(manifest::PROGRESS).await;
        }
        unreported = copier.report_success().await.err();
        copied
    };
    let (broker, size) = (now.broker_name, text::size(copied as u64));
    let json = json!({ "broker": broker, "time": now.time, "from": now.first, "end": now.end, "copied": copied, "missed": missed, "users": users.is_some(), "damaged": damage_json(&progress.damaged) });
    let report = Report::new(json)
        .with_warnings(damage_warning(&progress.damaged))
        .with_warnings(unreported);
    let report = report.line(if cx.dry_run {
        format!("{size} of {broker} would be copied to {place}")
    } else {
        let time = text::time(now.time);
        format!("{place} has {broker} as it was at {time}; {size} were new")
    });
    let report = report.line(if users.is_some() {
        "The users and their policies are included, encrypted. A restore needs the same passphrase"
    } else {
        "This run leaves out users and their policies. If the broker has any, add --users"
    });
    if missed == 0 {
        return Ok(report);
    }
    Ok(report.line(format!(
        "The broker has deleted {} of its log that no run had copied. Run the backup more often than fileReservedTime",
        text::size(missed as u64)
    )))
}
