//! Converts between users and the catalog, which has one entry for each user. In this file, an *entry* is such a
//! catalog entry, not a part of a policy.
//!
//! To change users, a master reads them with `CatalogUsers::of`, modifies a copy, and turns the difference into catalog
//! edits with `add_edits`.
//!
//! `Users::origin` records the catalog's version and a digest of the users as they were read. A different digest later
//! means that an operator has edited `users.json`. `take_edited_passwords` keeps the passwords of such an edit.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::AclInfo;
use minimq_protocol::catalog::accounts::{UserDeletions, UserEntry};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::map::{Entry, MAX_COMMAND_BYTES, Opaque, Version, entry_bytes};
use minimq_protocol::catalog::setting::{Kind, Setting};
use minimq_protocol::wire::signature::SigningKey;

use super::file::Secret;
use super::users::{User, UserError, Users};

/// The maximum size of a user's catalog entry after a change that grants rights. It is below the hard limit, so that a
/// later change can always disable the user or add a Deny rule.
const MAX_ENTRY_BYTES_AFTER_GRANT: usize = MAX_COMMAND_BYTES - (4 << 10);

pub struct CatalogUsers {
    /// All users. A user whose entry cannot be decoded is disabled, and can only be deleted.
    pub users: Users,
    /// An error message with cause and remedy, if some user's entry cannot be decoded.
    pub decode_error: Option<String>,
}

impl CatalogUsers {
    /// The revision of the last change of users. `None`: the catalog has never had a user.
    pub fn last_change(catalog: &Content) -> Option<i64> {
        // A deleted user leaves no entry that could show the revision of its deletion, so each deletion updates the
        // entry `UserDeletions`.
        let entries = catalog
            .of_kind(Kind::User)
            .chain(catalog.of_kind(Kind::UserDeletions));
        entries.map(|entry| entry.revision).max()
    }

    pub fn of(catalog: &Content) -> Self {
        let mut users = Users::default();
        let mut decode_error = None;
        for entry in catalog.of_kind(Kind::User) {
            let user = User::from_entry(entry).unwrap_or_else(|| {
                decode_error = Some(unreadable_user_message(entry.name()));
                User::locked_out(entry)
            });
            users.by_name.insert(entry.name().to_owned(), user);
        }
        users.set_origin(catalog.version.clone());
        Self {
            users,
            decode_error,
        }
    }

    /// The users that a name server accepts, merged from the catalogs of all clusters. A Super user hides ordinary
    /// users of its name. A user whose password differs between catalogs is left out. So is the user named `except`,
    /// because the name servers sign their requests to each other with that account, and a catalog must not override it.
    pub fn merged(catalogs: &[Content], except: Option<&str>) -> Users {
        let mut all = Users::default();
        let mut ambiguous = Vec::new();
        let mut users = Vec::from_iter(
            catalogs
                .iter()
                .flat_map(|catalog| Self::of(catalog).users.by_name),
        );
        let super_names = BTreeSet::from_iter(
            users
                .iter()
                .filter(|(_, user)| user.is_super)
                .map(|(name, _)| name.clone()),
        );
        users.retain(|(name, user)| {
            Some(name.as_str()) != except && (user.is_super || !super_names.contains(name))
        });
        for (name, user) in users {
            let merged = all
                .by_name
                .entry(name.clone())
                .or_insert_with(|| user.clone());
            if merged.password != user.password {
                ambiguous.push(name);
            }
            merged.is_enabled |= user.is_enabled;
        }
        all.by_name.retain(|name, _| !ambiguous.contains(name));
        all
    }
}

fn unreadable_user_message(name: &str) -> String {
    format!(
        "this release cannot read the user {name} in the catalog, and refuses that user: upgrade this broker, or \
         delete the user"
    )
}

impl User {
    /// Returns `None` if the entry is malformed, has no password, or has an invalid policy.
    fn from_entry(entry: &Entry) -> Option<Self> {
        let value: UserEntry = entry
            .decode()
            .ok()
            .filter(|value: &UserEntry| !value.password.0.is_empty())?;
        let user = Self {
            password: Secret(value.password.0),
            is_super: value.is_super,
            is_enabled: !value.is_disabled,
            policies: Default::default(),
        };
        // Only `Users` can parse and validate policies, so wrap the user in a temporary table.
        let mut single_user = Users {
            by_name: BTreeMap::from([(entry.name().to_owned(), user)]),
            ..Users::default()
        };
        if !value.policies.is_empty() {
            let mut acl = AclInfo::default();
            acl.subject = format!("User:{}", entry.name());
            acl.policies = value.policies;
            single_user.merge_acl(&acl).ok()?;
        }
        single_user.by_name.into_values().next()
    }

