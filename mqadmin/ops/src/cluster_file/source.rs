//! Reads and parses a cluster file within limits on size and depth, and finds the line numbers of its keys for error
//! messages. The parser reports positions only in errors. So to find a key's line, a *walk* parses the file again, and
//! fails on purpose at that key.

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

/// Maximum number of diagnostics printed. Finding the line of each takes a pass over the file.
const MAX_LISTED: usize = 20;
/// A section (depth 1) or an entry such as a topic (depth 2) may be empty. Deeper keys are settings, which need a
/// value.
const ENTRY_DEPTH: usize = 2;
/// Maximum size of the file, and of its keys and values after YAML aliases are expanded.
const MAX_BYTES: usize = 16 << 20;
/// Maximum number of values after YAML aliases are expanded.
const MAX_VALUES: usize = 1_000_000;
const MAX_DEPTH: usize = 32;
/// The YAML parser's time grows with the square of the number of open brackets, so they are counted before parsing. The
/// limit is far above `MAX_DEPTH`, because the count includes brackets in comments and strings.
const MAX_OPEN_BRACKETS: usize = 256;

/// An error or warning about a key of the file.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Diagnostic {
    /// The map keys and list indexes that lead to the key.
    path: Vec<String>,
    text: String,
}

impl Diagnostic {
    pub(super) fn new(path: &[&str], text: impl fmt::Display) -> Self {
        Self {
            path: path.iter().map(|&key| key.to_owned()).collect(),
            text: text.to_string(),
        }
    }
}

pub(super) struct SourceFile {
    path: PathBuf,
    text: String,
}

impl SourceFile {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let display_path = path.display();
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(cannot("read", &display_path))?;
        if bytes.len() > MAX_BYTES {
            return Err(Failure::Refused(format!(
                "{display_path}: {}",
                too_large_message()
            )));
        }
        let text = user_text::read(&bytes)
            .map_err(|error| Failure::Refused(format!("{display_path}: {error}")))?;
        if has_too_many_open_brackets(&text) {
            return Err(Failure::Refused(format!(
                "{display_path}: {}",
                too_deep_message()
            )));
        }
        Ok(Self {
            path: path.to_owned(),
            text: text.replace("\r\n", "\n").replace('\r', "\n"),
        })
    }

    /// Resolves a path relative to the folder of the cluster file.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        self.path.with_file_name("").join(path)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        self.walk(&[])
            .and_then(|()| serde_yaml_ng::from_str(&self.text))
            .map_err(|error| {
                Failure::Refused(format!(
                    "{}: {error}{}",
                    self.file_and_line(Some(&error)),
                    self.syntax_hint().unwrap_or_default()
                ))
            })
    }

    /// Looks for common causes of syntax errors that the parser's message does not name.
    fn syntax_hint(&self) -> Option<String> {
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

    pub(super) fn describe(&self, diagnostics: &[Diagnostic]) -> Vec<String> {
        let listed = diagnostics
            .iter()
            .take(MAX_LISTED)
            .map(|Diagnostic { path, text }| {
                // For a key that the file omits, use the line of its nearest parent.
                let error_at_key = (1..=path.len())
                    .rev()
                    .find_map(|len| self.walk(&path[..len]).err());
                format!(
                    "{}: {}: {text}",
                    self.file_and_line(error_at_key.as_ref()),
                    path.join(".")
                )
            });
        listed
            .chain(
                (diagnostics.len() > MAX_LISTED)
                    .then(|| format!("and {} more", diagnostics.len() - MAX_LISTED)),
            )
            .collect()
    }

    pub(super) fn fail_if_any(
        &self,
        diagnostics: &[Diagnostic],
        reason: &str,
    ) -> Result<(), Failure> {
        if diagnostics.is_empty() {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "{reason}\n{}",
            self.describe(diagnostics).join("\n")
        )))
    }

    fn file_and_line(&self, error: Option<&serde_yaml_ng::Error>) -> String {
        match error.and_then(serde_yaml_ng::Error::location) {
            Some(location) => format!("{}:{}", self.path.display(), location.line()),
            None => self.path.display().to_string(),
        }
    }

    /// Returns an error with the line of the key at `stop_at`. If `stop_at` is empty, only validates the document.
    fn walk(&self, stop_at: &[String]) -> Result<(), serde_yaml_ng::Error> {
        let walk = Walk {
            stop_at,
            depth: 0,
            size: &ExpandedSize::default(),
        };
        walk.deserialize(serde_yaml_ng::Deserializer::from_str(&self.text))
    }
}

fn too_large_message() -> String {
    format!(
        "a cluster file may have {} MiB and {MAX_VALUES} values, and an alias counts as all that it repeats: split the \
         file",
        MAX_BYTES >> 20
    )
}

fn too_deep_message() -> String {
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

/// The size of what a walk has visited so far. It can exceed the file's size, because the parser expands each YAML
/// alias.
#[derive(Default)]
struct ExpandedSize {
    values: Cell<usize>,
    bytes: Cell<usize>,
}

fn add_or_fail_over_limit<E: Error>(sum: &Cell<usize>, more: usize, limit: usize) -> Result<(), E> {
    sum.set(sum.get() + more);
    if sum.get() > limit {
        return Err(E::custom(too_large_message()));
    }
    Ok(())
}

/// A serde visitor that validates the document. It fails at an exceeded limit, a duplicate key, a setting without a
/// value, or the key at `stop_at`.
#[derive(Clone, Copy)]
struct Walk<'p> {
    /// The path of a key, relative to the visited value. Empty if the walk does not stop inside this value.
    stop_at: &'p [String],
    depth: usize,
    size: &'p ExpandedSize,
}

impl Walk<'_> {
    fn child(self, key: &str) -> Self {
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
            return Err(D::Error::custom(too_deep_message()));
        }
        add_or_fail_over_limit(&self.size.values, 1, MAX_VALUES)?;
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
        add_or_fail_over_limit(&self.size.bytes, text.len(), MAX_BYTES)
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
            .next_element_seed(self.child(&index.to_string()))?
            .is_some()
        {
            index += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut forbidden_keys = BTreeSet::new();
        // To stop at the requested key, treat it as a duplicate.
        if let [key] = self.stop_at {
            forbidden_keys.insert(key.clone());
        }
        while let Some(key) = map.next_key_seed(UniqueKey(&forbidden_keys))? {
            add_or_fail_over_limit(&self.size.bytes, key.len(), MAX_BYTES)?;
            map.next_value_seed(self.child(&key))?;
            forbidden_keys.insert(key);
        }
        Ok(())
    }
}

/// Deserializes a map key, and fails if it is in the given set.
struct UniqueKey<'k>(&'k BTreeSet<String>);

impl<'de> DeserializeSeed<'de> for UniqueKey<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for UniqueKey<'_> {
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
