//! The text of a cluster file, and the lines of its keys.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use minimq_common::user_text;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor,
};

use crate::failure::{Failure, cannot};

/// Finding a line takes a pass over the file.
const MAX_LISTED: usize = 20;
/// Sections and their entries may be empty. What lies deeper is a setting.
const ENTRY_DEPTH: usize = 2;
/// Also for the keys and values after all aliases are replaced.
const MAX_BYTES: usize = 16 << 20;
/// After all aliases are replaced.
const MAX_VALUES: usize = 1_000_000;
const MAX_DEPTH: usize = 32;
/// The parser's time grows with the square of the open brackets, so they are counted first. Some may be in comments or strings.
const MAX_OPEN_BRACKETS: usize = 256;

/// What is to be said about a key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Remark {
    /// The keys and list indexes that lead to it.
    path: Vec<String>,
    text: String,
}

impl Remark {
    pub(super) fn new(path: &[&str], text: impl fmt::Display) -> Self {
        Self {
            path: path.iter().map(|&key| key.to_owned()).collect(),
            text: text.to_string(),
        }
    }
}

pub(super) struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(cannot("read", &shown))?;
        if bytes.len() > MAX_BYTES {
            return Err(Failure::Refused(format!("{shown}: {}", too_large())));
        }
        let text = user_text::read(&bytes)
            .map_err(|error| Failure::Refused(format!("{shown}: {error}")))?;
        if has_too_many_open_brackets(&text) {
            return Err(Failure::Refused(format!("{shown}: {}", too_deep())));
        }
        Ok(Self {
            path: path.to_owned(),
            text: text.replace("\r\n", "\n").replace('\r', "\n"),
        })
    }

    /// A path that the file names.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        self.path.with_file_name("").join(path)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        self.walk(&[])
            .and_then(|()| serde_yaml_ng::from_str(&self.text))
            .map_err(|error| {
                Failure::Refused(format!(
                    "{}: {error}{}",
                    self.place_of(Some(&error)),
                    self.hint().unwrap_or_default()
                ))
            })
    }

    /// The parser does not name these causes.
    fn hint(&self) -> Option<String> {
        self.text
            .lines()
            .zip(1..)
            .find_map(|(line, number): (&str, usize)| {
                let cause = match line.trim_start_matches(' ') {
                    line if line.starts_with('\t') => "is indented with a tab: use spaces",
                    line if line.contains('\u{a0}') => "has a no-break space: use a plain one",
                    line if line.starts_with("```") => "is a Markdown fence: remove it",
                    _ => return None,
                };
                Some(format!(". Line {number} {cause}"))
            })
    }

    /// A line for each of the first remarks.
    pub(super) fn describe(&self, remarks: &[Remark]) -> Vec<String> {
        let listed = remarks
            .iter()
            .take(MAX_LISTED)
            .map(|Remark { path, text }| {
                // A key that the file omits has the line of its entry.
                let found = (1..=path.len())
                    .rev()
                    .find_map(|len| self.walk(&path[..len]).err());
                format!(
                    "{}: {}: {text}",
                    self.place_of(found.as_ref()),
                    path.join(".")
                )
            });
        listed
            .chain(
                (remarks.len() > MAX_LISTED)
                    .then(|| format!("and {} more", remarks.len() - MAX_LISTED)),
            )
            .collect()
    }

    /// Fails if there is a remark.
    pub(super) fn refuse(&self, remarks: &[Remark], reason: &str) -> Result<(), Failure> {
        if remarks.is_empty() {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "{reason}\n{}",
            self.describe(remarks).join("\n")
        )))
    }

    fn place_of(&self, error: Option<&serde_yaml_ng::Error>) -> String {
        match error.and_then(serde_yaml_ng::Error::location) {
            Some(location) => format!("{}:{}", self.path.display(), location.line()),
            None => self.path.display().to_string(),
        }
    }

    fn walk(&self, stop_at: &[String]) -> Result<(), serde_yaml_ng::Error> {
        let walk = Walk {
            stop_at,
            depth: 0,
            size: &Size::default(),
        };
        walk.deserialize(serde_yaml_ng::Deserializer::from_str(&self.text))
    }
}

fn too_large() -> String {
    format!(
        "a cluster file may have {} MiB and {MAX_VALUES} values, and an alias counts as all that it repeats: split the file",
        MAX_BYTES >> 20
    )
}

fn too_deep() -> String {
    format!(
        "a cluster file may be nested {MAX_DEPTH} levels deep: check its brackets and indentation"
    )
}

fn has_too_many_open_brackets(text: &str) -> bool {
    let mut open = 0usize;
    text.bytes().any(|byte| {
        match byte {
            b'[' | b'{' => open += 1,
            b']' | b'}' => open = open.saturating_sub(1),
            _ => {}
        }
        open > MAX_OPEN_BRACKETS
    })
}

/// What a walk has seen so far. The parser repeats the content of an anchor at each alias.
#[derive(Default)]
struct Size {
    values: Cell<usize>,
    bytes: Cell<usize>,
}

fn add_within<E: Error>(sum: &Cell<usize>, more: usize, limit: usize) -> Result<(), E> {
    sum.set(sum.get() + more);
    if sum.get() > limit {
        return Err(E::custom(too_large()));
    }
    Ok(())
}

/// Fails at a limit, at a duplicate key, at a setting without a value, and at the key `stop_at`: the parser tells positions only in errors.
#[derive(Clone, Copy)]
struct Walk<'p> {
    stop_at: &'p [String],
    depth: usize,
    size: &'p Size,
}

impl Walk<'_> {
    fn below(self, key: &str) -> Self {
        let stop_at = match self.stop_at {
            [first, rest @ ..] if first == key => rest,
            _ => &[],
        };
        Self {
            stop_at,
            depth: self.depth + 1,
            ..self
        }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.depth > MAX_DEPTH {
            return Err(D::Error::custom(too_deep()));
        }
        add_within(&self.size.values, 1, MAX_VALUES)?;
        deserializer.deserialize_any(self)
    }
}

macro_rules! accept {
    ($($method:ident: $scalar:ty),*) => {
        $(fn $method<E>(self, _: $scalar) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value without a tag")
    }

    accept!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128, visit_f64: f64);

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        add_within(&self.size.bytes, text.len(), MAX_BYTES)
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        Err(E::custom("the file is empty"))
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.depth > ENTRY_DEPTH {
            return Err(E::custom("the value is missing"));
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let mut index = 0usize;
        while list
            .next_element_seed(self.below(&index.to_string()))?
            .is_some()
        {
            index += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut refused = BTreeSet::new();
        if let [key] = self.stop_at {
            refused.insert(key.clone());
        }
        while let Some(key) = map.next_key_seed(KeyOutside(&refused))? {
            add_within(&self.size.bytes, key.len(), MAX_BYTES)?;
            map.next_value_seed(self.below(&key))?;
            refused.insert(key);
        }
        Ok(())
    }
}

struct KeyOutside<'k>(&'k BTreeSet<String>);

impl<'de> DeserializeSeed<'de> for KeyOutside<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyOutside<'_> {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a name")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<String, E> {
        if self.0.contains(key) {
            return Err(E::custom(format!("{key} is given twice")));
        }
        Ok(key.to_owned())
    }
}
