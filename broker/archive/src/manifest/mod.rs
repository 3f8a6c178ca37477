//! A topic's manifest. `README.md` has the format.

mod losses;
mod low_watermark;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use minimq_protocol::body::TopicConfig;

pub use self::losses::{Losses, QueueRange};
pub use self::low_watermark::LowWatermark;
use crate::segment::Segment;

/// A manifest's name cannot clash with a topic's folder, because topic names have no dot.
const NAME_SUFFIX: &str = ".topic";
const HEADER_LINE: &str = "mini-MQ topic 1\n";

/// What a restore from the archive alone needs to know about a topic, besides its segments.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicManifest {
    /// The topic's configuration, or `None` if the topic is deleted.
    pub settings: Option<TopicConfig>,
    /// For how many hours the archive keeps the topic's messages, or 0 if archiving is switched off.
    pub hours: i64,
    /// Messages below this point have expired or were purged.
    pub low_watermark: LowWatermark,
    /// How far the topic was purged. `low_watermark` can be lowered to bring expired messages back, but not below this
    /// point.
    pub purged: LowWatermark,
    /// Segments that end at or below this log offset are purged or being deleted, so a restore ignores them.
    pub gone_below: i64,
    /// The archived offsets, by queue id.
    pub queues: BTreeMap<i32, Range<i64>>,
    /// The first and the last segment above the low watermark. A restore normally notices a missing segment by the gap
    /// between its neighbours, but these two lack a neighbour on one side.
    pub boundary_segments: Vec<Segment>,
    /// The broker has given up uploading the messages below this log offset.
    pub skipped_to: i64,
    /// How many messages are counted as lost.
    pub lost: i64,
    /// The queue offsets of the lost messages.
    pub losses: Losses,
    /// Expired segments are deleted only after a grace period. An entry `(offset, elapsed)` says how much of that
    /// period has passed for the segments up to that log offset.
    pub expired: BTreeMap<i64, Duration>,
    /// A broker that takes over another broker's archive abandons the segments beyond the end of its own list. Maps
    /// each such segment's upload id to the log offset at which that list ended. A restore ignores the segment once the
    /// new owner has archived past that offset.
    pub abandoned: BTreeMap<u64, i64>,
}

impl TopicManifest {
    /// The object name of a topic's manifest.
    #[must_use]
    pub fn name(topic: &str) -> String {
        format!("{topic}{NAME_SUFFIX}")
    }

    /// The topic of a manifest's object name, or `None` for any other name.
    #[must_use]
    pub fn topic_of(name: &str) -> Option<&str> {
        name.strip_suffix(NAME_SUFFIX)
    }

    /// Encodes the manifest as lines of text, followed by a CRC-32 line.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = HEADER_LINE.to_owned();
        if let Some(settings) = &self.settings {
            writeln!(
                text,
                "settings {}",
                String::from_utf8_lossy(&settings.to_wire())
            )?;
        }
        writeln!(text, "hours {}\ngone {}", self.hours, self.gone_below)?;
        writeln!(text, "lost {} {}", self.lost, self.skipped_to)?;
        // The format calls the low watermark `floor`.
        for (name, low_watermark) in [("floor", &self.low_watermark), ("purged", &self.purged)] {
            writeln!(
                text,
                "{name} {} {}",
                low_watermark.below, low_watermark.before_ms
            )?;
            for (queue_id, first) in &low_watermark.first_offsets {
                writeln!(text, "{name}-queue {queue_id} {first}")?;
            }
        }
        for Segment {
            from,
            to,
            upload_id,
            first_ms,
            last_ms,
            length,
            index_length,
        } in &self.boundary_segments
        {
            writeln!(
                text,
                "segment {from} {to} {upload_id} {first_ms} {last_ms} {length} {index_length}"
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
        for (upload_id, end) in &self.abandoned {
            writeln!(text, "abandoned {upload_id} {end}")?;
        }
        let checksum = crc32fast::hash(text.as_bytes());
        Ok(format!("{text}sum {checksum}\n"))
    }

    /// Parses an encoded manifest. Returns `None` if it is damaged.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        fn parse_pair<A: FromStr, B: FromStr>(text: &str) -> Option<(A, B)> {
            let (first, second) = text.split_once(' ')?;
            first.parse().ok().zip(second.parse().ok())
        }
        let (text, checksum) = str::from_utf8(bytes).ok()?.rsplit_once("sum ")?;
        if checksum.trim().parse() != Ok(crc32fast::hash(text.as_bytes())) {
            return None;
        }
        let mut manifest = Self::default();
        for line in text.strip_prefix(HEADER_LINE)?.lines() {
            let (name, rest) = line.split_once(' ')?;
            match name {
                "settings" => {
                    manifest.settings = Some(TopicConfig::from_json(rest.as_bytes()).ok()?)
                }
                "hours" => manifest.hours = rest.parse().ok()?,
                "gone" => manifest.gone_below = rest.parse().ok()?,
                "lost" => (manifest.lost, manifest.skipped_to) = parse_pair(rest)?,
                "floor" => {
                    (
                        manifest.low_watermark.below,
                        manifest.low_watermark.before_ms,
                    ) = parse_pair(rest)?
                }
                "purged" => (manifest.purged.below, manifest.purged.before_ms) = parse_pair(rest)?,
                "floor-queue" => {
                    manifest
                        .low_watermark
                        .first_offsets
                        .extend([parse_pair::<i32, i64>(rest)?])
                }
                "purged-queue" => manifest
                    .purged
                    .first_offsets
                    .extend([parse_pair::<i32, i64>(rest)?]),
                "segment" => manifest.boundary_segments.push(parse_segment(rest)?),
                "queue" => {
                    let range = parse_range(rest)?;
                    manifest.queues.insert(range.queue_id, range.offsets);
                }
                "lost-queue" => manifest.losses.insert(parse_range(rest)?),
                "abandoned" => manifest.abandoned.extend([parse_pair::<u64, i64>(rest)?]),
                "expired" => {
                    let (below, ms) = parse_pair(rest)?;
                    manifest.expired.insert(below, Duration::from_millis(ms));
                }
                // A later release may add lines.
                _ => {}
            }
        }
        Some(manifest)
    }
}

fn parse_segment(text: &str) -> Option<Segment> {
    let mut words = text.split(' ');
    Some(Segment {
        from: words.next()?.parse().ok()?,
        to: words.next()?.parse().ok()?,
        upload_id: words.next()?.parse().ok()?,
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
