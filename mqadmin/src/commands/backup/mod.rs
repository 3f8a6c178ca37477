//! Backs a running broker up, and makes a store of the backup. `docs/backup.md` describes its files.

mod encryption;
mod files;
mod folder;
mod manifest;
mod restore;
mod take;
mod users;

use indicatif::ProgressBar;

use self::encryption::Passphrase;
use super::message_files::read_whole;
use crate::command::{CommandSpec, Kind, Opt, long, required, word};
use crate::context::Context;
use crate::failure::Failure;

/// So many parts are under way at once, which bounds the memory.
const AT_ONCE: usize = 4;
const PASSPHRASE_VARIABLE: &str = "MINIMQ_BACKUP_PASSPHRASE";
const MAX_PASSPHRASE_BYTES: u64 = 4096;

const USERS: Opt = long(
    "users",
    Kind::Flag,
    "Includes the users and their policies, which are encrypted with the passphrase in MINIMQ_BACKUP_PASSPHRASE",
);
const PASSPHRASE_FILE: Opt = long(
    "passphrase-file",
    Kind::Optional,
    "Reads the passphrase from this file instead (-: standard input)",
);

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "backup",
        about: "Copy a running broker's messages and settings to a folder or to S3",
        example: "backup /backups/broker-a -b broker-a",
        options: &[
            word(
                "BACKUP",
                "A folder, or s3://BUCKET/PATH. If it has a backup already, only what is new is copied",
            ),
            required('b', "brokerAddr", "The broker, name or host:port"),
            USERS,
            PASSPHRASE_FILE,
        ],
        danger: None,
        run: |cx| Box::pin(take::backup(cx)),
    },
    CommandSpec {
        name: "restore",
        about: "Make a broker's store of a backup",
        example: "restore /backups/broker-a /var/lib/minimq/store",
        options: &[
            word("BACKUP", "A folder, or s3://BUCKET/PATH"),
            word("DIR", "The new store: an empty or missing folder"),
            long(
                "until",
                Kind::Optional,
                "Only what the broker had stored at this time",
            ),
            USERS,
            PASSPHRASE_FILE,
        ],
        danger: None,
        run: |cx| Box::pin(restore::restore(cx)),
    },
];

/// `None` if the users are to be left out.
fn passphrase(cx: &Context) -> Result<Option<Passphrase>, Failure> {
    if !cx.flag(USERS.long) {
        return Ok(None);
    }
    let text = match cx.optional(PASSPHRASE_FILE.long) {
        Some(path) => minimq_common::user_text::read(&read_whole(path, MAX_PASSPHRASE_BYTES)?)
            .map_err(|error| Failure::Usage(format!("{path}: {error}")))?
            .into_owned(),
        None => std::env::var(PASSPHRASE_VARIABLE).map_err(|_| {
            Failure::Usage(format!(
                "--users needs a passphrase: set {PASSPHRASE_VARIABLE}, or give --passphrase-file"
            ))
        })?,
    };
    Passphrase::new(&text).map(Some)
}

fn bar(bytes: i64) -> ProgressBar {
    let bar = super::offline::bar();
    bar.set_length(bytes as u64);
    bar
}
