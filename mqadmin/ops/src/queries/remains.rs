//! Formats the remains of a topic that is being shrunk, or of a set that is being retired. The topic or set keeps its
//! queues until the remains are gone.

use minimq_protocol::report::remains::{RemainingMessages, RemainsKind};

use crate::output::text;

const MAX_LISTED_ITEMS: usize = 20;

/// Lists the items on one line, each as `KIND: COUNT of GROUP in TOPIC (until TIME)`. Parts that an item lacks are
/// omitted. `TIME` is when the item's last message is due or expires.
pub fn summary(items: &[RemainingMessages]) -> String {
    let describe = |item: &RemainingMessages| {
        let group = item.group.iter().map(|group| format!(" of {group}"));
        let topic = item.topic.iter().map(|topic| format!(" in {topic}"));
        let until = item
            .ends_ms
            .map(|ms| format!(" (until {})", text::time_or_na(ms)));
        // A count is unknown if the messages are out of the broker's reach: in an earlier store of the set, or in the
        // archive.
        let count = match item.is_count_unknown {
            true if item.kind == RemainsKind::Lag => "an unknown number (the set has come back with an empty store, \
                and its earlier one may have messages)".to_owned(),
            true => "an unknown number (the archive does not answer, or another store wrote it: see `mqbroker \
                     --restore-archive`)".to_owned(),
            false => item.count.to_string(),
        };
        format!(
            "{}: {count}{}",
            item.kind,
            String::from_iter(group.chain(topic).chain(until))
        )
    };
    let more = (items.len() > MAX_LISTED_ITEMS)
        .then(|| format!("{} more", items.len() - MAX_LISTED_ITEMS));
    Vec::from_iter(
        items
            .iter()
            .take(MAX_LISTED_ITEMS)
            .map(describe)
            .chain(more),
    )
    .join(", ")
}
