//! The attributes that a topic may have, and how a request changes them.

use minimq_protocol::body::{Attributes, TopicExtras};

/// A key, the values that this broker honours, and whether it may be removed.
const KNOWN: [(&str, &[&str], bool); 4] = [
    ("cleanup.policy", &["DELETE"], false),
    (
        "message.type",
        &[
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            "PRIORITY",
            "MIXED",
            "UNSPECIFIED",
        ],
        true,
    ),
    ("queue.type", &["SimpleCQ"], false),
    // Other values are for tiered storage.
    ("reserve.time", &["-1"], true),
];

fn check(key: &str, value: &str) -> Result<(), String> {
    match KNOWN.iter().find(|(known, ..)| *known == key) {
        Some((_, values, _)) if values.contains(&value) => Ok(()),
        Some((_, values, _)) => Err(format!(
            "the attribute {key}={value} is not supported: it may be {}",
            values.join(", ")
        )),
        None => Err(format!(
            "the attribute {key} is not supported: a topic may have {}",
            KNOWN.map(|(known, ..)| known).join(", ")
        )),
    }
}

/// The extras after these changes, whose keys have signs. Attributes that are not named stay.
pub(crate) fn changed(
    mut extras: TopicExtras,
    changes: &Attributes,
) -> Result<TopicExtras, String> {
    let mut attributes = extras.attributes.take().unwrap_or_default();
    for (signed, value) in changes {
        match signed.split_at_checked(1) {
            Some(("+", key)) if changes.contains_key(&format!("-{key}")) => {
                return Err(format!("the attribute {key} is named twice"));
            }
            Some(("+", key)) => {
                check(key, value)?;
                attributes.insert(key.to_owned(), value.clone());
            }
            Some(("-", key)) if attributes.remove(key).is_none() => {
                return Err(format!(
                    "the attribute {key} cannot be removed: the topic does not have it"
                ));
            }
            Some(("-", key))
                if KNOWN
                    .iter()
                    .any(|(known, _, may_go)| *known == key && !may_go) =>
            {
                return Err(format!(
                    "the attribute {key} cannot be removed: it is fixed"
                ));
            }
            Some(("-", _)) => {}
            _ => return Err(format!("the attribute {signed} must begin with + or -")),
        }
    }
    extras.attributes = Some(attributes).filter(|all| !all.is_empty());
    Ok(extras)
}

pub(crate) fn remove_unsupported(extras: &mut TopicExtras) -> Vec<String> {
    remove_refused(&mut extras.attributes, check)
}

/// Removes the attributes that `check` refuses, and returns its reasons.
pub(super) fn remove_refused(
    attributes: &mut Option<Attributes>,
    check: fn(&str, &str) -> Result<(), String>,
) -> Vec<String> {
    let mut kept = attributes.take().unwrap_or_default();
    let mut reasons = Vec::new();
    kept.retain(|key, value| check(key, value).map_err(|why| reasons.push(why)).is_ok());
    *attributes = Some(kept).filter(|all| !all.is_empty());
    reasons
}
