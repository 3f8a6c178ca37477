//! Checks a file of `importMetadata` before anything is changed. The protocol's reader is as lenient as RocketMQ's: it skips unknown fields,
//! cuts fractions off, and takes the default for an unknown word. So what it has understood is compared with what the file says.

use std::collections::{BTreeMap, BTreeSet};

use minimq_common::similar::most_similar;
use minimq_protocol::body::{FullGroup, FullTopic};
use minimq_protocol::perm;
use serde_json::Value;

use crate::queries::body_text::json_of;

/// Returns warnings about what is not imported, or the first value that is wrong.
pub(super) fn check_entries(
    text: &[u8],
    topics: &BTreeMap<String, FullTopic>,
    groups: &BTreeMap<String, FullGroup>,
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
            warnings.insert(format!("topic {name} is ordered, but an export lacks the order configuration: set it with `mqadmin updateOrderConf`"));
        }
        let understood = json_of(topic);
        compare(&file["topicConfigTable"][name], &understood, &mut warnings)
            .map_err(|why| format!("topic {name}: {why}"))?;
    }
    for (name, group) in groups {
        let understood = json_of(group);
        compare(
            &file["subscriptionGroupTable"][name],
            &understood,
            &mut warnings,
        )
        .map_err(|why| format!("group {name}: {why}"))?;
    }
    Ok(warnings.into_iter().collect())
}

fn compare(
    given: &Value,
    understood: &Value,
    warnings: &mut BTreeSet<String>,
) -> Result<(), String> {
    let (Some(given), Some(understood)) = (given.as_object(), understood.as_object()) else {
        return Ok(());
    };
    let unquoted = |value: &Value| value.to_string().trim_matches('"').to_owned();
    for (field, value) in given.iter().filter(|(_, value)| !value.is_null()) {
        match understood.get(field) {
            Some(read) if value.is_object() => compare(value, read, warnings)?,
            Some(read) if value.is_array() || unquoted(value) == unquoted(read) => {}
            Some(read) => {
                return Err(format!(
                    "{field} is {value}, expected a value such as {read}"
                ));
            }
            None => {
                if let Some(meant) = most_similar(field, understood.keys().map(String::as_str)) {
                    return Err(format!(
                        "there is no setting {field} (did you mean {meant}?)"
                    ));
                }
                // Each release of RocketMQ exports more fields, and its files must remain usable.
                warnings.insert(format!(
                    "the setting {field} is unknown here, and is not imported"
                ));
            }
        }
    }
    Ok(())
}
