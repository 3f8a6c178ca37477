//! Headers of mini-MQ's admin requests that list, replay or discard dead letters, and that move a consumer group past a
//! message that blocks its queue. A dead letter is *handled* once it has been replayed or discarded.

use std::ops::Range;

use super::header;

header! {
    /// Request `GET_DEAD_LETTERS` (31005). The answer's body has the queue offsets of the group's unhandled dead
    /// letters, as [`ranges_text`] writes them.
    pub struct GetDeadLettersRequest<'a> {
        group: &'a str = b"group",
    }

    /// Request `HANDLE_DEAD_LETTERS` (31006).
    pub struct HandleDeadLettersRequest<'a> {
        group: &'a str = b"group",
        /// Queue offsets of the group's dead letters, as [`ranges_text`] writes them. Dead letters that are already
        /// handled are skipped.
        offsets: &'a str = b"offsets",
        /// Whether to redeliver the dead letters to the group. Otherwise they are discarded.
        replay: bool = b"replay" or false,
    }

    /// The answer to `HANDLE_DEAD_LETTERS` (31006).
    pub struct HandleDeadLettersResponse {
        /// The number of dead letters that this request has handled.
        count: i64 = b"count" or 0,
    }

    /// Request `MOVE_QUEUE_OFFSET` (31007).
    pub struct MoveQueueOffsetRequest<'a> {
        group: &'a str = b"group",
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// The group's expected current offset. The broker refuses the move if the group is elsewhere.
        from: i64 = b"from",
        /// The group's new offset.
        to: i64 = b"to",
        /// Whether the message at `from` becomes a dead letter of the group.
        dead_letter: bool = b"deadLetter" or false,
    }
}

/// The maximum number of dead letters that one `HANDLE_DEAD_LETTERS` request replays.
pub const MOST_REPLAYED: i64 = 256;

/// Formats half-open ranges: `0..5,7..8` stands for the numbers 0 to 4, and 7.
pub fn ranges_text(ranges: &[Range<i64>]) -> String {
    let texts: Vec<String> = ranges.iter().map(|range| format!("{range:?}")).collect();
    texts.join(",")
}

/// Reads what [`ranges_text`] writes. `None` unless the ranges ascend from 0 or above and none is empty.
pub fn ranges_of(text: &str) -> Option<Vec<Range<i64>>> {
    let mut min_start = 0;
    let parse_range = |text: &str| {
        let (start, end) = text.split_once("..")?;
        let range: Range<i64> = start.parse().ok()?..end.parse().ok()?;
        let is_valid = min_start <= range.start && !range.is_empty();
        min_start = range.end;
        is_valid.then_some(range)
    };
    text.split_terminator(',').map(parse_range).collect()
}
