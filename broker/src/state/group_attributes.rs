//! The attributes that a consumer group may have, and how a request changes them.

use minimq_protocol::body::{Attributes, GroupExtras};

use super::attributes::{Attribute, check_among};

const PRIORITY_FACTOR: Attribute = Attribute::number("priority.factor", 0..=100, "percent");

/// The quota of a group's or an account's consumers.
pub(crate) const CONSUME_RATE: Attribute =
    Attribute::number("consume.rate", 1..=i64::MAX, "messages per second");

const KNOWN: &[Attribute] = &[PRIORITY_FACTOR, CONSUME_RATE];

/// The percentage of a group's requests that get the highest priorities first.
pub(crate) fn priority_factor(extras: &GroupExtras) -> u8 {
    let factor = PRIORITY_FACTOR.number_in(&extras.attributes);
    factor
        .and_then(|factor| factor.try_into().ok())
        .unwrap_or(100)
}

pub(crate) fn is_known(key: &str) -> bool {
    KNOWN.iter().any(|known| known.key == key)
}

fn check(key: &str, value: &str) -> Result<(), String> {
    check_among(KNOWN, "a group", key, value)
}

/// The attributes after these changes. Those that are not named stay. A key without a sign is set, because tools write back the
/// settings that they have read.
pub(crate) fn changed(
    before: Option<Attributes>,
    changes: &Attributes,
) -> Result<Option<Attributes>, String> {
    changed_for("group", check, before, changes)
}

/// As [`changed`], for any `owner` whose attributes `check` accepts.
pub(super) fn changed_for(
    owner: &str,
    check: fn(&str, &str) -> Result<(), String>,
    before: Option<Attributes>,
    changes: &Attributes,
) -> Result<Option<Attributes>, String> {
    let mut attributes = before.unwrap_or_default();
    for (signed, value) in changes {
        if let Some(key) = signed.strip_prefix('-') {
            if changes.contains_key(&format!("+{key}")) {
                return Err(format!("the attribute {key} is named twice"));
            }
            if attributes.remove(key).is_none() {
                return Err(format!(
                    "the attribute {key} cannot be removed: the {owner} does not have it"
                ));
            }
        } else {
            let key = signed.strip_prefix('+').unwrap_or(signed);
            check(key, value)?;
            attributes.insert(key.to_owned(), value.clone());
        }
    }
    Ok(Some(attributes).filter(|all| !all.is_empty()))
}

pub(crate) fn remove_unsupported(extras: &mut GroupExtras) -> Vec<String> {
    super::attributes::remove_refused(&mut extras.attributes, check)
}
