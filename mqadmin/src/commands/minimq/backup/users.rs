//! The users and policies in a backup. The manifest does not list their files, so earlier releases can still read it.

use std::path::Path;

use bytes::Bytes;
use minimq_common::acl::internal::USERS_FILE;
use minimq_common::atomic_file::write_private_with_backup;
use minimq_protocol::Command;
use minimq_protocol::code::request;

use super::encryption::Passphrase;
use super::files::{ANY_LENGTH, Files};
use super::manifest::Manifest;
use crate::connection::context::Context;
use crate::failure::{Failure, cannot};
use crate::queries::answers::is_foreign;

pub(super) const FOLDER: &str = "users";
/// Where a store has its users, unless `authConfigPath` is set.
pub(super) const STORE_FOLDER: &str = "config";

/// The content of a broker's `users.json`.
pub(super) struct Users {
    /// The time of their run.
    pub(super) time: i64,
    json: Bytes,
}

fn name_of(time: i64) -> String {
    format!("{FOLDER}/{time:020}")
}

/// Keeps the file of another broker, or an older one with withdrawn rights, from passing for this one.
fn label(broker: &str, time: i64) -> String {
    format!("{broker} {time}")
}

/// The time of the last run with users up to `until`, or else of the first one.
pub(super) async fn saved_time(
    place: &Files,
    manifest: &Manifest,
    until: Option<i64>,
) -> Result<Option<i64>, Failure> {
    let listing = place.lengths(FOLDER).await?;
    let times = manifest.runs.iter().map(|run| run.time);
    let mut saved = times.filter(|time| listing.contains_key(&name_of(*time)));
    let last = saved
        .clone()
        .rfind(|time| until.is_none_or(|until| *time <= until));
    Ok(last.or_else(|| saved.next()))
}

impl Users {
    pub(super) async fn fetch(cx: &Context, addr: &str, time: i64) -> Result<Self, Failure> {
        let request = Command::request(request::BACK_UP_USERS);
        match cx.admin.read_for_backup(addr, request).await {
            Ok(answer) => Ok(Self {
                time,
                json: answer.body,
            }),
            Err(error) if is_foreign(&error) => Err(Failure::Refused(format!(
                "{addr} cannot back up its users: upgrade it, or leave out --users and copy its {USERS_FILE}"
            ))),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn save(
        &self,
        place: &Files,
        broker: &str,
        passphrase: &Passphrase,
    ) -> Result<(), Failure> {
        let name = name_of(self.time);
        let encrypted = Bytes::from(passphrase.encrypt(&label(broker, self.time), &self.json)?);
        place.put(&name, encrypted.clone()).await?;
        if !place.has(&name, &encrypted).await? {
            return Err(place.damaged(&name, "differs from what was written"));
        }
        Ok(())
    }

    pub(super) async fn load(
        place: &Files,
        manifest: &Manifest,
        until: Option<i64>,
        passphrase: &Passphrase,
    ) -> Result<Self, Failure> {
        let Some(time) = saved_time(place, manifest, until).await? else {
            return Err(Failure::Refused(format!(
                "{place} has no users, which only `backup --users` saves: restore it without --users"
            )));
        };
        let name = name_of(time);
        let stored = place.get(&name, ANY_LENGTH).await?;
        let stored = stored.ok_or_else(|| place.damaged(&name, "is missing"))?;
        match passphrase.decrypt(&label(&manifest.broker, time), &stored.bytes) {
            Some(json) => Ok(Self {
                time,
                json: json.into(),
            }),
            None => Err(Failure::Refused(format!(
                "cannot decrypt {place}/{name}: the passphrase is wrong, or the file is damaged. Give the passphrase of that run, or \
                 restore without --users"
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
