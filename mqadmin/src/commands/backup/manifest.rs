//! The list of what a backup holds. It is written last and replaced as a whole, so a run that breaks off changes nothing.

use std::fmt::Write as _;

use minimq_protocol::header::LONGEST_LOG_READ;

use super::place::Place;
use crate::failure::Failure;

pub(super) const NAME: &str = "manifest";
const FORMAT: &str = "mini-MQ backup 1";

/// A range of the log within one of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) sum: u32,
}

impl Part {
    pub(super) fn name(&self) -> String {
        format!("log/{:020}-{:020}", self.from, self.to)
    }
}

/// One run of `backup`: the range of the log that the broker had then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) first: i64,
    pub(super) end: i64,
    pub(super) time: i64,
    pub(super) catalogue_sum: u32,
}

impl Run {
    /// Runs with the same catalogue share its file.
    pub(super) fn catalogue_name(&self) -> String {
        format!("queues/{:020}-{}", self.first, self.catalogue_sum)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) broker: String,
    pub(super) file_size: i64,
    /// Both ascend.
    pub(super) parts: Vec<Part>,
    pub(super) runs: Vec<Run>,
}

impl Manifest {
    /// `None` if the place has no backup.
    pub(super) async fn read(place: &Place) -> Result<Option<Self>, Failure> {
        let Some(bytes) = place.get(NAME).await? else {
            return Ok(None);
        };
        let text = minimq_common::user_text::read(&bytes).unwrap_or_default();
        if text
            .lines()
            .next()
            .is_some_and(|first| first != FORMAT && first.starts_with(FORMAT.trim_end_matches('1')))
        {
            return Err(Failure::Refused(format!(
                "{place} is a backup of a later release: use the mqadmin of that release"
            )));
        }
        Self::parse(&text)
            .map(Some)
            .ok_or_else(|| place.damaged(NAME, "does not match its checksum"))
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "{FORMAT}\nbroker {}\nfile-size {}\n",
            self.broker, self.file_size
        );
        for Part { from, to, sum } in &self.parts {
            let _ = writeln!(text, "part {from} {to} {sum}");
        }
        for Run {
            first,
            end,
            time,
            catalogue_sum,
        } in &self.runs
        {
            let _ = writeln!(text, "run {first} {end} {time} {catalogue_sum}");
        }
        format!("{text}sum {}\n", crc32fast::hash(text.as_bytes()))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let mut manifest = Self {
            broker: lines.next()?.strip_prefix("broker ")?.to_owned(),
            file_size: lines
                .next()?
                .strip_prefix("file-size ")?
                .parse()
                .ok()
                .filter(|size| *size > 0)?,
            parts: Vec::new(),
            runs: Vec::new(),
        };
        for (kind, numbers) in lines.filter_map(|line| line.split_once(' ')) {
            let numbers: Vec<i64> = numbers
                .split(' ')
                .map(|number| number.parse().ok().filter(|n| *n >= 0))
                .collect::<Option<_>>()?;
            match (kind, &numbers[..]) {
                ("part", &[from, to, sum]) => manifest.parts.push(Part {
                    from,
                    to,
                    sum: sum as u32,
                }),
                ("run", &[first, end, time, sum]) => manifest.runs.push(Run {
                    first,
                    end,
                    time,
                    catalogue_sum: sum as u32,
                }),
                _ => {}
            }
        }
        let size = manifest.file_size;
        let fits = |part: &Part| {
            (1..=LONGEST_LOG_READ.min(size - part.from % size)).contains(&(part.to - part.from))
        };
        // Written again, it has the same lines only if each was understood and the checksum holds.
        let is_whole = manifest.text().lines().eq(text.trim_end().lines());
        (is_whole && !manifest.runs.is_empty() && manifest.parts.iter().all(fits))
            .then_some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_byte_is_noticed_and_line_ends_do_not_count() {
        let manifest = Manifest {
            broker: "broker a".to_owned(),
            file_size: 1000,
            parts: vec![
                Part {
                    from: 0,
                    to: 1000,
                    sum: u32::MAX,
                },
                Part {
                    from: 1000,
                    to: 1017,
                    sum: 7,
                },
            ],
            runs: vec![Run {
                first: 0,
                end: 1017,
                time: 1_800_000_000_000,
                catalogue_sum: 9,
            }],
        };
        let text = manifest.text();
        assert_eq!(Manifest::parse(&text.replace('\n', "\r\n")), Some(manifest));
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!(
                Manifest::parse(str::from_utf8(&bytes).unwrap()),
                None,
                "{at}"
            );
            assert_eq!(Manifest::parse(&text[..at]), None, "{at}");
        }
    }
}
