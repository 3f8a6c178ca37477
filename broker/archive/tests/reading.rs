//! Finding records, and what that costs. Tokio's clock is paused, so only the place's delays take time.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use minimq_archive::{Condition, KeyQuery, Reader};
use tokio::time::{Instant, advance};

use super::{SPACING, Scene, TOPIC, record};

/// The numbers of a queue's messages.
async fn drain(scene: &Scene, reader: &Reader, queue_id: i32) -> Vec<i64> {
    let mut numbers = Vec::new();
    let mut offset = 0;
    while let Some(block) = reader
        .stream_from(scene.topic(), queue_id, offset)
        .await
        .unwrap()
    {
        let entry = block.entries_from(offset)[0];
        let number = entry.log_offset / SPACING;
        assert_eq!(block.record(&entry), scene.record(number));
        numbers.push(number);
        offset = entry.offset + 1;
    }
    numbers
}

async fn first_from(scene: &Scene, reader: &Reader, offset: i64) -> io::Result<i64> {
    let block = reader.block_from(scene.topic(), 0, offset).await?.unwrap();
    Ok(block.entries_from(offset)[0].offset)
}

fn query(key: &str, max: usize) -> KeyQuery<'_> {
    KeyQuery {
        key,
        times: 0..=i64::MAX,
        log: 0..i64::MAX,
        max,
    }
}

