//! Turns the attributes of a topic or group into the changes that a request carries.

use minimq_protocol::body::Attributes;

/// Puts `+` before each key without a sign, so that settings can be written back as they were read.
pub(super) fn as_changes(attributes: &Attributes) -> Attributes {
    let signed = attributes.iter().map(|(key, value)| {
        let sign = if key.starts_with(['+', '-']) { "" } else { "+" };
        (format!("{sign}{key}"), value.clone())
    });
    signed.collect()
}

/// The keys that the broker must have afterwards, without signs.
pub(super) fn keys_to_set(attributes: Option<&Attributes>) -> Vec<&str> {
    let keys = attributes.into_iter().flat_map(Attributes::keys);
    keys.filter(|key| !key.starts_with('-'))
        .map(|key| key.strip_prefix('+').unwrap_or(key))
        .collect()
}

#[cfg(test)]
mod tests {
    use minimq_protocol::body::attribute_changes_text;

    use super::*;

    #[test]
    fn an_attribute_without_a_sign_is_set() {
        let pairs = [("+a", "1"), ("-b", ""), ("c", "3")];
        let attributes = Attributes::from(pairs.map(|(key, value)| (key.into(), value.into())));
        let changes = as_changes(&attributes);
        assert_eq!(attribute_changes_text(&changes), "+a=1,+c=3,-b");
        assert_eq!(keys_to_set(Some(&attributes)), ["a", "c"]);
    }
}