    /// A disabled placeholder for a user whose entry cannot be decoded. Every user in `users.json` must have a
    /// password, so a hash of the entry serves as one.
    fn locked_out(entry: &Entry) -> Self {
        // `prove` is an HMAC. With an empty key it serves as a plain hash.
        let hash = SigningKey::new("").prove(entry.value.0.as_bytes());
        Self {
            password: Secret(format!("{hash:x?}")),
            is_super: false,
            is_enabled: false,
            policies: Default::default(),
        }
    }

    fn to_entry(&self, name: &str) -> UserEntry {
        let any_resource = "";
        UserEntry {
            is_disabled: !self.is_enabled,
            is_super: self.is_super,
            password: Opaque(self.password.0.clone()),
            policies: self.acl(name, any_resource).unwrap_or_default().policies,
            ..UserEntry::default()
        }
    }
}

impl Users {
    /// The version of the catalog from which these users were read.
    pub fn catalog_version(&self) -> Option<&Version> {
        Some(&self.origin.as_ref()?.version)
    }

    /// The catalog revision of these users, if they were read from the catalog with this id.
    pub fn revision_in(&self, id: &str) -> Option<i64> {
        Some(
            self.catalog_version()
                .filter(|version| version.id == id)?
                .revision,
        )
    }

    /// Whether these users were read from a catalog and have been modified locally since.
    pub fn are_edited(&self) -> bool {
        self.origin
            .as_ref()
            .is_some_and(|origin| origin.digest.0 != self.digest())
    }

    /// Whether `self` and `other` have the same users and policies.
    pub fn has_same_users(&self, other: &Self) -> bool {
        self.by_name == other.by_name
    }

    /// Whether `self` has a user that `other` lacks. Users that were created at startup do not count.
    pub fn has_created_users_beyond(&self, other: &Self) -> bool {
        self.by_name
            .keys()
            .any(|name| !self.migrated.contains(name) && !other.contains(name))
    }

    /// `self` holds the users of `catalog`, and `file` those of the local `users.json`. If an operator has edited that
    /// file, copies its passwords into `self`.
    ///
    /// Skips users that the catalog has changed since the file was written, because the file may hold their old
    /// password.
    pub fn take_edited_passwords(&mut self, file: &Self, catalog: &Content) {
        let Some(file_revision) = file
            .revision_in(&catalog.version.id)
            .filter(|_| file.are_edited())
        else {
            return;
        };
        let unchanged = catalog
            .of_kind(Kind::User)
            .filter(|entry| entry.revision <= file_revision && User::from_entry(entry).is_some());
        for name in unchanged.map(Entry::name) {
            if let Some((user, edited)) = self.by_name.get_mut(name).zip(file.by_name.get(name)) {
                user.password = edited.password.clone();
            }
        }
    }

    /// Adds a catalog entry for each user to `entries`.
    pub fn render(&self, entries: &mut Edits) {
        for (name, user) in &self.by_name {
            entries.set(name, &user.to_entry(name));
        }
    }

    /// Adds the catalog edits that turn `before` into `self`. `before` holds the current users of `catalog`.
    pub fn add_edits(
        &self,
        before: &Self,
        catalog: &Content,
        edits: &mut Edits,
    ) -> Result<(), UserError> {
        // A change that only revokes rights must not fail for lack of space, so it counts as urgent. It may then use
        // the reserve space of the catalog and of each user's entry.
        edits.is_urgent = self.grant_no_more_than(before);
        let limit = if edits.is_urgent {
            MAX_COMMAND_BYTES
        } else {
            MAX_ENTRY_BYTES_AFTER_GRANT
        };
        // `last_change` sees a deletion only through this counter. The catalog has only one such counter, so its name
        // is empty.
        let mut deletions: UserDeletions = catalog.get("").ok().flatten().unwrap_or_default();
        for name in before.by_name.keys().filter(|name| !self.contains(name)) {
            deletions.count += 1;
            edits.remove(Kind::User, name);
            edits.set("", &deletions);
        }
        for (name, user) in self
            .by_name
            .iter()
            .filter(|(name, user)| before.by_name.get(*name) != Some(user))
        {
            let key = Kind::User.key(name);
            let mut value = user.to_entry(name);
            // `UserEntry::other` holds the fields that this release does not know, which must be preserved. An entry
            // that cannot be decoded is never overwritten.
            if let Some(old) = catalog.entries.get(&key) {
                let decoded = User::from_entry(old).and(old.decode::<UserEntry>().ok());
                value.other = decoded.ok_or_else(|| unreadable_user_message(name))?.other;
            }
            if entry_bytes(&key, &value.encode().0) > limit {
                return Err(format!("the policies of {name} may take {} KiB in the catalog: delete some entries, or \
                    replace names by prefixes", limit >> 10).into());
            }
            edits.set(name, &value);
        }
        Ok(())
    }
}
