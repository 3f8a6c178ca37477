//! The checksum over a whole record: what it finds, and what it must leave alone.

use minimq_protocol::message::properties::{MAX_PROPERTIES_LEN, check_user_property};
use minimq_protocol::message::{
    BLANK_LEN, Damage, FLAG_AT, MIN_RECORD_LEN, MessageView, QUEUE_ID_AT, RecordFields, SEAL_LEN,
    Verdict, VerifyBody, body_at, check,
};
use minimq_protocol::name::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC,
};
use minimq_store::commit_log::resync::intact_len;
use minimq_store::{AppendMessage, LogRead, StoreConfig};

use crate::support::store::simulated;
use crate::support::{append_one, message, open, small_config};

const FILE_SIZE: usize = 40 << 10;
const MAX_BODY: usize = 12 << 10;
/// Up to this length the seal hashes a body again. For a longer one it reuses the body's checksum.
const MAX_REHASHED_BODY: usize = 4096;
/// Properties of a message for topic T. One flipped bit turns the last byte into a separator, and the record must not
/// then pass for the copy of a waiting message, whose seal follows three separators and is ignored.
const FOR_T: &str = "REAL_TOPIC\u{1}T\u{2}TAGS\u{1}B";
const WAITING: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];

/// The record that a new log makes of a message.
fn stored(message: AppendMessage<'_>) -> MessageView {
    let config = StoreConfig {
        mapped_file_size_commit_log: FILE_SIZE as _,
        ..small_config("/s")
    };
    let (log, _) = open(&config, &simulated().1);
    let place = append_one(&log, message).unwrap();
    match log
        .log()
        .read(place.physical_offset, place.size as usize, true)
    {
        Ok(LogRead::Found(bytes)) => MessageView::parse(bytes).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn is_sound(record: &[u8]) -> bool {
    intact_len(record, 0, FILE_SIZE as i64) == record.len()
}

/// Whether it ends with the seal that RocketMQ 5 would write.
fn is_sealed(record: &MessageView) -> bool {
    let (covered, seal) = record.raw().split_at(record.size() - SEAL_LEN);
    let number = format!("{:010}", crc32fast::hash(covered) & 0x7FFF_FFFF);
    let digits: String = number.chars().rev().collect();
    seal == format!("__CRC32#\u{1}{digits}\u{2}").as_bytes()
}

fn properties_of(len: usize) -> String {
    format!("k\u{1}{}", "v".repeat(len - 2))
}

#[test]
fn every_flipped_bit_and_every_zeroed_end_is_found() {
    let plain = message("T", 1, b"body", FOR_T);
    let host = "[::1]:1".parse().unwrap();
    let kinds = [
        plain,
        message("T", 0, b"", ""),
        message("T", 0, &[7; MAX_REHASHED_BODY + 1], "k\u{1}a\0b\u{2}"),
        AppendMessage {
            born_host: host,
            store_host: host,
            appended_properties: b"k\x01v",
            ..plain
        },
        AppendMessage {
            prepared_transaction_offset: -6,
            ..plain
        },
    ];
    let waiting = WAITING.map(|topic| AppendMessage { topic, ..plain });
    for record in kinds.into_iter().chain(waiting).map(stored) {
        let mut bytes = record.raw().to_vec();
        assert!(is_sound(&bytes));
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_sound(&bytes), "bit {bit} of {record:?}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        for at in (0..bytes.len()).rev() {
            bytes[at] = 0;
            assert!(!is_sound(&bytes), "zeros from {at} of {record:?}");
        }
    }
}

/// `check` returns a damaged record's fields if the body's own checksum fails. If only the seal fails, the damage is
/// in one of the other fields, so it returns none.
#[test]
fn the_head_is_believed_only_if_the_body_explains_the_damage() {
    let mut bytes = stored(message("T", 0, b"body", "")).raw().to_vec();
    bytes[QUEUE_ID_AT + 3] ^= 1;
    assert!(matches!(
        check(&bytes, VerifyBody::Crc),
        Verdict::Damaged {
            record: None,
            damage: damage @ Damage::BrokenSeal,
            ..
        } if damage.to_string().contains("its head, topic or properties")
    ));
    bytes[QUEUE_ID_AT + 3] ^= 1;
    bytes[body_at(0)] ^= 1;
    assert!(matches!(
        check(&bytes, VerifyBody::Crc),
        Verdict::Damaged {
            record: Some(_),
            damage: Damage::BodyCrc { .. },
            ..
        }
    ));
}

#[test]
fn short_long_and_longest_bodies_get_the_seal_of_rocketmq() {
    let body: Vec<u8> = (0..MAX_BODY).map(|at| (at % 251) as u8).collect();
    for len in [
        0,
        1,
        MAX_REHASHED_BODY,
        MAX_REHASHED_BODY + 1,
        MAX_REHASHED_BODY + 2,
        MAX_REHASHED_BODY + 3,
        5000,
        MAX_BODY,
    ] {
        let record = stored(message("T", 0, &body[..len], "k\u{1}v"));
        assert!(is_sealed(&record) && record.body_crc_holds(), "{len}");
        assert!(
            record
                .stored_properties()
                .starts_with(b"k\x01v\x02__CRC32#")
        );
        assert_eq!(record.properties().as_bytes(), b"k\x01v");
    }
}

#[test]
fn zero_is_a_valid_sum() {
    // A CRC is linear, so a change of the flag's four bytes can make it 0. The loop finds that change by running the
    // CRC-32 backwards, bit by bit, from the seal to the flag.
    let mut bytes = stored(message("T", 0, b"", "")).raw().to_vec();
    let covered = bytes.len() - SEAL_LEN;
    let mut flag = crc32fast::hash(&bytes[..covered]);
    for _ in FLAG_AT * 8..covered * 8 {
        flag = flag << 1 ^ if flag >> 31 == 1 { 0xDB71_0641 } else { 0 };
    }
    for (byte, change) in bytes[FLAG_AT..].iter_mut().zip(flag.to_le_bytes()) {
        *byte ^= change;
    }
    bytes[covered..].copy_from_slice(b"__CRC32#\x010000000000\x02");
    assert!(is_sound(&bytes));
    bytes[FLAG_AT] ^= 1;
    assert!(!is_sound(&bytes));
}

#[test]
fn a_record_without_room_for_a_seal_is_stored_and_sound() {
    let fills_file = FILE_SIZE - BLANK_LEN - MIN_RECORD_LEN - "T".len() - MAX_BODY;
    for (body, limit) in [(0, MAX_PROPERTIES_LEN), (MAX_BODY, fills_file)] {
        for room in [0, SEAL_LEN, SEAL_LEN + 1] {
            let record = stored(message(
                "T",
                0,
                &vec![1; body],
                &properties_of(limit - room),
            ));
            assert!(is_sound(record.raw()));
            assert_eq!(is_sealed(&record), room > SEAL_LEN);
        }
    }
    // A waiting message is sealed only if 32 bytes stay free, for the property that release 0.1.4 appends when it moves
    // the message. Without that property, the copy would end with a stale seal and look damaged.
    let too_little_room = 28;
    let properties = properties_of(MAX_PROPERTIES_LEN - SEAL_LEN - too_little_room);
    assert!(!is_sealed(&stored(message(
        SCHEDULE_TOPIC,
        0,
        b"",
        &properties
    ))));
}

#[test]
fn the_seals_of_forwarded_messages_are_removed() {
    let record = stored(AppendMessage {
        appended_properties: b"b\x01__CRC32#\x02__CRC32#\x010123456780\x02",
        ..message("T", 0, b"", "__CRC32#\u{1}0123456780\u{2}a\u{1}1")
    });
    assert!(is_sealed(&record));
    assert_eq!(record.properties().as_bytes(), b"a\x011\x02b\x01__CRC32#");
    assert!(check_user_property("__CRC32#", "1").is_err());
}

#[test]
fn the_copies_that_older_brokers_make_are_sound_and_show_no_seal() {
    let copy_is_sound = |record: &MessageView, topic, properties: &[u8], added: &[u8]| {
        let fields = RecordFields {
            topic,
            queue_offset: 9,
            properties,
            appended_properties: added,
            ..record.fields()
        };
        let copy = MessageView::parse(fields.encode().unwrap()).unwrap();
        assert!(is_sound(copy.raw()), "{copy:?}");
        assert!(copy.properties().iter().all(|(name, _)| name != "__CRC32#"));
    };
    for topic in WAITING.into_iter().chain(["T"]) {
        let record = stored(message(topic, 0, b"body", FOR_T));
        assert!(is_sealed(&record));
        let text = record.stored_properties();
        // Older brokers drop the last separator, or append a property.
        copy_is_sound(&record, topic, &text[..text.len() - 1], b"");
        copy_is_sound(&record, topic, text, b"TIMER_DEQUEUE_MS\x011800000000000");
        if topic != "T" {
            // They deliver a waiting message, or abandon its transaction, with unchanged properties.
            copy_is_sound(&record, "T", text, b"");
            copy_is_sound(&record, TRANS_CHECK_MAX_TIME_TOPIC, text, b"");
        }
    }
}
