//! Changes of the retention periods and clock corrections. They are stored as text: see `compat_encoding`.

use crate::corrections::{Correction, Corrections};

/// The retention time (`fileReservedTime`) under which a part of the log was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPeriod {
    /// The end offset of that part of the log; `OPEN` for the last part.
    pub end_offset: i64,
    pub hours: i64,
    /// Whether this retention time came from an admin request, and not from the configuration. If so, only another
    /// request can lower it.
    pub is_set_by_admin: bool,
}

impl RetentionPeriod {
    pub const OPEN: i64 = i64::MAX;
}

#[derive(Clone, Debug, PartialEq)]
pub enum ExpiryEdit {
    /// Replaces all retention periods, in log order.
    RetentionPeriods(Vec<RetentionPeriod>),
    /// Replaces all clock corrections that one broker has made.
    Corrections {
        /// A random id that the broker has chosen for its corrections. It is not the `brokerId` of the configuration.
        broker_id: i64,
        corrections: Corrections,
    },
}

impl ExpiryEdit {
    /// Encodes the edit as numbers separated by spaces. The first is its kind: 0 for retention periods, 1 for
    /// corrections.
    pub(crate) fn to_text(&self) -> String {
        let mut numbers = Vec::new();
        match self {
            Self::RetentionPeriods(periods) => {
                numbers.push(0);
                for period in periods {
                    numbers.extend([
                        period.end_offset,
                        period.hours,
                        period.is_set_by_admin.into(),
                    ]);
                }
            }
            Self::Corrections {
                broker_id,
                corrections,
            } => {
                numbers.extend([1, *broker_id]);
                for Correction {
                    offsets,
                    behind_ms,
                    latest_ms,
                } in &corrections.0
                {
                    numbers.extend([offsets.start, offsets.end, *behind_ms, *latest_ms]);
                }
            }
        }
        Vec::from_iter(numbers.iter().map(i64::to_string)).join(" ")
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let words = text.split(' ');
        let numbers: Vec<i64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let period = |&[end_offset, hours, by_admin]: &[i64; 3]| RetentionPeriod {
            end_offset,
            hours,
            is_set_by_admin: by_admin == 1,
        };
        let correction = |&[start, end, behind_ms, latest_ms]: &[i64; 4]| Correction {
            offsets: start..end,
            behind_ms,
            latest_ms,
        };
        match &numbers[..] {
            [0, rest @ ..] => Some(Self::RetentionPeriods(
                rest.as_chunks().0.iter().map(period).collect(),
            )),
            [1, broker_id, rest @ ..] => Some(Self::Corrections {
                broker_id: *broker_id,
                corrections: Corrections(rest.as_chunks().0.iter().map(correction).collect()),
            }),
            _ => None,
        }
    }
}
