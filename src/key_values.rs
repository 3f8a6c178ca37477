//! Configuration settings as key-value pairs, the form in which `minimq` passes them to the servers that it starts.

pub(crate) type Settings = Vec<(String, String)>;

pub(crate) fn setting(key: &str, value: impl ToString) -> (String, String) {
    (key.to_owned(), value.to_string())
}

pub(crate) fn parse_key_value(pair: &str) -> Result<(&str, &str), String> {
    let (key, value) = pair
        .split_once('=')
        .ok_or_else(|| format!("--set {pair}: expected KEY=VALUE"))?;
    Ok((key.trim(), value.trim()))
}