#[tokio::test(start_paused = true)]
async fn every_record_is_found_in_every_way_across_holes() {
    let is_sound = |number: i64| number % 7 != 0 && !(35..85).contains(&number);
    let mut scene = Scene::new(3, 70_000);
    for start in (0..120).step_by(20) {
        scene.add(start..start + 20, is_sound);
    }
    let reader = scene.reader();
    for number in 0..125 {
        let expected = (number < 120 && is_sound(number)).then(|| scene.record(number));
        assert_eq!(
            reader
                .record_at(scene.topic(), number * SPACING)
                .await
                .unwrap(),
            expected
        );
        assert_eq!(
            reader
                .record_at(scene.topic(), number * SPACING + 1)
                .await
                .unwrap(),
            None
        );
        let found = reader
            .find_by_key(scene.topic(), &query(&format!("id{number}"), 9))
            .await;
        assert_eq!(found.unwrap(), Vec::from_iter(expected));
    }
    for queue_id in 0..4 {
        let own = Vec::from_iter(
            (0..120).filter(|number| number % 3 == i64::from(queue_id) && is_sound(*number)),
        );
        assert_eq!(drain(&scene, &reader, queue_id).await, own);
        for time in (0..1250).step_by(5) {
            let first = reader
                .first_since(scene.topic(), queue_id, time)
                .await
                .unwrap();
            for number in &own {
                assert_eq!(number / 3 < first.unwrap_or(i64::MAX), number * 10 < time);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_by_key_gives_the_newest_within_its_limits_and_reads_little() {
    let scene = Scene::new(8, 10).with_segments(2, 4000);
    let reader = scene.reader();
    let finds = async |query, numbers: &[i64]| {
        let expected = Vec::from_iter(numbers.iter().map(|number| scene.record(*number)));
        assert_eq!(
            reader.find_by_key(scene.topic(), &query).await.unwrap(),
            expected
        );
    };
    finds(query("id77", 9), &[77]).await;
    assert_eq!(
        scene.objects.reads(),
        5,
        "two indexes, two pages, one block"
    );
    finds(query("all", 3), &[7997, 7998, 7999]).await;
    finds(query("", 3), &[]).await;
    finds(
        KeyQuery {
            times: 39_930..=40_130,
            ..query("digit3", 9)
        },
        &[3993, 4003, 4013],
    )
    .await;
    finds(
        KeyQuery {
            log: 5 * SPACING..7 * SPACING,
            ..query("all", 9)
        },
        &[5, 6],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_keys_does_not_grow_the_table_and_is_still_found() {
    let mut scene = Scene::new(1, 0);
    let keys = Vec::from_iter((0..4000).map(|key| key.to_string())).join(" ");
    let records = [record(0, 1, 0, &keys)];
    scene.add_records(0..1, &records);
    assert!(scene.object(0).len() < keys.len() + 1000);
    assert_eq!(
        scene
            .reader()
            .find_by_key(scene.topic(), &query("3210", 1))
            .await
            .unwrap(),
        records
    );
    assert!(
        scene
            .reader()
            .record_at(scene.topic(), 0)
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test(start_paused = true)]
async fn many_segments_cost_few_requests_and_a_search_by_key_names_its_limit() {
    // A search by key reads at most 1024 segments, the newest first. So it reaches message 6, but not message 5.
    let scene = Scene::new(1, 1).with_segments(1030, 1);
    let reader = scene.reader();
    assert_eq!(first_from(&scene, &reader, 700).await.unwrap(), 700);
    assert!(scene.objects.reads() <= 12);
    assert_eq!(
        reader
            .find_by_key(scene.topic(), &query("id6", 1))
            .await
            .unwrap()
            .len(),
        1
    );
    let error = reader
        .find_by_key(scene.topic(), &query("id5", 1))
        .await
        .unwrap_err();
    assert!(error.to_string().ends_with("the end time 50"), "{error}");
    let earlier = KeyQuery {
        times: 0..=50,
        ..query("id5", 1)
    };
    assert_eq!(
        reader
            .find_by_key(scene.topic(), &earlier)
            .await
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_an_error_that_passes_and_cached_blocks_need_no_wait() {
    let scene = Scene::new(1, 1).with_segments(1, 5);
    for condition in [Condition::Failing, Condition::Stalled] {
        let reader = scene.reader();
        scene.objects.set(condition);
        let reads = join_all((0..50).map(|_| first_from(&scene, &reader, 0))).await;
        assert!(reads.iter().all(Result::is_err));
        assert!(reader.first_since(scene.topic(), 0, 0).await.is_err());
        assert!(reader.record_at(scene.topic(), 0).await.is_err());
        assert!(
            reader
                .find_by_key(scene.topic(), &query("all", 1))
                .await
                .is_err()
        );
        assert_eq!((reader.stats().requests, reader.stats().failures), (1, 1));
        assert!(reader.failure().is_some());
        scene.objects.set(Condition::Working);
        advance(Duration::from_secs(1)).await;
        assert_eq!(first_from(&scene, &reader, 0).await.unwrap(), 0);
        assert_eq!(reader.failure(), None);
        scene.objects.set(condition);
        assert_eq!(drain(&scene, &reader, 0).now_or_never().unwrap().len(), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_segments_stop_only_their_own_readers() {
    for lost in [0..1, 20..21, 39..40, 9..12, 0..30, 5..36] {
        let scene = Scene::new(1, 1).with_segments(40, 2);
        lost.clone()
            .for_each(|segment| scene.replace(segment, None));
        let reader = scene.reader();
        for offset in 0..80 {
            let found = first_from(&scene, &reader, offset)
                .await
                .map_err(|error| error.kind());
            let expected = if lost.contains(&(offset as usize / 2)) {
                Err(ErrorKind::NotFound)
            } else {
                Ok(offset)
            };
            assert_eq!(found, expected, "{lost:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_block_is_an_error_that_names_its_offsets() {
    let scene = Scene::new(1, 100_000).with_segments(1, 4);
    let mut bytes = scene.object(0);
    let in_first_block = 20;
    bytes[in_first_block] ^= 1;
    scene.replace(0, Some(bytes));
    let reader = scene.reader();
    assert!(first_from(&scene, &reader, 1).await.is_err());
    assert_eq!(first_from(&scene, &reader, 2).await.unwrap(), 2);
    assert!(
        reader
            .failure()
            .unwrap()
            .contains("offsets 0 to 1 of queue 0")
    );
}

#[tokio::test(start_paused = true)]
async fn reading_ahead_hides_the_delay_of_requests() {
    for (queues, segments) in [(1, 2), (8, 2), (1, 40)] {
        let scene = Scene::new(queues, 50_000).with_segments(segments, 800 / segments);
        scene
            .objects
            .set(Condition::Slow(Duration::from_millis(30)));
        let reader = scene.reader();
        let begun = Instant::now();
        join_all((0..queues as i32).map(|id| drain(&scene, &reader, id))).await;
        let megabytes = 40.0;
        let rate = megabytes / begun.elapsed().as_secs_f64();
        println!("{queues} queues, {segments} segments: {rate} MB/s");
        assert!(rate >= 50.0);
        assert!(scene.objects.reads() <= 90, "for 160 blocks");
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_cache_keeps_its_size_and_no_block_is_read_twice() {
    let scene = Scene::new(4, 50_000).with_segments(2, 200);
    scene
        .objects
        .set(Condition::Slow(Duration::from_millis(30)));
    let reader = Reader::new(scene.place(), 4 << 20);
    join_all((0..4).map(|id| drain(&scene, &reader, id))).await;
    let figures = reader.stats();
    assert!(figures.cached_bytes <= (4 << 20) + 10_000, "{figures:?}");
    assert!(figures.read_bytes <= scene.segments.iter().map(|segment| segment.length).sum());
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_fails_or_stalls_stops_only_its_own_readers() {
    for condition in [Condition::Failing, Condition::Stalled] {
        let scene = Scene::new(1, 1).with_segments(9, 1);
        scene
            .objects
            .set_for(&scene.segments[4].name(TOPIC), condition);
        let reader = scene.reader();
        let begun = Instant::now();
        for offset in (0..9).filter(|offset| *offset != 4) {
            assert_eq!(first_from(&scene, &reader, offset).await.unwrap(), offset);
            assert!(first_from(&scene, &reader, offset).now_or_never().is_some());
        }
        assert!(begun.elapsed() < Duration::from_secs(2));
        assert!(first_from(&scene, &reader, 4).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn the_readers_of_a_stalled_segment_leave_turns_to_others() {
    let scene = Scene::new(50, 1).with_segments(2, 50);
    let reader = scene.reader();
    first_from(&scene, &reader, 0).await.unwrap();
    scene
        .objects
        .set_for(&scene.segments[0].name(TOPIC), Condition::Stalled);
    for queue_id in 1..50 {
        let read = reader.block_from(scene.topic(), queue_id, 0);
        assert!(read.now_or_never().is_none());
    }
    let begun = Instant::now();
    first_from(&scene, &reader, 1).await.unwrap();
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_is_too_small_for_its_queues_is_noticed() {
    let scene = Scene::new(40, 1000).with_segments(1, 120);
    let reader = Reader::new(scene.place(), 50_000);
    for queue_id in (0..40).chain(0..40) {
        drain(&scene, &reader, queue_id).await;
    }
    assert!(!reader.is_thrashing(), "one queue at a time, and twice");
    for offset in 0..3 {
        for queue_id in 0..40 {
            reader
                .stream_from(scene.topic(), queue_id, offset)
                .await
                .unwrap();
        }
    }
    assert!(reader.is_thrashing());
    advance(Duration::from_secs(60)).await;
    assert!(!reader.is_thrashing());
}

#[tokio::test(start_paused = true)]
async fn ten_times_the_queues_of_the_cache_are_downloaded_about_once_if_the_disk_has_room() {
    let scene = Scene::new(200, 1000).with_segments(2, 1400);
    let folder = tempfile::tempdir().unwrap();
    for (name, max_bytes, spills) in [
        ("", u64::MAX, true),
        ("", 1 << 20, false),
        ("missing", u64::MAX, false),
    ] {
        let space = minimq_archive::SpillSpace {
            folder: folder.path().join(name),
            max_bytes: Box::new(move || max_bytes),
        };
        let reader = Reader::with_spill(scene.place(), 180_000, Some(space));
        for number in 0..2800 {
            let offset = number / 200;
            let read = reader.stream_from(scene.topic(), (number % 200) as i32, offset);
            let block = read.await.unwrap().unwrap();
            assert_eq!(
                block.record(&block.entries_from(offset)[0]),
                scene.record(number)
            );
        }
        // There are 400 blocks.
        assert_eq!(reader.stats().requests < 420, spills, "{reader:?}");
        assert_eq!(reader.is_thrashing(), !spills);
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }
}
