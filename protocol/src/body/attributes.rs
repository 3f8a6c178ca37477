//! The attributes of topics and groups, and the syntax in which requests change them.

use std::collections::BTreeMap;

/// Attributes by name. In a request, a name begins with `+` to set the attribute or with `-` to remove it.
pub type Attributes = BTreeMap<String, String>;

/// Parses attribute changes in the syntax of `UPDATE_AND_CREATE_TOPIC` and the admin tools: `+key=value` or `-key`,
/// separated by commas. The keys keep their signs.
///
/// # Errors
/// What is wrong with the text.
pub fn attribute_changes(text: &str) -> Result<Attributes, String> {
    let mut changes = Attributes::new();
    for change in text
        .split(',')
        .map(str::trim)
        .filter(|change| !change.is_empty())
    {
        let (key, value) = match change.split_once('=') {
            Some((key, value)) if key.starts_with('+') && !value.is_empty() => (key, value),
            None if change.starts_with('-') => (change, ""),
            _ => {
                return Err(format!(
                    "the attribute \"{change}\" must be +key=value or -key"
                ));
            }
        };
        if changes.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(format!("the attribute {} is named twice", &key[1..]));
        }
    }
    Ok(changes)
}

/// Writes changes in the syntax that [`attribute_changes`] reads.
pub fn attribute_changes_text(changes: &Attributes) -> String {
    let parts = changes.iter().map(|(key, value)| {
        if value.is_empty() {
            key.clone()
        } else {
            format!("{key}={value}")
        }
    });
    Vec::from_iter(parts).join(",")
}
