//! Counts a topic's stored messages by type and size, for the metrics of RocketMQ 5.x (`BrokerMetricsManager` of
//! RocketMQ 5.3.3).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds of the size histogram's buckets, in bytes. One more bucket has all larger messages.
pub(crate) const SIZE_ENDS: [i32; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];
const BUCKETS: usize = SIZE_ENDS.len() + 1;

/// The type of a message, as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageType {
    /// A plain message.
    Normal,
    /// Consumed in order with the other messages of its sharding key.
    Fifo,
    /// Delivered later.
    Delay,
    /// Part of a transaction.
    Transaction,
}

impl MessageType {
    /// All types with their label values.
    pub(crate) const ALL: [(Self, &'static str); 4] = [
        (Self::Normal, "normal"),
        (Self::Fifo, "fifo"),
        (Self::Delay, "delay"),
        (Self::Transaction, "transaction"),
    ];
}

/// A histogram of record sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The number of messages in each bucket. The counts are not cumulative.
    pub classes: [u64; BUCKETS],
    /// The total size of all messages.
    pub bytes: u64,
}

impl Sizes {
    /// Counts a record.
    pub(crate) fn add(&mut self, size: i32) {
        self.add_equal(1, size);
    }

    /// Counts `records` records that each have `size` bytes.
    pub(crate) fn add_equal(&mut self, records: u64, size: i32) {
        let bucket = SIZE_ENDS.iter().filter(|end| size > **end).count();
        if let Some(count) = self.classes.get_mut(bucket) {
            *count += records;
        }
        self.bytes += records * u64::try_from(size).unwrap_or(0);
    }

    /// Merges another histogram into this one.
    pub(crate) fn join(&mut self, other: &Self) {
        for (count, more) in self.classes.iter_mut().zip(other.classes) {
            *count += more;
        }
        self.bytes += other.bytes;
    }

    /// The total number of messages.
    pub(crate) fn messages(&self) -> u64 {
        self.classes.iter().sum()
    }
}

#[derive(Debug, Default)]
struct Counters {
    buckets: [AtomicU64; BUCKETS],
    bytes: AtomicU64,
}

/// The size histograms of one topic's stored messages.
#[derive(Debug, Default)]
pub(crate) struct Puts {
    /// Indexed by `MessageType`. Allocated on first use, since a topic rarely has more than one type.
    types: [OnceLock<Box<Counters>>; MessageType::ALL.len()],
}

impl Puts {
    /// Counts stored messages of one type.
    pub(crate) fn add(&self, message_type: MessageType, sizes: &Sizes) {
        let Some(counters) = self.types.get(message_type as usize) else {
            return;
        };
        let counters = counters.get_or_init(Box::default);
        for (counter, count) in counters.buckets.iter().zip(sizes.classes) {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
        counters.bytes.fetch_add(sizes.bytes, Ordering::Relaxed);
    }

    /// The histogram of each type that has occurred, with the type's name.
    pub(crate) fn by_type(&self) -> impl Iterator<Item = (&'static str, Sizes)> {
        let types = self.types.iter().zip(MessageType::ALL);
        types.filter_map(|(counters, (_, name))| {
            let counters = counters.get()?;
            let mut sizes = Sizes {
                bytes: counters.bytes.load(Ordering::Relaxed),
                ..Sizes::default()
            };
            for (count, counter) in sizes.classes.iter_mut().zip(&counters.buckets) {
                *count = counter.load(Ordering::Relaxed);
            }
            Some((name, sizes))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_told_by_type_and_size() {
        for (index, (message_type, _)) in MessageType::ALL.iter().enumerate() {
            assert_eq!(*message_type as usize, index);
        }
        let puts = Puts::default();
        let mut sizes = Sizes::default();
        for size in [100, 1024, 1025, 5 << 20] {
            sizes.add(size);
        }
        puts.add(MessageType::Normal, &sizes);
        puts.add(MessageType::Normal, &sizes);
        puts.add(MessageType::Delay, &Sizes::default());
        let all: Vec<_> = puts.by_type().collect();
        let expected = Sizes {
            classes: [4, 2, 0, 0, 0, 0, 2],
            bytes: 2 * (100 + 1024 + 1025 + (5 << 20)),
        };
        assert_eq!(all, [("normal", expected), ("delay", Sizes::default())]);
        assert_eq!(expected.messages(), 8);
    }
}
