//! The bytes of a segment, sound and damaged.

use std::io::ErrorKind;

use bytes::{Buf, BufMut};
use minimq_archive::{SegmentWriter, describe, verify};

use super::{SPACING, Scene, TOPIC, record};

/// The index's checksum and length, 4 bytes each, and the signature, which ends with the version.
const TRAILER_LENGTH: usize = 16;

#[test]
fn a_segment_has_the_bytes_that_the_readme_describes() {
    let mut scene = Scene::new(2, 0);
    let message = record(7, 2, 50, "a b");
    scene.add_records(7..8, std::slice::from_ref(&message));

    let block = lz4_flex::block::compress(&message);
    let keys: [&[u8]; 4] = [&(7 * SPACING).to_be_bytes(), b"id7", b"a", b"b"];
    let mut hashes = keys.map(crc32fast::hash);
    hashes.sort_unstable();
    let page = hashes
        .map(|hash| [hash.to_be_bytes(), [0; 4]].concat())
        .concat();
    let mut index = Vec::new();
    // Two queues, each with its end offset.
    index.put_u32(2);
    for queue_id in [0, 1] {
        index.put_i32(queue_id);
        index.put_i64(4);
    }
    // One block: its queue, offsets, log offsets and store times; its count of records, lengths and checksum.
    index.put_u32(1);
    index.put_i32(1);
    for number in [3, 4, 7 * SPACING, 7 * SPACING, 70, 70] {
        index.put_i64(number);
    }
    for number in [
        1,
        message.len() as u32,
        block.len() as u32,
        crc32fast::hash(&block),
    ] {
        index.put_u32(number);
    }
    // The block's flags. Then one page with four keys, and the segment's name.
    index.put_u8(0);
    for number in [1, 4, crc32fast::hash(&page)] {
        index.put_u32(number);
    }
    index.put_slice(b"%DLQ%G/00000000000007340032-00000000000008388608-00000000000000ab");
    let expected: [&[u8]; 7] = [
        b"MQAR\0\0\0\x01",
        &block,
        &page,
        &index,
        &crc32fast::hash(&index).to_be_bytes(),
        &(index.len() as u32 + TRAILER_LENGTH as u32).to_be_bytes(),
        b"MQAR\0\0\0\x01",
    ];
    assert_eq!(scene.object(0), expected.concat());
}

#[tokio::test]
async fn the_objects_alone_describe_their_segments() {
    let mut scene = Scene::new(2, 300_000);
    scene.add(4..10, |number| number % 2 == 1);
    scene.add(10..12, |_| false);
    let place = scene.place();
    place
        .put(&(scene.segments[1].name(TOPIC) + ".1.tmp"), "x".into())
        .await
        .unwrap();
    let objects = place.list("").await.unwrap();
    let expected = [([(0, 5..5), (1, 2..5)], 3), ([(0, 6..6), (1, 6..6)], 0)];
    for ((object, segment), (queues, messages)) in objects.iter().zip(&scene.segments).zip(expected)
    {
        let described = describe(&place, object).await.unwrap().unwrap();
        assert_eq!(described, verify(&place, TOPIC, segment).await.unwrap());
        assert_eq!(
            (described.segment, described.queues, described.messages),
            (*segment, queues.into(), messages)
        );
    }
    assert_eq!(describe(&place, &objects[2]).await.unwrap(), None);
}

#[tokio::test]
async fn every_changed_or_missing_byte_is_noticed() {
    let scene = Scene::new(2, 20).with_segments(2, 4);
    let sound = scene.object(0);
    let fault = async |bytes| {
        scene.replace(0, bytes);
        verify(&scene.place(), TOPIC, &scene.segments[0])
            .await
            .unwrap_err()
    };
    for at in 0..sound.len() {
        let mut changed = sound.clone();
        changed[at] ^= 3;
        let error = fault(Some(changed)).await;
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{at}");
        assert_eq!(
            error.to_string().contains("has version 2 "),
            at == sound.len() - 1
        );
        assert_eq!(
            fault(Some(sound[..at].to_vec())).await.kind(),
            ErrorKind::InvalidData
        );
    }
    assert_eq!(fault(None).await.kind(), ErrorKind::NotFound);
    scene.objects.replace(
        &scene.segments[1].name("Other"),
        Some(scene.object(1).into()),
    );
    let moved = verify(&scene.place(), "Other", &scene.segments[1]).await;
    assert!(moved.unwrap_err().to_string().contains("another segment"));
}

#[tokio::test]
async fn a_wrong_index_with_a_right_checksum_causes_no_panic() {
    let scene = Scene::new(2, 20).with_segments(1, 4);
    let sound = scene.object(0);
    let end = sound.len() - TRAILER_LENGTH;
    let start = sound.len() - (&sound[end + 4..]).get_u32() as usize;
    for (at, byte) in (start..end).flat_map(|at| [(at, 0), (at, 0x7f), (at, 0xff)]) {
        let mut changed = sound.clone();
        changed[at] = byte;
        let checksum = crc32fast::hash(&changed[start..end]);
        changed[end..end + 4].copy_from_slice(&checksum.to_be_bytes());
        scene.replace(0, Some(changed));
        let reader = scene.reader();
        let _ = verify(&scene.place(), TOPIC, &scene.segments[0]).await;
        let _ = reader.stream_from(scene.topic(), 0, 1).await;
        let _ = reader.first_since(scene.topic(), 1, 20).await;
        let _ = reader.record_at(scene.topic(), SPACING).await;
    }
}

#[test]
fn a_record_that_does_not_belong_is_refused() {
    let scene = Scene::new(2, 1);
    let mut writer = SegmentWriter::new(TOPIC, 0..9 * SPACING, 0);
    writer.push(&scene.record(3)).unwrap();
    // An earlier offset of the same queue, the same offset, an earlier queue, and a record beyond the log range.
    for number in [1, 3, 4, 9] {
        assert!(writer.push(&scene.record(number)).is_err(), "{number}");
    }
    assert!(writer.push(&scene.record(5)[..50]).is_err());
    writer.push(&scene.record(7)).unwrap();
    assert!(
        SegmentWriter::new("Other", 0..1, 0)
            .push(&scene.record(0))
            .is_err()
    );
}
