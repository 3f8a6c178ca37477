//! Saves and restores a broker's users and policies: one encrypted file for each run of `backup --users`. The backup's
//! manifest does not list these files, so earlier releases can still read the manifest.

use std::path::Path;

use bytes::Bytes;
use minimq_common::acl::USERS_FILE;
use minimq_common::atomic_file::write_private_with_backup;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_ops::queries::brokers::config;
use minimq_protocol::Command;
use minimq_protocol::code::request;

use super::encryption::Passphrase;
use super::files::{BackupStorage, METADATA_LENGTH_RANGE};
use super::manifest::Manifest;

pub(super) const FOLDER: &str = "users";
/// The store's subfolder for `users.json`, unless `authConfigPath` is set.
pub(super) const STORE_FOLDER: &str = "config";

/// The content of a broker's `users.json`.
pub(super) struct Users {
    /// The time of the backup run that fetched the users.
    pub(super) time: i64,
    json: Bytes,
}

fn file_name(time: i64) -> String {
    format!("{FOLDER}/{time:020}")
}

/// The associated data of the authenticated encryption. It binds a file to its broker and backup run, so that nobody
/// can substitute another broker's file, or an older file that still grants revoked rights.
fn associated_data(broker: &str, time: i64) -> String {
    format!("{broker} {time}")
}

/// The time of the last run up to `until` that saved users. If only later runs did, the time of the earliest of them.
async fn saved_time(
    storage: &BackupStorage,
    manifest: &Manifest,
    until: Option<i64>,
) -> Result<Option<i64>, Failure> {
    let listing = storage.list_lengths(FOLDER).await?;
    let times = manifest.runs.iter().map(|run| run.time);
    let mut saved_times = times.filter(|time| listing.contains_key(&file_name(*time)));
    let last = saved_times
        .clone()
        .rfind(|time| until.is_none_or(|until| *time <= until));
    Ok(last.or_else(|| saved_times.next()))
}

/// Refuses a backup that would leave out the broker's users or accounts unasked.
pub(super) async fn refuse_if_broker_has_any(cx: &Context, addr: &str) -> Result<(), Failure> {
    let keys = config(cx, addr).await?;
    let is_on = |key| keys.get(key).is_some_and(|value| value == "true");
    if is_on("authenticationEnabled") {
        return Err(Failure::Usage(format!(
            "{addr} has users: add --users and --passphrase-file FILE to save them encrypted, or --without-users"
        )));
    }
    if is_on("aclEnable") {
        return Err(Failure::Usage(format!(
            "{addr} has accounts in its aclFile, which a backup cannot hold: copy that file, and add --without-users"
        )));
    }
    Ok(())
}

/// Refuses a restore that would leave out the backup's users unasked.
pub(super) async fn refuse_if_backup_has_any(
    storage: &BackupStorage,
    manifest: &Manifest,
) -> Result<(), Failure> {
    const CHOICE: &str =
        "add --users and --passphrase-file FILE to restore them, or --without-users";
    match saved_time(storage, manifest, None).await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(Failure::Usage(format!("{storage} has users: {CHOICE}"))),
        // Listing files needs a permission that the rest of a restore does not need.
        Err(failure) => Err(Failure::Refused(format!(
            "cannot tell whether {storage} has users ({}): allow listing its files, or add --without-users",
            failure.describe()
        ))),
    }
}

impl Users {
    pub(super) async fn fetch(cx: &Context, addr: &str, time: i64) -> Result<Self, Failure> {
        let request = Command::request(request::BACK_UP_USERS);
        match cx.admin.read_for_backup(addr, request).await {
            Ok(answer) => Ok(Self {
                time,
                json: answer.body,
            }),
            Err(error) if is_unsupported_request(&error) => Err(Failure::Refused(format!(
                "{addr} cannot back up its users: upgrade it, or use --without-users and copy its {USERS_FILE}"
            ))),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn read_from_store(root: &Path, time: i64) -> Result<Option<Self>, Failure> {
        let path = root.join(STORE_FOLDER).join(USERS_FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => {
                let json = read.map_err(cannot("read", path.display()))?.into();
                Ok(Some(Self { time, json }))
            }
        }
    }

    pub(super) async fn save(
        &self,
        storage: &BackupStorage,
        broker: &str,
        passphrase: &Passphrase,
    ) -> Result<(), Failure> {
        let name = file_name(self.time);
        let encrypted =
            Bytes::from(passphrase.encrypt(&associated_data(broker, self.time), &self.json)?);
        storage.put(&name, encrypted.clone()).await?;
        if !storage.has_content(&name, &encrypted).await? {
            return Err(storage.damage_error(&name, "differs from what was written"));
        }
        Ok(())
    }

    pub(super) async fn load(
        storage: &BackupStorage,
        manifest: &Manifest,
        until: Option<i64>,
        passphrase: &Passphrase,
    ) -> Result<Self, Failure> {
        let Some(time) = saved_time(storage, manifest, until).await? else {
            return Err(Failure::Refused(format!(
                "{storage} has no users, which only `backup --users` saves: restore it without --users"
            )));
        };
        let name = file_name(time);
        let stored = storage.get(&name, METADATA_LENGTH_RANGE).await?;
        let stored = stored.ok_or_else(|| storage.damage_error(&name, "is missing"))?;
        match passphrase.decrypt(&associated_data(&manifest.broker, time), &stored.bytes) {
            Some(json) => Ok(Self {
                time,
                json: json.into(),
            }),
            None => Err(Failure::Refused(format!(
                "cannot decrypt {storage}/{name}: the passphrase is wrong, or the file is damaged. Give the passphrase \
                 of that run, or restore with --without-users"
            ))),
        }
    }

    pub(super) fn write_to_store(&self, root: &Path) -> Result<(), Failure> {
        let folder = root.join(STORE_FOLDER);
        minimq_archive::folder::create(&folder).map_err(cannot("write", folder.display()))?;
        write_private_with_backup(&folder.join(USERS_FILE), &self.json)
            .map_err(|error| Failure::Refused(error.to_string()))
    }
}
