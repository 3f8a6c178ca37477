//! Reading the objects without a list of them.

use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use minimq_archive::scan::{Fault, Summary, TopicFolder, Visitor, scan};
use minimq_archive::{Condition, TopicManifest};
use minimq_protocol::message::RecordRef;

use super::{SPACING, Scene, TOPIC, record};

#[derive(Default)]
struct Seen {
    only_counts: bool,
    numbers: Vec<i64>,
    holes: Vec<(i32, Range<i64>)>,
    bytes: u64,
    summary: Summary,
}

impl Visitor for Seen {
    fn wants(&self, _: RangeInclusive<i64>) -> bool {
        !self.only_counts
    }

    fn message(&mut self, _: &TopicFolder, record: Bytes) -> io::Result<()> {
        let record = RecordRef::parse_slice(&record).unwrap();
        self.numbers.push(record.physical_offset() / SPACING);
        Ok(())
    }

    fn fault(&mut self, _: &TopicFolder, fault: Fault) {
        if let Fault::Hole { queue_id, offsets } = fault {
            self.holes.push((queue_id, offsets));
        }
    }

    fn advance(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
}

impl Seen {
    async fn of(mut self, scene: &Scene) -> Self {
        self.summary = scan(&scene.place(), None, &mut self)
            .await
            .unwrap()
            .remove(0);
        assert_eq!(self.bytes, self.summary.bytes);
        self
    }
}

async fn read(scene: &Scene) -> Seen {
    Seen::default().of(scene).await
}

async fn count(scene: &Scene) -> Summary {
    let seen = Seen {
        only_counts: true,
        ..Seen::default()
    };
    seen.of(scene).await.summary
}

#[tokio::test]
async fn each_message_comes_once_and_in_order_however_segments_overlap() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..40 {
        let mut scene = Scene::new(3, 10).with_segments(3, 20);
        for _ in 0..4 {
            let from = random.i64(0..60);
            scene.add(from..random.i64(from + 1..=60), |_| true);
        }
        let mut seen = read(&scene).await;
        let mut expected = Vec::from_iter(0..60);
        expected.sort_by_key(|number| number % 3);
        seen.numbers.sort_by_key(|number| number % 3);
        assert_eq!((seen.numbers, seen.holes), (expected, vec![]));
        assert!(!seen.summary.repeats_offsets);
        assert_eq!(count(&scene).await, seen.summary);
    }
}

#[tokio::test]
async fn counting_reads_only_the_indexes() {
    let scene = Scene::new(2, 10).with_segments(3, 10);
    assert_eq!(
        (count(&scene).await.messages, scene.objects.reads()),
        (30, 6)
    );
}

#[tokio::test]
async fn holes_are_reported_and_the_messages_behind_them_are_read() {
    let mut scene = Scene::new(1, 10).with_segments(5, 2);
    scene.add(10..14, |number| number % 2 == 0);
    scene.replace(1, None);
    scene
        .objects
        .set_for(&scene.segments[3].name(TOPIC), Condition::Failing);
    let seen = read(&scene).await;
    assert_eq!(seen.numbers, [0, 1, 4, 5, 8, 9, 10, 12]);
    assert_eq!(seen.holes, [(0, 2..4), (0, 6..8), (0, 11..12), (0, 13..14)]);
    assert_eq!((seen.summary.missing, seen.summary.unreadable), (6, 1));
    assert_eq!(count(&scene).await, seen.summary);
}

#[tokio::test]
async fn a_damaged_block_costs_only_the_messages_that_no_orphan_has() {
    let mut scene = Scene::new(1, 100_000).with_segments(1, 6);
    let mut bytes = scene.object(0);
    let in_first_block = 20;
    bytes[in_first_block] ^= 1;
    scene.replace(0, Some(bytes));
    let seen = read(&scene).await;
    assert_eq!(
        (seen.numbers, seen.holes),
        (vec![2, 3, 4, 5], vec![(0, 0..2)])
    );
    // The orphan: a second upload that overlaps the damaged segment.
    scene.add(0..3, |_| true);
    let seen = read(&scene).await;
    assert_eq!((seen.numbers, seen.holes), (Vec::from_iter(0..6), vec![]));
    assert_eq!(seen.summary.unreadable, 1);
}

#[tokio::test]
async fn messages_of_another_log_at_the_same_offsets_are_no_duplicates() {
    let mut scene = Scene::new(1, 10).with_segments(1, 4);
    scene.add_records(1..3, &[scene.record(1), record(2, 1, 10, "other")]);
    let seen = read(&scene).await;
    assert_eq!((seen.numbers, seen.holes), (vec![0, 1, 2, 2, 3], vec![]));
    assert!(seen.summary.repeats_offsets);
}

#[tokio::test]
async fn a_scan_ends_when_the_place_no_longer_answers() {
    let scene = Scene::new(1, 10).with_segments(4, 1);
    for segment in &scene.segments[1..] {
        scene
            .objects
            .set_for(&segment.name(TOPIC), Condition::Failing);
    }
    let scanned = scan(&scene.place(), None, &mut Seen::default()).await;
    assert!(scanned.is_err());
}

#[tokio::test]
async fn the_note_hides_purged_messages_and_shows_losses_at_both_ends() {
    let scene = Scene::new(1, 10).with_segments(4, 2);
    let mut manifest = TopicManifest::default();
    manifest.queues.insert(0, 0..8);
    manifest.purged.below = 3 * SPACING;
    manifest.low_watermark.first_offsets.insert(0, 3);
    let put_manifest = |text: String| {
        scene
            .objects
            .replace(&TopicManifest::name(TOPIC), Some(text.into()))
    };
    put_manifest("damaged".to_owned());
    assert_eq!(count(&scene).await.unreadable, 1);
    put_manifest(manifest.encode().unwrap());
    let seen = read(&scene).await;
    assert_eq!((seen.numbers, seen.holes), (vec![3, 4, 5, 6, 7], vec![]));
    assert_eq!(count(&scene).await, seen.summary);
    scene.replace(1, None);
    scene.replace(3, None);
    assert_eq!(read(&scene).await.holes, [(0, 3..4), (0, 6..8)]);
    scene.replace(0, None);
    scene.replace(2, None);
    assert_eq!(read(&scene).await.holes, [(0, 3..8)]);
}
