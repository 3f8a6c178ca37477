//! A topic's note: an object with what its segments do not say, so that the archive alone can restore the topic. The master rewrites it
//! whenever it changes. `broker/archive/README.md` has the format.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::str::FromStr;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::FullTopic;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Floor;

use super::relist::Queues;
use super::{Archiver, SHORT_CALL};

/// No topic has a dot in its name.
pub(super) const ENDING: &str = ".topic";
const HEADING: &str = "mini-MQ topic 1\n";

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Note {
    /// `None`: the topic is deleted.
    pub(super) settings: Option<FullTopic>,
    /// 0: it is not archived any more.
    pub(super) hours: i64,
    pub(super) floor: Floor,
    pub(super) purged: Floor,
    /// Segments that end at or below this log offset are gone for good, even if their objects exist.
    pub(super) gone_below: i64,
    pub(super) queues: Queues,
    /// The first and the last segment above the floor. Only the loss of one between them shows in its neighbours.
    pub(super) outer: Vec<Segment>,
    pub(super) skipped_to: i64,
    pub(super) lost: i64,
    /// For how long the segments up to each log offset have been expired, at least.
    pub(super) expired: BTreeMap<i64, Duration>,
    /// The marks of the segments that an adoption has left behind, each with the log offset at which the list ended.
    pub(super) abandoned: BTreeMap<u64, i64>,
}

/// The notes that this master has read, by topic.
#[derive(Default)]
pub(crate) struct Notes(pub(super) BTreeMap<String, OpenNote>);

pub(super) struct OpenNote {
    pub(super) note: Note,
    /// What the archive has; `None` after a failed write.
    stored: Option<Note>,
    /// Up to when `note.expired` is counted.
    pub(super) counted_at: Instant,
}

impl Note {
    fn encode(&self) -> Result<String, fmt::Error> {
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
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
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
                    let (id, offsets) = rest.split_once(' ')?;
                    let (start, end) = pair(offsets)?;
                    note.queues.insert(id.parse().ok()?, start..end);
                }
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

impl Archiver {
    /// An empty note stands for one that is missing or damaged.
    pub(super) async fn open_note<'n>(
        &self,
        notes: &'n mut Notes,
        topic: &str,
    ) -> Result<&'n mut OpenNote, Refusal> {
        let open = match notes.0.remove(topic) {
            Some(open) => open,
            None => {
                let name = format!("{topic}{ENDING}");
                let bytes = self.call(SHORT_CALL, self.place()?.get(&name)).await?;
                let stored = bytes.and_then(|bytes| Note::parse(&bytes));
                OpenNote {
                    note: stored.clone().unwrap_or_default(),
                    stored,
                    counted_at: Instant::now(),
                }
            }
        };
        Ok(notes.0.entry(topic.to_owned()).or_insert(open))
    }

    /// Brings a note up to date with the tables, and stores it if it has changed.
    pub(super) async fn save_note(&self, topic: &str, open: &mut OpenNote) -> Result<(), Refusal> {
        self.update_note(topic, &mut open.note);
        if open.stored.as_ref() == Some(&open.note) {
            return Ok(());
        }
        self.check_owner().await?;
        let text = open.note.encode().expect("a string takes any text");
        let name = format!("{topic}{ENDING}");
        open.stored = None;
        self.call(SHORT_CALL, self.place()?.put(&name, text.into()))
            .await?;
        open.stored = Some(open.note.clone());
        Ok(())
    }

    pub(super) fn update_note(&self, topic: &str, note: &mut Note) {
        let tables = self.log.tables();
        note.floor = tables.floors.get(topic).unwrap_or_default();
        note.settings = tables.topics.entry(topic);
        let entry = self.entry(topic);
        note.purged = entry.purged.unwrap_or_else(|| note.floor.clone());
        let first_listed = entry
            .segments
            .first()
            .map_or(self.log.end(), |first| first.from);
        let ends = entry.retired.values().map(|segment| segment.to);
        let gone = ends
            .filter(|end| *end <= first_listed)
            .fold(note.gone_below, i64::max);
        // The note may come from a former owner, whose log went further.
        note.gone_below = gone.max(note.purged.below).min(first_listed);
        let live = self.reads.live(topic, &entry.segments).segments;
        note.outer = live
            .first()
            .into_iter()
            .chain(live.last())
            .copied()
            .collect();
        note.outer.dedup();
        note.queues = entry.queues;
        note.hours = entry.hours;
        note.skipped_to = entry.skipped_to;
        note.lost = entry.lost;
    }
}
