//! Changes of what is known about the positions of consumer groups. They are stored as text: see `compat_encoding`.

use std::collections::BTreeSet;

/// Sets or removes the note that a group has offsets in a topic, but no longer subscribes to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedTopic {
    pub group: String,
    pub topic: String,
    /// The sum of the group's offsets over the topic's queues when the topic was dropped. Subscriptions are known from
    /// heartbeats, but a client can consume without sending any. A changed sum reveals such a client.
    ///
    /// `None` in a change that removes the note, because the group subscribes to the topic again.
    pub offset_sum: Option<i64>,
}

impl DroppedTopic {
    /// Three lines: offset sum (empty for `None`), topic and group.
    pub(crate) fn to_text(&self) -> String {
        let sum = self.offset_sum.map(|sum| sum.to_string());
        format!(
            "{}\n{}\n{}",
            sum.unwrap_or_default(),
            self.topic,
            self.group
        )
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.splitn(3, '\n');
        Some(Self {
            offset_sum: lines.next()?.parse().ok(),
            topic: lines.next()?.to_owned(),
            group: lines.next()?.to_owned(),
        })
    }
}

/// Sets or removes the note that a group seemed new, and so was allowed to skip the oldest messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateStart {
    pub topic: String,
    pub group: String,
    /// When the group started. `None` only in a change that removes the note, because the group's offsets have been
    /// rewound.
    pub at_ms: Option<i64>,
    /// The other broker sets that have confirmed that the group is new: it had not read the topic there by `at_ms`.
    pub confirming_sets: BTreeSet<String>,
}

impl LateStart {
    pub(crate) fn to_text(&self) -> String {
        let at_ms = self
            .at_ms
            .map(|at_ms| at_ms.to_string())
            .unwrap_or_default();
        let lines = [&self.topic, &self.group, &at_ms]
            .into_iter()
            .chain(&self.confirming_sets);
        Vec::from_iter(lines.map(String::as_str)).join("\n")
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.split('\n').map(str::to_owned);
        Some(Self {
            topic: lines.next()?,
            group: lines.next()?,
            at_ms: lines.next()?.parse().ok(),
            confirming_sets: lines.collect(),
        })
    }
}

/// Adds queues in which the broker waits for a group's consumers to use a new offset, or removes some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingQueues {
    pub group: String,
    pub topic: String,
    pub queue_ids: BTreeSet<i32>,
    /// False in a change that removes the queues.
    pub is_pending: bool,
}

impl PendingQueues {
    /// Four lines: whether it is pending, the queue ids, topic and group.
    pub(crate) fn to_text(&self) -> String {
        let ids = Vec::from_iter(self.queue_ids.iter().map(i32::to_string)).join(" ");
        format!("{}\n{ids}\n{}\n{}", self.is_pending, self.topic, self.group)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.splitn(4, '\n');
        Some(Self {
            is_pending: lines.next()?.parse().ok()?,
            queue_ids: (lines.next()?.split_whitespace())
                .map(|id| id.parse().ok())
                .collect::<Option<_>>()?,
            topic: lines.next()?.to_owned(),
            group: lines.next()?.to_owned(),
        })
    }
}

/// A group's offsets have jumped in some queues of a topic, because an operator moved them or the group chose where to
/// start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jumps {
    pub group: String,
    pub topic: String,
    pub queues: Vec<QueueJump>,
}

/// A jump forwards marks the messages in between as skipped, so that they are not reported as consumed. A jump back
/// clears that mark from `to` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueJump {
    pub queue_id: i32,
    pub from: i64,
    pub to: i64,
}

impl Jumps {
    /// Three lines: the jumps as `ID:FROM:TO`, topic and group.
    pub(crate) fn to_text(&self) -> String {
        let text_of = |jump: &QueueJump| format!("{}:{}:{}", jump.queue_id, jump.from, jump.to);
        let jumps = Vec::from_iter(self.queues.iter().map(text_of)).join(" ");
        format!("{jumps}\n{}\n{}", self.topic, self.group)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let parse_jump = |text: &str| {
            let mut numbers = text.split(':');
            Some(QueueJump {
                queue_id: numbers.next()?.parse().ok()?,
                from: numbers.next()?.parse().ok()?,
                to: numbers.next()?.parse().ok()?,
            })
        };
        let mut lines = text.splitn(3, '\n');
        Some(Self {
            queues: (lines.next()?.split_whitespace().map(parse_jump)).collect::<Option<_>>()?,
            topic: lines.next()?.to_owned(),
            group: lines.next()?.to_owned(),
        })
    }
}

/// The log has lost its end, and a master has continued it from this point. Consumers may have read the lost messages,
/// whose queue offsets are now given to new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    pub log_offset: i64,
    pub at_ms: i64,
}

impl Fork {
    pub(crate) fn to_text(self) -> String {
        format!("{}\n{}", self.log_offset, self.at_ms)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('\n').map(|line| line.parse().ok());
        Some(Self {
            log_offset: numbers.next()??,
            at_ms: numbers.next()??,
        })
    }
}
