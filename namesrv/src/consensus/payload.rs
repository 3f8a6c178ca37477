//! The commands and snapshots in the Raft log.
//!
//! Compatibility: until the first catalog command, the encoding is that of older releases, which have no catalogs. From
//! then on, older releases deliberately fail to read the log, so that a downgrade cannot silently drop a catalog.

use std::fmt;

use openraft::{Entry, EntryPayload};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Types;
use super::state::{Command, Sets, Void};
use crate::catalog::{CatalogCommand, Catalogs, Overtaken};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum AnyCommand {
    Set(Command),
    Catalog(CatalogCommand),
}

/// Why a command for a broker set or for a catalog changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum NotApplied {
    #[error(transparent)]
    Set(#[from] Void),
    #[error(transparent)]
    Catalog(#[from] Overtaken),
}

pub(super) fn catalog_command(entry: &Entry<Types>) -> Option<&CatalogCommand> {
    match &entry.payload {
        EntryPayload::Normal(AnyCommand::Catalog(command)) => Some(command),
        _ => None,
    }
}

/// The size of an entry's catalog command, or 0. No other kind of entry can be large.
pub(super) fn catalog_bytes(entry: &Entry<Types>) -> usize {
    catalog_command(entry).map_or(0, CatalogCommand::bytes)
}

/// The content of a snapshot. In JSON it is the object `sets`, or the array `[sets, catalogs]` once catalogs are used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommittedState {
    pub(super) sets: Sets,
    pub(super) catalogs: Catalogs,
}

impl Serialize for CommittedState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.catalogs.is_used() {
            (&self.sets, &self.catalogs).serialize(serializer)
        } else {
            self.sets.serialize(serializer)
        }
    }
}

/// Written by hand, because an untagged enum cannot read the numeric keys in [`Sets`].
impl<'de> Deserialize<'de> for CommittedState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CommittedStateVisitor)
    }
}

struct CommittedStateVisitor;

impl<'de> Visitor<'de> for CommittedStateVisitor {
    type Value = CommittedState;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("broker sets, alone or with catalogs")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<CommittedState, A::Error> {
        let sets = Sets::deserialize(MapAccessDeserializer::new(map))?;
        Ok(CommittedState {
            sets,
            catalogs: Catalogs::default(),
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<CommittedState, A::Error> {
        let (sets, catalogs) = Deserialize::deserialize(SeqAccessDeserializer::new(seq))?;
        Ok(CommittedState { sets, catalogs })
    }
}
