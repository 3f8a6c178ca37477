//! The command `restore`.

use std::ops::ControlFlow;
use std::path::Path;

use futures_util::{StreamExt, stream};
use minimq_common::acl::internal::USERS_FILE;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::StoreError;
use minimq_store::backup::{Restoring, UNFINISHED_LOG, catalogue_until};
use minimq_store::verify::{ReaderOptions, StoreReader};
use serde_json::json;

use super::files::Files;
use super::folder::other_entry;
use super::manifest::{self, Manifest, Part, Run};
use super::records::{Position, RecordCheck, damage_json, damage_warning};
use super::users::{self, STORE_FOLDER, Users};
use super::{AT_ONCE, RestoreArgs, bar, passphrase};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::report::Report;
use crate::output::text;
use crate::syntax::command::Outcome;

/// What a restore has made before it has finished.
const UNFINISHED: [&str; 12] = [
    "checkpoint",
    "checkpoint.tmp",
    "abort",
    "abort.tmp",
    "queues",
    "queues.tmp",
    "restored",
    "restored.tmp",
    "leave-catalog",
    "leave-catalog.tmp",
    STORE_FOLDER,
    UNFINISHED_LOG,
];

fn failed(error: StoreError) -> Failure {
    Failure::Refused(error.to_string())
}

/// The run from whose first offset the log is restored, and the run that has its end.
fn runs_for(runs: &[Run], until: Option<i64>) -> (Run, Run) {
    let Some(at) = until.and_then(|until| runs.iter().position(|run| run.time > until)) else {
        return (runs[runs.len() - 1], runs[runs.len() - 1]);
    };
    // The later run may lack messages that the broker still had at that time.
    let before = runs[..at]
        .last()
        .filter(|before| before.end >= runs[at].first);
    (*before.unwrap_or(&runs[at]), runs[at])
}

pub(super) async fn restore(cx: &Context, args: &RestoreArgs) -> Outcome {
    let passphrase = passphrase(&args.users)?;
    let (place, root, until) = (
        Files::open(&args.backup).await?,
        Path::new(&args.dir),
        args.until.as_ref().map(|time| time.ms),
    );
    let was_begun = root.join(UNFINISHED_LOG).is_dir();
    if let Some(name) = other_entry(root, if was_begun { &UNFINISHED } else { &[] })? {
        return Err(Failure::Refused(format!(
            "{} is not empty, it has {name}: restore into an empty or a new folder",
            root.display()
        )));
    }
    let manifest = Manifest::read(&place).await?;
    let manifest = manifest.ok_or_else(|| {
        Failure::NotFound(format!(
            "{place} is no backup: it has no file {}",
            manifest::NAME
        ))
    })?;
    let (base, last) = runs_for(&manifest.runs, until);
    if let Some(gap) = manifest.gaps(base.first..last.end).first() {
        return Err(Failure::Refused(format!(
            "the backup is damaged: {place}/{} lists no part at offset {}. Run `backup` again, which copies what is missing, or \
             choose an earlier time with --until",
            manifest::NAME,
            gap.start
        )));
    }
    let users = match &passphrase {
        Some(passphrase) => Some(Users::load(&place, &manifest, until, passphrase).await?),
        None => None,
    };
    let mut end = last.end;
    let mut check = RecordCheck::new(manifest.file_size, base.first..end, Position::AtRecord);
    if cx.dry_run {
        queue_lists(&place, (base, last)).await?;
        read_parts(&place, &manifest, (base, last), &mut check, |_, _| Ok(())).await?;
    } else {
        remove_unfinished(root);
        let written = write_store(
            &place,
            &manifest,
            (base, last),
            &mut check,
            root,
            until,
            users.as_ref(),
        )
        .await;
        end = written.inspect_err(|_| remove_unfinished(root))?;
    }
    let (time, broker) = (
        until.map_or(last.time, |until| until.min(last.time)),
        &manifest.broker,
    );
    let damaged = check.damaged();
    let damaged = &damaged[..damaged.partition_point(|range| range.start < end)];
    let json = json!({ "broker": broker, "time": time, "from": base.first, "end": end, "users": users.is_some(), "damaged": damage_json(damaged) });
    let about_users = describe_users(&place, &manifest, users.as_ref()).await;
    let stale = users.filter(|users| users.time < time).map(|users| {
        format!(
            "changes of users after {} are undone: repeat deletions and changes of passwords",
            text::time(users.time)
        )
    });
    let (root, verb) = (
        root.display(),
        if cx.dry_run { "would have" } else { "has" },
    );
    Ok(Report::new(json)
        .line(format!("{root} {verb} {broker} as it was at {}, with {} of log", text::time(time), text::size((end - base.first) as u64)))
        .line(format!("For nodes: it belongs at minimq-data/{broker} on the first machine of --peers, or below its --data. The others start empty."))
        .line(format!("For mqbroker: set brokerName={broker} and storePathRootDir={root}."))
        .line("The first start reads the whole log.")
        .line(about_users)
        .with_warnings(damage_warning(damaged))
        .with_warnings(stale))
}

