//! Configuration settings as pairs of key and value, the form in which they are passed to each server.

/// Keys with their values.
pub(crate) type Settings = Vec<(String, String)>;

pub(crate) fn setting(key: &str, value: impl ToString) -> (String, String) {
    (key.to_owned(), value.to_string())
}

/// Splits the value of `--set`.
pub(crate) fn key_and_value(pair: &str) -> Result<(&str, &str), String> {
    let (key, value) = pair
        .split_once('=')
        .ok_or_else(|| format!("--set {pair}: expected KEY=VALUE"))?;
    Ok((key.trim(), value.trim()))
}
