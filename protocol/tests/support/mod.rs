//! Reading the golden tables: tab-separated, each cell JSON, a number or upper-case hexadecimal.

pub(crate) mod frames;

use std::path::PathBuf;

use serde_json::Value;

/// A file of tests/golden; a missing one fails the test.
pub(crate) fn golden(path: &str) -> Vec<u8> {
    let path = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden")).join(path);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The rows of `tests/golden/values/<table>.tsv`, without its first line, which names the columns. Panics if there is
/// no row.
pub(crate) fn rows(table: &str) -> Vec<Vec<String>> {
    let text = String::from_utf8(golden(&format!("values/{table}.tsv"))).unwrap();
    let rows: Vec<Vec<String>> = text
        .lines()
        .skip(1)
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect();
    assert!(!rows.is_empty(), "{table} has no rows");
    rows
}

pub(crate) fn json(cell: &str) -> Value {
    serde_json::from_str(cell).unwrap_or_else(|error| panic!("{cell}: {error}"))
}

pub(crate) fn string(cell: &str) -> String {
    optional(cell).unwrap_or_else(|| panic!("{cell} is null"))
}

pub(crate) fn optional(cell: &str) -> Option<String> {
    match json(cell) {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => panic!("{other} is no string"),
    }
}

pub(crate) fn number<T: std::str::FromStr>(cell: &str) -> T {
    cell.parse()
        .ok()
        .unwrap_or_else(|| panic!("{cell} does not parse"))
}

pub(crate) fn bytes(cell: &str) -> Vec<u8> {
    minimq_protocol::hex::decode(cell).unwrap_or_else(|| panic!("{cell} is not hexadecimal"))
}

pub(crate) fn frame_index() -> Vec<Value> {
    serde_json::from_slice(&golden("frames/index.json")).unwrap()
}

pub(crate) fn frame_body(entry: &Value) -> Vec<u8> {
    let frame = golden(&format!("frames/{}", entry["file"].as_str().unwrap()));
    let body_len = usize::try_from(entry["bodyLength"].as_u64().unwrap()).unwrap();
    frame[frame.len() - body_len..].to_vec()
}
