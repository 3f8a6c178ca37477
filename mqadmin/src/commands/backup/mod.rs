//! Backs a running broker up, and makes a store of the backup. `docs/backup.md` describes its files.

mod folder;
mod manifest;
mod place;
mod restore;
#[cfg(feature = "s3")]
mod s3;
mod take;

use indicatif::ProgressBar;

use crate::command::{CommandSpec, Kind, long, required, word};

/// So many parts are under way at once, which bounds the memory.
const AT_ONCE: usize = 4;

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
        ],
        danger: None,
        run: |cx| Box::pin(restore::restore(cx)),
    },
];

fn bar(bytes: i64) -> ProgressBar {
    let bar = super::offline::bar();
    bar.set_length(bytes as u64);
    bar
}
