//! Warns when an ACL update overwrites existing policy entries. A policy keeps only the newest entry for each resource,
//! so adding a second Deny can silently lift the first.

use std::collections::{BTreeSet, HashMap};

use minimq_client::Error;
use minimq_ops::failure::Failure;
use minimq_ops::queries::settings::policy_type;
use minimq_protocol::body::{AclInfo, PolicyEntryInfo};

/// Entries with the same key replace each other.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    subject: String,
    policy_type: String,
    resource: String,
}

/// Returns a warning for each existing entry that `added` replaces with a different one.
pub(crate) fn replacement_warnings(
    existing: Result<Vec<AclInfo>, Error>,
    added: &[AclInfo],
) -> Vec<String> {
    let existing = match existing {
        Ok(existing) => existing,
        // Only warn: an account may be allowed to change policies but not to read them.
        Err(error) => {
            let cause = Failure::from(error).describe();
            return vec![format!(
                "cannot tell whether earlier entries are replaced: {cause}"
            )];
        }
    };
    let mut added_by_key: HashMap<Key, Vec<&PolicyEntryInfo>> = HashMap::new();
    for (key, entry) in added.iter().flat_map(keyed_entries) {
        added_by_key.entry(key).or_default().push(entry);
    }
    let mut warnings = Vec::new();
    for acl in &existing {
        for (key, old) in keyed_entries(acl) {
            if added_by_key
                .get(&key)
                .is_some_and(|new_entries| !new_entries.iter().any(|new| has_same_effect(old, new)))
            {
                warnings.push(format!(
                    "this replaces the entry `{}` of {}. A policy has one entry for each resource, so name all actions \
                     in one command",
                    describe(old),
                    acl.subject
                ));
            }
        }
    }
    warnings
}

fn keyed_entries(acl: &AclInfo) -> impl Iterator<Item = (Key, &PolicyEntryInfo)> {
    acl.policies.iter().flat_map(move |policy| {
        policy.entries.iter().map(move |entry| {
            let key = Key {
                subject: normalized(&acl.subject),
                policy_type: policy_type(policy).to_lowercase(),
                resource: normalized(&entry.resource),
            };
            (key, entry)
        })
    })
}

/// Lowercases the type in `TYPE:NAME`, which brokers treat as case-insensitive.
pub(crate) fn normalized(text: &str) -> String {
    let (kind, name) = text.split_once(':').unwrap_or(("", text));
    format!("{}:{name}", kind.trim().to_lowercase())
}

fn has_same_effect(old: &PolicyEntryInfo, new: &PolicyEntryInfo) -> bool {
    let lowercase_set = |items: &[String]| -> BTreeSet<_> {
        items.iter().map(|item| item.to_lowercase()).collect()
    };
    old.decision.eq_ignore_ascii_case(&new.decision)
        && lowercase_set(&old.actions) == lowercase_set(&new.actions)
        && lowercase_set(&old.source_ips) == lowercase_set(&new.source_ips)
}

fn describe(entry: &PolicyEntryInfo) -> String {
    let rule = format!(
        "{} {} on {}",
        entry.decision,
        entry.actions.join(","),
        entry.resource
    );
    if entry.source_ips.is_empty() {
        rule
    } else {
        format!("{rule} from {}", entry.source_ips.join(","))
    }
}
