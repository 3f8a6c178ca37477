//! Validates the input file of `mqadmin importMetadata` before anything is changed. The protocol's JSON parser is as
//! lenient as RocketMQ's: it skips unknown fields, truncates fractions, and uses the default for an unknown enum value.
//! To notice such silent changes, this module serializes the parsed entries again and compares them with the file.

use std::collections::{BTreeMap, BTreeSet};

use minimq_common::similar::most_similar;
use minimq_ops::queries::body_text::json_of;
use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::perm;
use serde_json::Value;

/// Checks `topics` and `groups` against `text`, the file from which they were parsed. Returns warnings about what is
/// not imported, or an error for the first invalid value.
pub(crate) fn check_entries(
    text: &[u8],
    topics: &BTreeMap<String, TopicConfig>,
    groups: &BTreeMap<String, SubscriptionGroupConfig>,
) -> Result<Vec<String>, String> {
    let file: Value =
        serde_json::from_slice(text).map_err(|error| format!("it is not JSON: {error}"))?;
    let mut warnings = BTreeSet::new();
    for (name, topic) in topics {
        if !perm::is_valid(topic.perm) {
            return Err(format!(
                "topic {name}: perm is {}, expected 2 (write), 4 (read) or 6 (both)",
                topic.perm
            ));
        }
        if topic.order {
            warnings.insert(format!(
                "topic {name} is ordered, but an export lacks the order configuration: set it with `mqadmin \
                 updateOrderConf`"
            ));
        }
        let parsed = json_of(topic);
        check_round_trip(&file["topicConfigTable"][name], &parsed, &mut warnings)
            .map_err(|why| format!("topic {name}: {why}"))?;
    }
    for (name, group) in groups {
        let parsed = json_of(group);
        check_round_trip(
            &file["subscriptionGroupTable"][name],
            &parsed,
            &mut warnings,
        )
        .map_err(|why| format!("group {name}: {why}"))?;
    }
    Ok(warnings.into_iter().collect())
}

/// Compares an entry as `given` in the file with its `parsed` and re-serialized form. A changed value or a probably
/// misspelled field is an error; any other unknown field is a warning. Arrays are not compared.
fn check_round_trip(
    given: &Value,
    parsed: &Value,
    warnings: &mut BTreeSet<String>,
) -> Result<(), String> {
    let (Some(given), Some(parsed)) = (given.as_object(), parsed.as_object()) else {
        return Ok(());
    };
    // Ignore quotes, so that `"8"` equals `8`.
    let unquoted = |value: &Value| value.to_string().trim_matches('"').to_owned();
    for (field, value) in given.iter().filter(|(_, value)| !value.is_null()) {
        match parsed.get(field) {
            Some(parsed_value) if value.is_object() => {
                check_round_trip(value, parsed_value, warnings)?
            }
            Some(parsed_value) if value.is_array() || unquoted(value) == unquoted(parsed_value) => {
            }
            Some(parsed_value) => {
                return Err(format!(
                    "{field} is {value}, expected a value such as {parsed_value}"
                ));
            }
            None => {
                if let Some(suggestion) = most_similar(field, parsed.keys().map(String::as_str)) {
                    return Err(format!(
                        "there is no setting {field} (did you mean {suggestion}?)"
                    ));
                }
                // Only warn: each release of RocketMQ exports more fields, and its files must remain usable.
                warnings.insert(format!(
                    "the setting {field} is unknown here, and is not imported"
                ));
            }
        }
    }
    Ok(())
}
