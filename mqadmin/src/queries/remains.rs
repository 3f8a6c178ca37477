//! Formats the counts of messages, such as unconsumed ones, that are still left at a broker and keep its queues from
//! being removed in a resize or retirement.

use minimq_protocol::internal::remains::{RemainingMessages, RemainsKind};

use crate::output::text;

/// Maximum number of items listed in a summary.
const MAX_NAMED: usize = 20;

/// One line, such as `lag: 3 of billing in Orders (until 2026-12-24 13:00:00)`.
pub(crate) fn summary(items: &[RemainingMessages]) -> String {
    let describe = |item: &RemainingMessages| {
        let group = item.group.iter().map(|group| format!(" of {group}"));
        let topic = item.topic.iter().map(|topic| format!(" in {topic}"));
        let end = item
            .ends_ms
            .map(|ms| format!(" (until {})", text::time_or_na(ms)));
        let count = match item.is_count_unknown {
            true if item.kind == RemainsKind::Lag => "an unknown number (the set has come back with an empty store, and its earlier one may have messages)".to_owned(),
            true => "an unknown number (the archive does not answer, or another store wrote it: see `mqbroker --restore-archive`)".to_owned(),
            false => item.count.to_string(),
        };
        format!(
            "{}: {count}{}",
            item.kind,
            String::from_iter(group.chain(topic).chain(end))
        )
    };
    let more = (items.len() > MAX_NAMED).then(|| format!("{} more", items.len() - MAX_NAMED));
    Vec::from_iter(items.iter().take(MAX_NAMED).map(describe).chain(more)).join(", ")
}
