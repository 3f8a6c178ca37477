//! What the Raft log carries: commands and snapshots, of broker sets and of catalogs.
//!
//! Until the first command of a catalog, both have the bytes that releases without catalogs write. Afterwards those
//! releases cannot read them, and so cannot drop a catalog unnoticed.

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

/// Why a command changed nothing.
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

/// The size of an entry, if it is of the only kind that can be large.
pub(super) fn catalog_bytes(entry: &Entry<Types>) -> usize {
    catalog_command(entry).map_or(0, CatalogCommand::bytes)
}

/// The content of a snapshot. In JSON it is the object `sets`, or the array `[sets, catalogs]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(super) sets: Sets,
    pub(super) catalogs: Catalogs,
}

impl Serialize for Agreed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.catalogs.is_used() {
            (&self.sets, &self.catalogs).serialize(serializer)
        } else {
            self.sets.serialize(serializer)
        }
    }
}

/// An untagged enum cannot read the numeric keys in [`Sets`].
impl<'de> Deserialize<'de> for Agreed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AgreedVisitor)
    }
}

struct AgreedVisitor;

impl<'de> Visitor<'de> for AgreedVisitor {
    type Value = Agreed;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("broker sets, alone or with catalogs")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Agreed, A::Error> {
        let sets = Sets::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Agreed {
            sets,
            catalogs: Catalogs::default(),
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Agreed, A::Error> {
        let (sets, catalogs) = Deserialize::deserialize(SeqAccessDeserializer::new(seq))?;
        Ok(Agreed { sets, catalogs })
    }
}
