//! Reads and writes the YAML of ACL files, credentials and cluster files, all with the same options.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_saphyr::{DuplicateKeyPolicy, Options};

/// Only `true` and `false` are booleans, and a scalar keeps its spelling where a text is expected, as in `007`. An error
/// does not quote the lines around it, which may hold secrets.
pub fn options() -> Options {
    serde_saphyr::serde_yaml! {
        duplicate_keys: DuplicateKeyPolicy::Error,
        with_snippet: false,
    }
}

pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_saphyr::Error> {
    serde_saphyr::from_slice_with_options(bytes, options())
}

/// A sentence to append to a syntax error, if the text has a common mistake that the parser's message does not name.
pub fn syntax_hint(text: &str) -> Option<String> {
    text.lines()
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

/// Writes each value on one line.
pub fn to_text(value: &impl Serialize) -> Result<String, serde_saphyr::ser::Error> {
    let options =
        serde_saphyr::ser_options! { prefer_block_scalars: false, compact_list_indent: true };
    serde_saphyr::to_string_with_options(value, options)
}
