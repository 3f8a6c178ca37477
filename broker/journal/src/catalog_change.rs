//! Changes of a broker's copy of the catalog, and their encoding.

use minimq_protocol::catalog::map::{Entry, Opaque, Version};

use crate::change::{Decoder, Encoder};

#[derive(Clone, Debug, PartialEq)]
pub enum CatalogCopyEdit {
    Store(Entry),
    Remove(String),
    /// Marks the copy as having all entries of this catalog version.
    Complete(Version),
    /// Removes all entries except the configuration keys, when the set leaves the catalog. All settings must stay in
    /// effect: topics and groups live on in their own tables, but the configuration keys are only in this copy.
    Clear,
}

impl CatalogCopyEdit {
    pub(crate) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        match self {
            Self::Store(entry) => out
                .kind(0)
                .text(&entry.key)
                .number(entry.revision)
                .text(&entry.value.0),
            Self::Remove(key) => out.kind(1).text(key),
            Self::Complete(version) => out.kind(2).text(&version.id).number(version.revision),
            Self::Clear => out.kind(3),
        }
    }

    pub(crate) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
        Some(match decoder.number()? {
            0 => Self::Store(Entry::new(
                decoder.text()?,
                decoder.number()?,
                Opaque(decoder.text()?),
            )),
            1 => Self::Remove(decoder.text()?),
            2 => Self::Complete(Version::new(decoder.text()?, decoder.number()?)),
            3 => Self::Clear,
            _ => return None,
        })
    }
}
