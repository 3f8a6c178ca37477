//! The service accounts with which the servers in a cluster of nodes sign their requests to each other. The accounts
//! are derived from the cluster's secret key, and have a file of their own. If they were in `users.json`, a change of
//! the key could lock the servers out, because updating that file needs a working account.

use std::path::Path;

use minimq_protocol::body::UserInfo;

use super::files::AclFileError;
use super::users::Users;
use crate::properties_file::PropertiesFile;

/// The file with a line `NAME=SECRET` for each account. It is in the folder of `users.json`, and is read only at
/// startup.
pub const SERVER_ACCOUNTS_FILE: &str = "server-accounts.properties";

/// Reads the service accounts as Super users. The result is empty if their file is missing: only a `minimq node` has
/// one.
pub(super) fn read_server_accounts(users_file: &Path) -> Result<Users, AclFileError> {
    let path = users_file.with_file_name(SERVER_ACCOUNTS_FILE);
    let mut users = Users::default();
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(users),
        Err(source) => return Err(AclFileError::Unreadable { path, source }),
    };
    let invalid =
        |error: &dyn std::fmt::Display| AclFileError::Wrong(format!("{}: {error}", path.display()));
    for entry in PropertiesFile::parse(&bytes)
        .map_err(|error| invalid(&error))?
        .entries()
    {
        let mut user = UserInfo::default();
        user.username = entry.key.to_owned();
        user.password = Some(entry.value.to_owned());
        user.user_type = Some("Super".to_owned());
        let by_super = true;
        users
            .create(&user, by_super)
            .map_err(|error| invalid(&error))?;
    }
    Ok(users)
}
