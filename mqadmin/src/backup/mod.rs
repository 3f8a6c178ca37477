//! The commands `backup`, which copies a running broker's data, and `restore`, which builds a store from the copy. A
//! `standby` copies the data straight into a store. `docs/internals/backup-format.md` describes the files of a backup.

mod encryption;
mod files;
mod folder;
mod manifest;
mod records;
mod restore;
mod source;
pub(crate) mod standby;
mod take;
mod users;

use clap::Args;
use indicatif::ProgressBar;
use minimq_ops::failure::Failure;
use minimq_ops::options::times::Moment;
use minimq_ops::options::values::refuse_without;
use minimq_ops::output::report::warn;
use minimq_ops::process;

use self::encryption::Passphrase;
use crate::message::files::read_whole;
use crate::syntax::command::{CommandSpec, Run};

/// Bounds the memory that a backup, restore or standby uses.
const MAX_CONCURRENT_PARTS: usize = 4;
const PASSPHRASE_VARIABLE: &str = "MINIMQ_BACKUP_PASSPHRASE";
/// Only this many bytes of a passphrase file are used. Changing the number would make some existing backups
/// undecryptable.
const MAX_PASSPHRASE_BYTES: usize = 4096;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "backup",
        about: "Copy a running broker's messages and settings to a folder or to S3",
        example: "backup /backups/broker-a -b broker-a",
        confirmation: None,
        run: &Run::of(take::backup),
    },
    CommandSpec {
        name: "restore",
        about: "Rebuild a broker's store from a backup",
        example: "restore /backups/broker-a /var/lib/minimq/store",
        confirmation: None,
        run: &Run::offline(restore::restore),
    },
];

#[derive(Args)]
struct UsersArgs {
    /// Includes the users and their policies, which are encrypted with the passphrase in MINIMQ_BACKUP_PASSPHRASE
    #[arg(long)]
    users: bool,
    /// Reads the passphrase from this file instead (-: standard input)
    #[arg(long)]
    passphrase_file: Option<String>,
    /// Leaves the users out. If there are any, either this or --users is needed
    #[arg(long, conflicts_with = "users")]
    without_users: bool,
}

#[derive(Args)]
struct BackupArgs {
    /// A folder, or s3://BUCKET/PATH. If it has a backup already, only what is new is copied
    backup: String,
    /// The broker's name or host:port; needed only with several broker sets
    #[arg(short, long = "brokerAddr")]
    broker: Option<String>,
    /// Refuses to back up to the file system of this folder, such as a node's data folder
    #[arg(long)]
    apart_from: Option<String>,
    #[command(flatten)]
    users: UsersArgs,
}

#[derive(Args)]
struct RestoreArgs {
    /// A folder, or s3://BUCKET/PATH
    backup: String,
    /// The new store: an empty or missing folder
    dir: String,
    /// Restores only what was stored up to this time
    #[arg(long)]
    until: Option<Moment>,
    #[command(flatten)]
    users: UsersArgs,
}

/// Returns `None` without `--users`.
fn read_passphrase(args: &UsersArgs) -> Result<Option<Passphrase>, Failure> {
    if !args.users {
        refuse_without(
            args.passphrase_file.is_some(),
            "--passphrase-file",
            "--users",
        )?;
        return Ok(None);
    }
    let text = match &args.passphrase_file {
        Some(path) => read_passphrase_file(path)?,
        None => process::variable(PASSPHRASE_VARIABLE).ok_or_else(|| {
            Failure::Usage(format!(
                "--users needs a passphrase: set {PASSPHRASE_VARIABLE}, or give --passphrase-file"
            ))
        })?,
    };
    Passphrase::new(&text).map(Some)
}

fn read_passphrase_file(path: &str) -> Result<String, Failure> {
    let mut bytes = read_whole(path, MAX_PASSPHRASE_BYTES as u64 + 1)?;
    if bytes.len() > MAX_PASSPHRASE_BYTES {
        bytes.truncate(MAX_PASSPHRASE_BYTES);
        warn(&format!(
            "warning: only the first {MAX_PASSPHRASE_BYTES} bytes of {path} are the passphrase"
        ));
    }
    let text = minimq_common::user_text::read(&bytes)
        .map_err(|error| Failure::Usage(format!("{path}: {error}")))?;
    Ok(text)
}

fn progress_bar(bytes: i64) -> ProgressBar {
    let bar = super::store_files::byte_progress_bar();
    bar.set_length(bytes as u64);
    bar
}
