//! Reads and parses a cluster file within limits on size and depth, and finds the lines of its keys for error messages.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use minimq_common::{user_text, yaml};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::granit_parser::ErrorKind;
use serde_saphyr::{Error, ExternalMessageSource, Spanned};

use crate::failure::{Failure, cannot};

/// Maximum number of diagnostics printed.
const MAX_LISTED: usize = 20;
/// A section (depth 1) or an entry such as a topic (depth 2) may be empty. Deeper keys are settings, which need a
/// value.
const ENTRY_DEPTH: usize = 2;
/// Maximum size of the file, and of its keys and values after YAML aliases are expanded.
const MAX_BYTES: usize = 16 << 20;
/// Maximum number of values after YAML aliases are expanded.
const MAX_VALUES: usize = 1_000_000;
const MAX_DEPTH: usize = 32;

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
    outline: Outline,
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
        let mut source = Self {
            path: path.to_owned(),
            text,
            outline: Outline::Null,
        };
        source.outline = source.parse()?;
        if matches!(source.outline, Outline::Null) {
            return Err(Failure::Refused(format!(
                "{display_path}: the file is empty"
            )));
        }
        match source.outline.missing_value(0) {
            Some(Child { key, line, .. }) => Err(Failure::Refused(format!(
                "{display_path}:{line}: {key}: the value is missing"
            ))),
            None => Ok(source),
        }
    }

    /// Resolves a path relative to the folder of the cluster file.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        self.path.with_file_name("").join(path)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let mut options = yaml::options();
        options.budget = serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_nodes: MAX_VALUES,
            max_events: 2 * MAX_VALUES,
            max_total_scalar_bytes: MAX_BYTES,
            // A file may give the same settings to all its topics.
            enforce_alias_anchor_ratio: false,
        };
        serde_saphyr::from_str_with_options(&self.text, options).map_err(|error| {
            let line = error.location().map(|at| at.line());
            let hint = yaml::syntax_hint(&self.text).unwrap_or_default();
            let path = line.map(|line| self.outline.path_at(line));
            let key = path
                .filter(|path| !path.is_empty())
                .map(|path| format!("{}: ", path.join(".")));
            Failure::Refused(format!(
                "{}: {}{}{hint}",
                self.place(line),
                key.unwrap_or_default(),
                describe_error(&error)
            ))
        })
    }

    fn place(&self, line: Option<u64>) -> String {
        match line {
            Some(line) => format!("{}:{line}", self.path.display()),
            None => self.path.display().to_string(),
        }
    }

    pub(super) fn describe(&self, diagnostics: &[Diagnostic]) -> Vec<String> {
        let listed = diagnostics
            .iter()
            .take(MAX_LISTED)
            .map(|Diagnostic { path, text }| {
                format!(
                    "{}: {}: {text}",
                    self.place(self.outline.line_of(path)),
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
}

fn too_large_message() -> String {
    format!(
        "a cluster file may have {} MiB and {MAX_VALUES} values, and an alias counts as all that it repeats: split the \
         file",
        MAX_BYTES >> 20
    )
}

fn is_too_deep(error: &Error) -> bool {
    match error {
        Error::Budget { breach, .. } => matches!(breach, BudgetBreach::Depth { .. }),
        // The scanner reads brackets ahead, so its own limit comes before the budget's.
        Error::ExternalMessage { source, .. } => matches!(
            &**source,
            ExternalMessageSource::Parser(error) if matches!(error.kind(), ErrorKind::RecursionLimitExceeded)
        ),
        _ => false,
    }
}

fn describe_error(error: &Error) -> String {
    match error {
        Error::AliasError { error, .. } => describe_error(error),
        _ if is_too_deep(error) => format!(
            "a cluster file may be nested {MAX_DEPTH} levels deep: check its brackets and indentation"
        ),
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => too_large_message(),
        Error::DuplicateMappingKey { key: Some(key), .. } => format!("{key} is given twice"),
        Error::InvalidScalar { ty: "i32", .. } => "expected a whole number".to_owned(),
        other => other.render_with_formatter(&serde_saphyr::UserMessageFormatter),
    }
}

/// The keys of a document with their lines, and without their values.
enum Outline {
    Null,
    Scalar,
    /// A map, or a list with its indexes as keys.
    Parent(Vec<Child>),
}

struct Child {
    key: String,
    line: u64,
    value: Outline,
}

impl Outline {
    fn children(&self) -> &[Child] {
        match self {
            Self::Parent(children) => children,
            Self::Null | Self::Scalar => &[],
        }
    }

    /// For a key that the file omits, the line of its nearest parent.
    fn line_of(&self, path: &[String]) -> Option<u64> {
        let (key, rest) = path.split_first()?;
        let child = self.children().iter().find(|child| child.key == *key)?;
        child.value.line_of(rest).or(Some(child.line))
    }

    /// The keys that lead to `line`. The path ends above keys that share this line.
    fn path_at(&self, line: u64) -> Vec<&str> {
        let started = self.children().partition_point(|child| child.line <= line);
        match &self.children()[..started] {
            [] => Vec::new(),
            [.., before, _] if before.line == line => Vec::new(),
            [.., last] => [vec![last.key.as_str()], last.value.path_at(line)].concat(),
        }
    }

    /// The first setting without a value. `depth` is that of `self`.
    fn missing_value(&self, depth: usize) -> Option<&Child> {
        self.children().iter().find_map(|child| match child.value {
            Self::Null if depth >= ENTRY_DEPTH => Some(child),
            _ => child.value.missing_value(depth + 1),
        })
    }
}

impl<'de> Deserialize<'de> for Outline {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OutlineVisitor)
    }
}

struct OutlineVisitor;

macro_rules! scalars {
    ($($method:ident: $scalar:ty),*) => {
        $(fn $method<E>(self, _: $scalar) -> Result<Outline, E> {
            Ok(Outline::Scalar)
        })*
    };
}

impl<'de> Visitor<'de> for OutlineVisitor {
    type Value = Outline;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value without a tag")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128, visit_f64: f64, visit_str: &str);

    fn visit_none<E>(self) -> Result<Outline, E> {
        Ok(Outline::Null)
    }

    fn visit_unit<E>(self) -> Result<Outline, E> {
        Ok(Outline::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Outline, A::Error> {
        let mut children = Vec::new();
        while let Some(item) = list.next_element::<Spanned<Outline>>()? {
            children.push(Child {
                key: children.len().to_string(),
                line: item.referenced.line(),
                value: item.value,
            });
        }
        Ok(Outline::Parent(children))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Outline, A::Error> {
        let mut children = Vec::new();
        while let Some((key, value)) = map.next_entry::<Spanned<String>, Outline>()? {
            children.push(Child {
                key: key.value,
                line: key.referenced.line(),
                value,
            });
        }
        Ok(Outline::Parent(children))
    }
}