async fn describe_users(place: &Files, manifest: &Manifest, restored: Option<&Users>) -> String {
    if let Some(users) = restored {
        return format!(
            "{STORE_FOLDER}/{USERS_FILE} has the users and policies of {}. If you run mqbroker with an authConfigPath, move the file there.",
            text::time(users.time)
        );
    }
    let remedy = match users::saved_time(place, manifest, None).await {
        Ok(Some(_)) => "The backup has them: restore it with --users",
        Ok(None) => "The backup has none: if the broker had any, create them again",
        // A restore needs no permission to list.
        Err(_) => "If the backup has them, restore it with --users",
    };
    format!("This restore leaves out users and their policies. {remedy}.")
}

/// The log goes last, because it keeps brokers from opening the rest.
fn remove_unfinished(root: &Path) {
    for path in UNFINISHED.map(|name| root.join(name)) {
        let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
    }
}

/// Returns the end of the log.
async fn write_store(
    place: &Files,
    manifest: &Manifest,
    (base, last): (Run, Run),
    check: &mut RecordCheck,
    root: &Path,
    until: Option<i64>,
    users: Option<&Users>,
) -> Result<i64, Failure> {
    let queue_lists = queue_lists(place, (base, last)).await?;
    let mut store =
        Restoring::begin(root, manifest.file_size, (base.first, last.end)).map_err(failed)?;
    read_parts(place, manifest, (base, last), check, |from, bytes| {
        store.write(from, bytes)
    })
    .await?;
    let end = match until.filter(|until| *until < last.time) {
        Some(until) => end_at(root, &store, until, (base, last))?,
        None => last.end,
    };
    let queue_list =
        catalogue_until(&queue_lists[0], end, true) + &catalogue_until(&queue_lists[1], end, false);
    if let Some(users) = users {
        users.write_to_store(root)?;
    }
    store.finish(end, &queue_list).map(|()| end).map_err(failed)
}

/// Checks the parts of the log, and passes them on in their order.
async fn read_parts(
    place: &Files,
    manifest: &Manifest,
    (base, last): (Run, Run),
    check: &mut RecordCheck,
    mut take: impl FnMut(i64, &[u8]) -> Result<(), StoreError>,
) -> Result<(), Failure> {
    let read = async |part: &Part| {
        let lengths = part.length()..=part.length();
        (
            part.from,
            place.get_sound(&part.name(), lengths, part.sum).await,
        )
    };
    let mut parts = stream::iter(manifest.parts_in(base.first..last.end))
        .map(read)
        .buffered(AT_ONCE);
    let bar = bar(last.end - base.first);
    while let Some((from, bytes)) = parts.next().await {
        let bytes = bytes?;
        check.push(&bytes);
        take(from, &bytes).map_err(failed)?;
        bar.inc(bytes.len() as u64);
    }
    bar.finish_and_clear();
    Ok(())
}

async fn queue_lists(place: &Files, (base, last): (Run, Run)) -> Result<[String; 2], Failure> {
    Ok([base.queue_list(place).await?, last.queue_list(place).await?])
}

/// The offset of the first record that was stored after a time.
fn end_at(
    root: &Path,
    store: &Restoring,
    until: i64,
    (base, last): (Run, Run),
) -> Result<i64, Failure> {
    let options = ReaderOptions {
        commit_log_folders: vec![store.log_folder()],
        ..ReaderOptions::default()
    };
    let (mut end, mut snapshot, bar) = (last.end, -1, bar(last.end - base.first));
    let reader = StoreReader::open(root, &options).map_err(failed)?;
    let scanned = reader.for_each_record(
        |record| {
            if record.store_timestamp() > until {
                end = record.physical_offset();
                return ControlFlow::Break(());
            }
            // Each record of the journal names the newest snapshot of the tables; see the store's README.
            if let (JOURNAL_TOPIC, [1, _, rest @ ..]) = (record.topic(), record.body()) {
                snapshot = rest
                    .first_chunk()
                    .map_or(-1, |offset| i64::from_be_bytes(*offset));
            }
            ControlFlow::Continue(())
        },
        &mut |progress| bar.set_position(progress.scanned),
    );
    bar.finish_and_clear();
    scanned.map_err(failed)?;
    match snapshot >= base.first {
        true => Ok(end),
        false => Err(Failure::Refused(format!(
            "the backup does not have the topics and groups of {}: choose a later time, such as that of its run at {}",
            text::time(until),
            text::time(last.time)
        ))),
    }
}
