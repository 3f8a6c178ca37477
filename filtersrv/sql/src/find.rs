//! Looks up the properties that a selector refers to in a message's encoded properties, `name 0x01 value 0x02 …`. The
//! lookup is most of a selector's cost, so it searches for each property on demand, without parsing the others.

use std::cell::OnceCell;

use memchr::memchr;
use memchr::memmem::Finder;
use minimq_protocol::message::properties::{NAME_SEPARATOR, PAIR_SEPARATOR};

/// How many properties, from the start of `PropertyNames`, have their values cached while a message is evaluated.
const MAX_CACHED: usize = 8;

#[derive(Debug, Clone)]
struct PropertyFinder {
    name: Box<str>,
    /// Searches for the name together with the separators around it.
    finder: Finder<'static>,
}

/// The properties that a selector refers to, sorted and without duplicates.
#[derive(Debug, Clone, Default)]
pub(crate) struct PropertyNames(Vec<PropertyFinder>);

impl PropertyNames {
    pub(crate) fn new(mut names: Vec<Box<str>>) -> Self {
        names.sort_unstable();
        names.dedup();
        let finders = names.into_iter().map(|name| {
            let mut needle = vec![PAIR_SEPARATOR];
            needle.extend_from_slice(name.as_bytes());
            needle.push(NAME_SEPARATOR);
            let finder = Finder::new(&needle).into_owned();
            PropertyFinder { name, finder }
        });
        Self(finders.collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|property| &*property.name)
    }

    /// The index of a name in [`Self::iter`].
    pub(crate) fn index_of(&self, name: &str) -> Option<usize> {
        self.0
            .binary_search_by(|property| (*property.name).cmp(name))
            .ok()
    }

    pub(crate) fn lookup_in<'t>(&self, text: &'t [u8]) -> PropertyLookup<'_, 't> {
        PropertyLookup {
            names: &self.0,
            text,
            cached: [const { OnceCell::new() }; MAX_CACHED],
        }
    }
}

pub(crate) struct PropertyLookup<'n, 't> {
    names: &'n [PropertyFinder],
    text: &'t [u8],
    cached: [OnceCell<Option<&'t str>>; MAX_CACHED],
}

impl<'t> PropertyLookup<'_, 't> {
    /// The value of a property, or `None` if it is absent or the selector does not refer to it. As in
    /// [`minimq_protocol::message::properties::Properties`], the last non-empty value of a repeated name wins.
    pub(crate) fn get(&self, name: &str) -> Option<&'t str> {
        // A linear search is quicker for a few names.
        let index = if self.names.len() <= MAX_CACHED {
            self.names
                .iter()
                .position(|property| *property.name == *name)?
        } else {
            self.names
                .binary_search_by(|property| (*property.name).cmp(name))
                .ok()?
        };
        let search = || {
            let value = self.names.get(index)?.last_value(self.text)?;
            std::str::from_utf8(value).ok()
        };
        match self.cached.get(index) {
            Some(cached) => *cached.get_or_init(search),
            None => search(),
        }
    }
}

impl PropertyFinder {
    /// The value of the last pair with this name. Pairs with an empty value are ignored.
    fn last_value<'t>(&self, text: &'t [u8]) -> Option<&'t [u8]> {
        // The first pair has no separator before it, so `finder` cannot match it.
        let after_first_name = text
            .strip_prefix(self.name.as_bytes())
            .and_then(|rest| rest.strip_prefix(&[NAME_SEPARATOR]));
        let mut last = after_first_name.and_then(value_at_start);
        let mut rest = text;
        while let Some(at) = self.finder.find(rest) {
            rest = rest
                .get(at + self.finder.needle().len()..)
                .unwrap_or_default();
            last = value_at_start(rest).or(last);
        }
        last
    }
}

fn value_at_start(text: &[u8]) -> Option<&[u8]> {
    let value = match memchr(PAIR_SEPARATOR, text) {
        Some(end) => text.get(..end)?,
        None => text,
    };
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::properties::Properties;
    use proptest::prelude::*;

    use super::*;

    /// Mostly separators (1 and 2) and the letters of the test's names. The number before `=>` is a weight.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![
            4 => Just(1u8), 4 => Just(2u8), 1 => Just(0u8), 1 => Just(3u8),
            6 => Just(b'a'), 6 => Just(b'b'), 1 => any::<u8>(),
        ];
        prop::collection::vec(byte, 0..100)
    }

    proptest! {
        #[test]
        fn a_search_finds_the_same_values_as_the_property_parser(bytes in text()) {
            let all = ["a", "b", "ab", "aaa", "c", "d", "e", "f", "bb", "ba"];
            let names = PropertyNames::new(all.map(Into::into).to_vec());
            let found = names.lookup_in(&bytes);
            let properties = Properties::from_bytes(&bytes);
            // Look up each name twice, to test the cache too.
            for name in all.iter().chain(&all) {
                prop_assert_eq!(found.get(name), properties.get(name));
            }
            prop_assert_eq!(found.get("not asked for"), None);
        }
    }
}
