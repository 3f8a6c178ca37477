//! The command `backup`.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{BeginBackupResponse, LONGEST_LOG_READ, ReadLogRequest};
use serde_json::json;

use super::manifest::{self, Manifest, Part, Run};
use super::place::Place;
use super::{AT_ONCE, bar};
use crate::command::Outcome;
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

/// The length of a part. Longer ones are no faster.
const PART: i64 = LONGEST_LOG_READ / 2;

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

async fn read_log(
    cx: &Context,
    addr: &str,
    (from, to): (i64, i64),
) -> Result<(Part, Bytes), Failure> {
    let header = ReadLogRequest {
        offset: from,
        length: to - from,
    };
    let bytes = ask(cx, addr, Command::request_with(request::READ_LOG, &header))
        .await?
        .body;
    match bytes.len() as i64 == to - from {
        true => Ok((
            Part {
                from,
                to,
                sum: crc32fast::hash(&bytes),
            },
            bytes,
        )),
        false => Err(Failure::Refused(format!(
            "{addr} has sent {} bytes of its log in place of {}",
            bytes.len(),
            to - from
        ))),
    }
}

/// Refuses a broker whose log is not the one that the backup has begun. Its new parts would not fit the old ones.
async fn check_continues(
    cx: &Context,
    addr: &str,
    manifest: &Manifest,
    now: &BeginBackupResponse<'_>,
) -> Result<(), Failure> {
    let why = match manifest.parts.last() {
        _ if manifest.broker != now.broker_name => format!(
            "it is one of {}, not of {}",
            manifest.broker, now.broker_name
        ),
        _ if manifest.file_size != now.file_size => {
            "the files of the log have another size now".to_owned()
        }
        Some(last) if last.to > now.end => format!(
            "it goes up to offset {}, and the broker's log only to {}. The broker may be a slave that lags, or may have lost messages",
            last.to, now.end
        ),
        Some(last)
            if last.from >= now.first
                && read_log(cx, addr, (last.from, last.to)).await?.0 != *last =>
        {
            "the broker's log differs from it, as it does after a restore or the loss of messages"
                .to_owned()
        }
        _ => return Ok(()),
    };
    Err(Failure::Refused(format!(
        "this backup cannot be continued: {why}. It is unchanged; begin a new one in another place"
    )))
}

/// Refuses a backup that lacks a part from `first` on, because a restore of this run would fail. Only a restore reads the parts.
async fn check_whole(place: &Place, manifest: &Manifest, first: i64) -> Result<(), Failure> {
    let lengths = place.lengths("log").await?;
    let is_lost = |part: &&Part| {
        part.from >= first && lengths.get(&part.name()) != Some(&((part.to - part.from) as u64))
    };
    manifest.parts.iter().find(is_lost).map_or(Ok(()), |part| {
        Err(place.damaged(&part.name(), "is missing or cut"))
    })
}

pub(super) async fn backup(cx: &Context) -> Outcome {
    let (place, addr) = (
        Place::of(cx.text("BACKUP")?)?,
        cx.broker_addr(cx.text("brokerAddr")?).await?,
    );
    let known = Manifest::read(&place).await?;
    let answer = ask(cx, &addr, Command::request(request::BEGIN_BACKUP)).await?;
    let now = answer
        .header()
        .ok()
        .filter(|now: &BeginBackupResponse<'_>| now.file_size > 0);
    let now = now.ok_or_else(|| Failure::Refused(format!("the answer of {addr} is damaged")))?;
    match &known {
        Some(known) => {
            check_continues(cx, &addr, known, &now).await?;
            check_whole(&place, known, now.first).await?;
        }
        None => place.check_unused()?,
    }
    let new = || Manifest {
        broker: now.broker_name.to_owned(),
        file_size: now.file_size,
        parts: Vec::new(),
        runs: Vec::new(),
    };
    let mut manifest = known.unwrap_or_else(new);
    let had = manifest.runs.last().map(|run| run.end);
    let from = had.unwrap_or(0).max(now.first);
    let (length, missed) = (now.end - from, had.map_or(0, |had| from - had));
    if !cx.dry_run {
        let end_of = |at: i64| {
            (at + PART)
                .min(at - at % now.file_size + now.file_size)
                .min(now.end)
        };
        let ranges = std::iter::successors(Some((from, end_of(from))), |(_, at)| {
            Some((*at, end_of(*at)))
        });
        let bar = bar(length);
        let copies = stream::iter(ranges.take_while(|(from, to)| from < to)).map(async |range| {
            let (part, bytes) = read_log(cx, &addr, range).await?;
            place.put(&part.name(), bytes).await?;
            bar.inc((part.to - part.from) as u64);
            Ok::<_, Failure>(part)
        });
        let parts: Result<Vec<Part>, _> = copies.buffered(AT_ONCE).try_collect().await;
        bar.finish_and_clear();
        manifest.parts.extend(parts?);
        let run = Run {
            first: now.first,
            end: now.end,
            time: now.time,
            catalogue_sum: crc32fast::hash(&answer.body),
        };
        place
            .put(&run.catalogue_name(), answer.body.clone())
            .await?;
        manifest.runs.push(run);
        place.put(manifest::NAME, manifest.text().into()).await?;
    }
    let json = json!({ "broker": now.broker_name, "time": now.time, "from": now.first, "end": now.end, "copied": length, "missed": missed });
    let mut report = Report::new(json).line(match cx.dry_run {
        true => format!(
            "{} of {} would be copied to {place}",
            text::size(length as u64),
            now.broker_name
        ),
        false => format!(
            "{place} has {} as it was at {}; {} were new",
            now.broker_name,
            text::time(now.time),
            text::size(length as u64)
        ),
    });
    if missed > 0 {
        report = report.line(format!(
            "The broker has deleted {} of its log that no run had copied. Run the backup more often than fileReservedTime",
            text::size(missed as u64)
        ));
    }
    Ok(report)
}
