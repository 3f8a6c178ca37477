//! A topic's note: an object with what its segments do not say. `README.md` has the format.

mod floor;
mod losses;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use minimq_protocol::body::FullTopic;

pub use self::floor::Floor;
pub use self::losses::{Losses, QueueRange};
use crate::segment::Segment;

/// No topic has a dot in its name.
const ENDING: &str = ".topic";
const HEADING: &str = "mini-MQ topic 1\n";

/// With it, the archive alone can restore a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Note {
    /// `None`: the topic is deleted.
    pub settings: Option<FullTopic>,
    /// 0: it is not archived any more.
    pub hours: i64,
    /// Where the topic begins.
    pub floor: Floor,
    /// The part of the floor that cannot be lowered.
    pub purged: Floor,
    /// Segments that end at or below this log offset are gone for good, even if their objects exist.
    pub gone_below: i64,
    /// The archived offsets, by queue id.
    pub queues: BTreeMap<i32, Range<i64>>,
    /// The first and the last segment above the floor. Only the loss of one between them shows in its neighbours.
    pub outer: Vec<Segment>,
    /// Messages below this log offset are not uploaded any more.
    pub skipped_to: i64,
    /// How many messages are counted as lost.
    pub lost: i64,
    /// Their offsets.
    pub losses: Losses,
    /// For how long the segments up to each log offset have been expired, at least.
    pub expired: BTreeMap<i64, Duration>,
    /// The marks of the segments that an adoption has left behind, each with the log offset at which the list ended.
    pub abandoned: BTreeMap<u64, i64>,
}

impl Note {
    /// The name of a topic's note.
    #[must_use]
    pub fn name(topic: &str) -> String {
        format!("{topic}{ENDING}")
    }

    /// The reverse of [`Note::name`].
    #[must_use]
    pub fn topic_of(name: &str) -> Option<&str> {
        name.strip_suffix(ENDING)
    }

    /// The text of the object.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = HEADING.to_owned();
        if let Some(settings) = &self.settings {
            writeln!(
                text,
                "settings {}",
                String::from_utf8_lossy(&settings.to_wire())
            )?;
        }
        writeln!(text, "hours {}\ngone {}", self.hours, self.gone_below)?;
        writeln!(text, "lost {} {}", self.lost, self.skipped_to)?;
        for (name, floor) in [("floor", &self.floor), ("purged", &self.purged)] {
            writeln!(text, "{name} {} {}", floor.below, floor.before_ms)?;
            for (queue_id, first) in &floor.firsts {
                writeln!(text, "{name}-queue {queue_id} {first}")?;
            }
        }
        for Segment {
            from,
            to,
            mark,
            first_ms,
            last_ms,
            length,
            index_length,
        } in &self.outer
        {
            writeln!(
                text,
                "segment {from} {to} {mark} {first_ms} {last_ms} {length} {index_length}"
            )?;
        }
        for (queue_id, offsets) in &self.queues {
            writeln!(text, "queue {queue_id} {} {}", offsets.start, offsets.end)?;
        }
        for QueueRange { queue_id, offsets } in self.losses.ranges() {
            writeln!(
                text,
                "lost-queue {queue_id} {} {}",
                offsets.start, offsets.end
            )?;
        }
        for (below, time) in &self.expired {
            writeln!(text, "expired {below} {}", time.as_millis())?;
        }
        for (mark, end) in &self.abandoned {
            writeln!(text, "abandoned {mark} {end}")?;
        }
        let sum = crc32fast::hash(text.as_bytes());
        Ok(format!("{text}sum {sum}\n"))
    }

    /// `None` if it is damaged.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        fn pair<A: FromStr, B: FromStr>(text: &str) -> Option<(A, B)> {
            let (first, second) = text.split_once(' ')?;
            first.parse().ok().zip(second.parse().ok())
        }
        let (text, sum) = str::from_utf8(bytes).ok()?.rsplit_once("sum ")?;
        if sum.trim().parse() != Ok(crc32fast::hash(text.as_bytes())) {
            return None;
        }
        let mut note = Self::default();
        for line in text.strip_prefix(HEADING)?.lines() {
            let (name, rest) = line.split_once(' ')?;
            match name {
                "settings" => note.settings = Some(FullTopic::from_json(rest.as_bytes()).ok()?),
                "hours" => note.hours = rest.parse().ok()?,
                "gone" => note.gone_below = rest.parse().ok()?,
                "lost" => (note.lost, note.skipped_to) = pair(rest)?,
                "floor" => (note.floor.below, note.floor.before_ms) = pair(rest)?,
                "purged" => (note.purged.below, note.purged.before_ms) = pair(rest)?,
                "floor-queue" => note.floor.firsts.extend([pair::<i32, i64>(rest)?]),
                "purged-queue" => note.purged.firsts.extend([pair::<i32, i64>(rest)?]),
                "segment" => note.outer.push(parse_segment(rest)?),
                "queue" => {
                    let range = parse_range(rest)?;
                    note.queues.insert(range.queue_id, range.offsets);
                }
                "lost-queue" => note.losses.insert(parse_range(rest)?),
                "abandoned" => note.abandoned.extend([pair::<u64, i64>(rest)?]),
                "expired" => {
                    let (below, ms) = pair(rest)?;
                    note.expired.insert(below, Duration::from_millis(ms));
                }
                // A later release may add lines.
                _ => {}
            }
        }
        Some(note)
    }
}

fn parse_segment(text: &str) -> Option<Segment> {
    let mut words = text.split(' ');
    Some(Segment {
        from: words.next()?.parse().ok()?,
        to: words.next()?.parse().ok()?,
        mark: words.next()?.parse().ok()?,
        first_ms: words.next()?.parse().ok()?,
        last_ms: words.next()?.parse().ok()?,
        length: words.next()?.parse().ok()?,
        index_length: words.next()?.parse().ok()?,
    })
}

fn parse_range(text: &str) -> Option<QueueRange> {
    let mut words = text.split(' ');
    Some(QueueRange {
        queue_id: words.next()?.parse().ok()?,
        offsets: words.next()?.parse().ok()?..words.next()?.parse().ok()?,
    })
}
