//! Finds topics that may store a repeated send twice, in spite of deduplication.

use std::collections::BTreeMap;

use minimq_protocol::message::dedup::{SHORT_WINDOW, WINDOW_ATTRIBUTE};
use minimq_protocol::perm;

use super::{Finding, Master, Severity, finding};
use crate::output::text;

/// Finds deduplicated topics that are writable at several broker sets. A set recognizes only the repeats of messages
/// that it has stored itself.
pub(super) fn examine(masters: &[Master<'_>], findings: &mut Vec<Finding>) {
    // For each topic, its window at each set.
    let mut topics = BTreeMap::<&str, BTreeMap<&str, Option<&String>>>::new();
    for master in masters {
        for (name, topic) in &master.topics {
            if perm::is_writable(topic.perm) && topic.write_queue_nums > 0 {
                let attributes = topic.attributes.as_ref();
                let window = attributes.and_then(|all| all.get(WINDOW_ATTRIBUTE));
                topics
                    .entry(name)
                    .or_default()
                    .insert(&master.address.broker_name, window);
            }
        }
    }
    for (topic, window_by_set) in topics {
        if window_by_set.len() < 2 || window_by_set.values().all(Option::is_none) {
            continue;
        }
        let set_names: Vec<&str> = window_by_set.keys().copied().collect();
        findings.push(finding(
            Severity::Warning,
            "dedup on several sets",
            format!("topic {topic} has dedup.window, and takes messages at {}", set_names.join(", ")),
            "after a timeout, RocketMQ's classic producers try another broker set, which stores a duplicate; the proxy \
             and mini-MQ's client stay with one set",
            format!(
                "if classic producers send to it, let them use a queue selector, or leave the topic writable at one \
                 set only: `mqadmin topic alter {} --set perm=4 -b {}` closes one",
                text::quoted(topic), set_names[1]
            ),
        ));
        let windows_differ = window_by_set.values().min() != window_by_set.values().max();
        if windows_differ {
            let windows: Vec<String> = window_by_set
                .iter()
                .map(|(set, window)| format!("{} at {set}", window.map_or("none", String::as_str)))
                .collect();
            findings.push(finding(
                Severity::Warning,
                "dedup windows differ",
                format!("topic {topic}: {}", windows.join(", ")),
                "whether a repeat is recognised depends on the set that gets it",
                format!(
                    "give all sets the same, as with `mqadmin topic alter {} --set dedup.window={}`",
                    text::quoted(topic),
                    window_by_set.values().filter_map(|window| (*window)?.parse::<i64>().ok()).max().unwrap_or(0)
                ),
            ));
        }
    }
}

/// Finds topics whose sends a broker remembers for less than the configured window.
pub(super) fn find_short_windows(
    broker: &str,
    stats: &BTreeMap<String, String>,
    findings: &mut Vec<Finding>,
) {
    for (key, seconds) in stats {
        // The stats have this key only while the window is too short. Its value is the effective window.
        if let Some(topic) = key.strip_prefix(SHORT_WINDOW) {
            findings.push(finding(
                Severity::Warning,
                "dedup window not held",
                format!("topic {topic} at {broker}: {seconds} s"),
                "a message that is sent again later than that is stored twice",
                "raise maxDedupBytes, or fileReservedTime or reserve.time if these are shorter than dedup.window; a \
                 window that was just made longer fills by itself",
            ));
        }
    }
}
