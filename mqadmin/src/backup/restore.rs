//! `mqadmin restore`: builds a broker's store from a backup, optionally as of an earlier time (`--until`).
//!
//! A restore chooses two runs of the backup, called `base` and `last`. The restored log starts at `base.log_start`, and
//! ends at or before `last.log_end`. The two runs differ only with `--until` (see `runs_for`).

use std::ops::ControlFlow;
use std::path::Path;

use futures_util::{StreamExt, stream};
use minimq_common::acl::USERS_FILE;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::StoreError;
use minimq_store::backup::{Restoring, UNFINISHED_LOG, catalogue_until};
use minimq_store::verify::{ReaderOptions, StoreReader};
use serde_json::json;

use super::files::BackupStorage;
use super::folder::find_unexpected_entry;
use super::manifest::{self, Manifest, Part, Run};
use super::records::{Position, RecordChecker, damage_json, damage_warning};
use super::users::{self, STORE_FOLDER, Users};
use super::{MAX_CONCURRENT_PARTS, RestoreArgs, progress_bar, read_passphrase};
use crate::syntax::command::Outcome;

/// The entries that an interrupted restore may have left in the store's folder.
const UNFINISHED_ENTRIES: [&str; 12] = [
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

pub(super) fn store_failure(error: StoreError) -> Failure {
    Failure::Refused(error.to_string())
}

/// Chooses the runs `(base, last)` for a restore as of the time `until`. Without `until`, both are the newest run.
fn runs_for(runs: &[Run], until: Option<i64>) -> (Run, Run) {
    let Some(first_later) = until.and_then(|until| runs.iter().position(|run| run.time > until))
    else {
        return (runs[runs.len() - 1], runs[runs.len() - 1]);
    };
    // `last` is the first run after `until`, because no earlier run has all records up to `until`. But by then the
    // broker may have deleted old messages that it still had at `until`. So `base` is the previous run, unless the
    // backup lacks a range of the log between the two.
    let before = runs[..first_later]
        .last()
        .filter(|before| before.log_end >= runs[first_later].log_start);
    (*before.unwrap_or(&runs[first_later]), runs[first_later])
}

/// Fails unless the folder is empty, except for the leftovers of an interrupted restore.
pub(super) fn require_empty(root: &Path) -> Result<(), Failure> {
    let was_interrupted = root.join(UNFINISHED_LOG).is_dir();
    let expected: &[&str] = if was_interrupted {
        &UNFINISHED_ENTRIES
    } else {
        &[]
    };
    match find_unexpected_entry(root, expected)? {
        None => Ok(()),
        Some(name) => Err(Failure::Refused(format!(
            "{} is not empty, it has {name}: restore into an empty or a new folder",
            root.display()
        ))),
    }
}

pub(super) async fn restore(cx: &Context, args: &RestoreArgs) -> Outcome {
    let passphrase = read_passphrase(&args.users)?;
    let (storage, root, until) = (
        BackupStorage::open(&args.backup).await?,
        Path::new(&args.dir),
        args.until.as_ref().map(|time| time.ms),
    );
    require_empty(root)?;
    let manifest = Manifest::read(&storage).await?;
    let manifest = manifest.ok_or_else(|| {
        Failure::NotFound(format!(
            "{storage} is no backup: it has no file {}",
            manifest::FILE_NAME
        ))
    })?;
    let (base, last) = runs_for(&manifest.runs, until);
    if let Some(gap) = manifest.gaps(base.log_start..last.log_end).first() {
        return Err(Failure::Refused(format!(
            "the backup is damaged: {storage}/{} lists no part at offset {}. Run `backup` again, which copies what is \
             missing, or choose an earlier time with --until",
            manifest::FILE_NAME,
            gap.start
        )));
    }
    let users = match &passphrase {
        Some(passphrase) => Some(Users::load(&storage, &manifest, until, passphrase).await?),
        None if args.users.without_users => None,
        None => {
            users::refuse_if_backup_has_any(&storage, &manifest).await?;
            None
        }
    };
    let mut end = last.log_end;
    let mut checker = RecordChecker::new(
        manifest.file_size,
        base.log_start..end,
        Position::AtRecordStart,
    );
    if cx.dry_run {
        queue_lists(&storage, (base, last)).await?;
        read_parts(&storage, &manifest, (base, last), &mut checker, |_, _| {
            Ok(())
        })
        .await?;
    } else {
        remove_unfinished(root);
        let written = write_store(
            &storage,
            &manifest,
            (base, last),
            &mut checker,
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
    let damaged_ranges = checker.damaged_ranges();
    // Damage after the restored end of the log does not matter.
    let damaged_ranges =
        &damaged_ranges[..damaged_ranges.partition_point(|range| range.start < end)];
    let json = json!({
        "broker": broker,
        "time": time,
        "from": base.log_start,
        "end": end,
        "users": users.is_some(),
        "damaged": damage_json(damaged_ranges),
    });
    let about_users = describe_users(users.as_ref());
    let stale_users_warning = users.filter(|users| users.time < time).map(|users| {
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
        .line(format!(
            "{root} {verb} {broker} as it was at {}, with {} of log",
            text::time(time),
            text::size((end - base.log_start) as u64)
        ))
        .lines(how_to_start(&root, broker))
        .line(about_users)
        .with_warnings(damage_warning(damaged_ranges))
        .with_warnings(stale_users_warning))
}

pub(super) fn how_to_start(root: &impl std::fmt::Display, broker: &str) -> [String; 3] {
    [
        format!(
            "For nodes: it belongs at minimq-data/{broker} on the first machine of --peers, or below its --data. The \
             others start empty."
        ),
        format!("For mqbroker: set brokerName={broker} and storePathRootDir={root}."),
        "The first start reads the whole log.".to_owned(),
    ]
}

fn describe_users(restored: Option<&Users>) -> String {
    match restored {
        Some(users) => format!(
            "{STORE_FOLDER}/{USERS_FILE} has the users and policies of {}. If you run mqbroker with an authConfigPath, \
             move the file there.",
            text::time(users.time)
        ),
        None => "The store has no users.".to_owned(),
    }
}

/// Removes what an interrupted restore has left. `UNFINISHED_LOG` goes last, because its presence keeps brokers from
/// opening the store.
pub(super) fn remove_unfinished(root: &Path) {
    for path in UNFINISHED_ENTRIES.map(|name| root.join(name)) {
        let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
    }
}

/// Builds the store in `root`, and returns the end offset of its log.
async fn write_store(
    storage: &BackupStorage,
    manifest: &Manifest,
    (base, last): (Run, Run),
    checker: &mut RecordChecker,
    root: &Path,
    until: Option<i64>,
    users: Option<&Users>,
) -> Result<i64, Failure> {
    let queue_lists = queue_lists(storage, (base, last)).await?;
    let mut store = Restoring::begin(root, manifest.file_size, (base.log_start, last.log_end))
        .map_err(store_failure)?;
    read_parts(storage, manifest, (base, last), checker, |from, bytes| {
        store.write(from, bytes)
    })
    .await?;
    let end = match until.filter(|until| *until < last.time) {
        Some(until) => end_offset_at(root, &store, until, (base, last))?,
        None => last.log_end,
    };
    let queue_list = join_queue_lists(&queue_lists, end);
    if let Some(users) = users {
        users.write_to_store(root)?;
    }
    store
        .finish(end, &queue_list)
        .map(|()| end)
        .map_err(store_failure)
}

/// Builds the queue list of a store whose log ends at `end`. The queues' start offsets come only from the list of the
/// run `base`. Deletions of topics up to `end` come from both lists.
pub(super) fn join_queue_lists([base_list, last_list]: &[String; 2], end: i64) -> String {
    let (with_queues, without_queues) = (true, false);
    catalogue_until(base_list, end, with_queues) + &catalogue_until(last_list, end, without_queues)
}

/// Passes the offset and the verified bytes of each part to `on_part`, in order.
async fn read_parts(
    storage: &BackupStorage,
    manifest: &Manifest,
    (base, last): (Run, Run),
    checker: &mut RecordChecker,
    mut on_part: impl FnMut(i64, &[u8]) -> Result<(), StoreError>,
) -> Result<(), Failure> {
    let read = async |part: &Part| {
        let allowed_lengths = part.length()..=part.length();
        (
            part.from,
            storage
                .get_verified(&part.name(), allowed_lengths, part.checksum)
                .await,
        )
    };
    let mut parts = stream::iter(manifest.parts_in(base.log_start..last.log_end))
        .map(read)
        .buffered(MAX_CONCURRENT_PARTS);
    let bar = progress_bar(last.log_end - base.log_start);
    while let Some((from, bytes)) = parts.next().await {
        let bytes = bytes?;
        checker.push(&bytes);
        on_part(from, &bytes).map_err(store_failure)?;
        bar.inc(bytes.len() as u64);
    }
    bar.finish_and_clear();
    Ok(())
}

async fn queue_lists(
    storage: &BackupStorage,
    (base, last): (Run, Run),
) -> Result<[String; 2], Failure> {
    Ok([
        base.read_queue_list(storage).await?,
        last.read_queue_list(storage).await?,
    ])
}

/// Finds where the restored log ends: at the first record that was stored after `until`. Fails if the log has no
/// snapshot before that record, because the broker could then not load its topics and groups.
fn end_offset_at(
    root: &Path,
    store: &Restoring,
    until: i64,
    (base, last): (Run, Run),
) -> Result<i64, Failure> {
    let options = ReaderOptions {
        commit_log_folders: vec![store.log_folder()],
        ..ReaderOptions::default()
    };
    let mut end = last.log_end;
    let mut snapshot_offset = -1;
    let bar = progress_bar(last.log_end - base.log_start);
    let reader = StoreReader::open(root, &options).map_err(store_failure)?;
    let scanned = reader.for_each_record(
        |record| {
            if record.store_timestamp() > until {
                end = record.physical_offset();
                return ControlFlow::Break(());
            }
            // A journal record's body starts with the version (1), a type byte, and the log offset of the newest
            // complete metadata snapshot (-1 if there is none).
            if let (JOURNAL_TOPIC, [1, _, rest @ ..]) = (record.topic(), record.body()) {
                snapshot_offset = rest
                    .first_chunk()
                    .map_or(-1, |offset| i64::from_be_bytes(*offset));
            }
            ControlFlow::Continue(())
        },
        &mut |progress| bar.set_position(progress.scanned),
    );
    bar.finish_and_clear();
    scanned.map_err(store_failure)?;
    match snapshot_offset >= base.log_start {
        true => Ok(end),
        false => Err(Failure::Refused(format!(
            "the backup does not have the topics and groups of {}: choose a later time, such as that of its run at {}",
            text::time(until),
            text::time(last.time)
        ))),
    }
}
