//! Segments of made-up records, in a simulated place.

mod format;
mod places;
mod reading;
mod scanning;

use std::ops::Range;

use bytes::Bytes;
use minimq_archive::{Reader, Segment, SegmentWriter, Simulated, Storage, Topic};
use minimq_protocol::message::RecordFields;

const TOPIC: &str = "%DLQ%G";
/// Message `n` has `n` times this log offset.
const SPACING: i64 = 1 << 20;

/// Message `number` of a topic whose messages go to its queues in turn. It was stored at ten times its number.
fn record(number: i64, queues: i64, body_length: usize, keys: &str) -> Bytes {
    let host = "127.0.0.1:1".parse().unwrap();
    let properties = format!("UNIQ_KEY\u{1}id{number}\u{2}KEYS\u{1}{keys}\u{2}");
    let fields = RecordFields {
        topic: TOPIC,
        queue_id: (number % queues) as i32,
        flag: 0,
        queue_offset: number / queues,
        physical_offset: number * SPACING,
        sys_flag: 0,
        born_timestamp: 0,
        born_host: host,
        store_timestamp: number * 10,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body_crc: 0,
        body: &vec![number as u8; body_length],
        properties: properties.as_bytes(),
        appended_properties: &[],
    };
    fields.encode().unwrap()
}

#[derive(Default)]
struct Scene {
    objects: Simulated,
    segments: Vec<Segment>,
    queues: i64,
    body_length: usize,
}

impl Scene {
    fn new(queues: i64, body_length: usize) -> Self {
        Self {
            queues,
            body_length,
            ..Self::default()
        }
    }

    fn with_segments(mut self, count: i64, messages_each: i64) -> Self {
        for number in 0..count {
            self.add(number * messages_each..(number + 1) * messages_each, |_| {
                true
            });
        }
        self
    }

    fn record(&self, number: i64) -> Bytes {
        record(
            number,
            self.queues,
            self.body_length,
            &format!("all  digit{}", number % 10),
        )
    }

    /// Adds a segment for the log range of `numbers`. It lacks the messages that are not sound.
    fn add(&mut self, numbers: Range<i64>, is_sound: impl Fn(i64) -> bool) {
        let mut sound: Vec<_> = numbers.clone().filter(|number| is_sound(*number)).collect();
        sound.sort_by_key(|number| number % self.queues);
        let records: Vec<_> = sound
            .into_iter()
            .map(|number| self.record(number))
            .collect();
        self.add_records(numbers, &records);
    }

    fn add_records(&mut self, numbers: Range<i64>, records: &[Bytes]) {
        let mut writer =
            SegmentWriter::new(TOPIC, numbers.start * SPACING..numbers.end * SPACING, 0xab);
        let mut parts = Vec::new();
        for record in records {
            writer.push(record).unwrap();
            parts.push(writer.take());
        }
        let queue_end = |id: i64| {
            (
                id as i32,
                (numbers.end + self.queues - 1 - id) / self.queues,
            )
        };
        let (rest, segment) = writer.finish(&Vec::from_iter((0..self.queues).map(queue_end)));
        parts.push(rest);
        self.objects
            .replace(&segment.name(TOPIC), Some(parts.concat().into()));
        self.segments.push(segment);
    }

    fn object(&self, segment: usize) -> Vec<u8> {
        self.objects
            .object(&self.segments[segment].name(TOPIC))
            .unwrap()
            .to_vec()
    }

    fn replace(&self, segment: usize, bytes: Option<Vec<u8>>) {
        self.objects
            .replace(&self.segments[segment].name(TOPIC), bytes.map(Bytes::from));
    }

    fn place(&self) -> Storage {
        Storage::simulated(&self.objects)
    }

    fn reader(&self) -> Reader {
        Reader::new(self.place(), 64 << 20)
    }

    fn topic(&self) -> Topic<'_> {
        Topic {
            name: TOPIC,
            segments: &self.segments,
        }
    }
}
