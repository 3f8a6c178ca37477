//! Decoding returns what was encoded, and refuses anything else.

use minimq_protocol::wire::signature::SigningKey;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::config::BrokerRole;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..2_000).prop_map(Bytes::from)
}

fn epochs() -> impl Strategy<Value = Vec<Epoch>> {
    vec((1..9_i64, 0..9_i64, any::<u64>()), 0..9).prop_map(|steps| {
        let mut number = 0;
        let mut start = 0;
        let step = |(later, on, mark)| {
            number += later;
            start += on;
            let start = PhysicalOffset(start);
            Epoch {
                number,
                start,
                mark,
            }
        };
        steps.into_iter().map(step).collect()
    })
}

fn join() -> impl Strategy<Value = Join> {
    let member = (any::<i64>(), any::<u128>());
    let member = member.prop_map(|(broker_id, store_id)| Member {
        broker_id,
        store_id,
    });
    (member, any::<i64>(), ".{0,9}", ".{0,9}").prop_map(
        |(member, newest_epoch, broker_name, access_key)| Join {
            needs_snapshot: newest_epoch % 2 == 0,
            wants_users: newest_epoch % 3 == 0,
            log_file_size: newest_epoch,
            member,
            newest_epoch,
            broker_name,
            access_key,
        },
    )
}

fn frame() -> impl Strategy<Value = Frame> {
    let joined = (join(), any::<Proof>()).prop_map(|(join, proof)| Frame::Join(join, proof));
    let master_log =
        (any::<[i64; 3]>(), epochs()).prop_map(|([first, end, newest_epoch], epochs)| {
            Frame::MasterLog(MasterLog {
                features: MasterFeatures {
                    checks_forwarded: end % 2 == 0,
                    is_recent: first % 2 == 0,
                    has_short_lease: newest_epoch % 2 == 0,
                },
                journaling_role: [
                    None,
                    Some(BrokerRole::AsyncMaster),
                    Some(BrokerRole::SyncMaster),
                ][end.rem_euclid(3) as usize],
                first,
                end,
                newest_epoch,
                epochs,
            })
        });
    let data = (any::<[i64; 3]>(), bytes()).prop_map(|([at, confirmed, time], bytes)| {
        Frame::Data(Data {
            at,
            confirmed,
            time,
            bytes,
        })
    });
    let users = (any::<(i64, i64, bool)>(), bytes()).prop_map(
        |((revision, last_request, is_last), bytes)| {
            Frame::Users(UsersPart {
                revision,
                last_request,
                is_last,
                bytes,
            })
        },
    );
    prop_oneof![
        joined,
        users,
        Just(Frame::Restore),
        master_log,
        any::<(i64, bool)>().prop_map(|(offset, is_recent)| Frame::StartAt { offset, is_recent }),
        any::<i64>().prop_map(Frame::LacksConfirmed),
        data,
        any::<(i64, i64, i64)>().prop_map(|(end, wants_to_delete, time)| Frame::Ack {
            end,
            wants_to_delete,
            time
        }),
        ".{0,99}".prop_map(Frame::Refuse),
        Just(Frame::StepDown),
    ]
}

proptest! {
    #[test]
    fn frames_that_arrive_in_pieces_decode_to_what_was_encoded(frames in vec(frame(), 1..5), cut in 1..200_usize) {
        let encoded: Vec<u8> = frames.iter().flat_map(|frame| {
            let (header, payload) = frame.encode();
            [&header[..], &payload].concat()
        }).collect();
        let mut received = BytesMut::new();
        let mut decoded = Vec::new();
        for piece in encoded.chunks(cut) {
            received.put_slice(piece);
            while let Some(frame) = Frame::decode(&mut received).unwrap() {
                decoded.push(frame);
            }
        }
        prop_assert_eq!(decoded, frames);
    }

    #[test]
    fn a_changed_bit_fails_the_checksum(frame in frame(), place in any::<prop::sample::Index>(), bit in 0..8_u8) {
        let (header, payload) = frame.encode();
        let mut bytes = BytesMut::from(&[&header[..], &payload].concat()[..]);
        let place = place.index(bytes.len());
        bytes[place] ^= 1_u8 << bit;
        prop_assert!(matches!(Frame::decode(&mut bytes), Err(BadFrame::Checksum(_))));
    }

    #[test]
    fn any_payload_is_decoded_or_refused(kind in 0..10_u32, payload in bytes()) {
        let mut bytes = BytesMut::from(&encode_header(kind, [1, 2, 3], &payload)[..]);
        bytes.put_slice(&payload);
        match Frame::decode(&mut bytes) {
            Ok(frame) => prop_assert!(frame.is_some()),
            Err(error) => prop_assert_eq!(error, BadFrame::Content(kind)),
        }
    }

    #[test]
    fn the_signature_covers_the_challenge_and_every_field_of_the_request(one in join(), other in join()) {
        let key = SigningKey::new("12345678");
        let proof = key.prove(&one.bytes_to_sign(&[1; 32]));
        prop_assert!(key.proves(&one.bytes_to_sign(&[1; 32]), &proof));
        prop_assert!(!key.proves(&one.bytes_to_sign(&[2; 32]), &proof));
        prop_assert_eq!(key.proves(&other.bytes_to_sign(&[1; 32]), &proof), one == other);
        prop_assert!(!SigningKey::new("12345679").proves(&one.bytes_to_sign(&[1; 32]), &proof));
    }
}

#[test]
fn a_block_of_a_rocketmq_master_is_not_a_greeting() {
    let greeting = Greeting { challenge: [7; 32] };
    let mut bytes = greeting.encode();
    assert_eq!(Greeting::decode(&bytes), Some(greeting));
    // A RocketMQ master begins each block with its log offset.
    bytes[..8].copy_from_slice(&4096_i64.to_be_bytes());
    assert_eq!(Greeting::decode(&bytes), None);
}

#[test]
fn a_frame_that_is_too_long_is_refused_as_soon_as_its_header_arrives() {
    let data_kind = 4;
    let mut bytes = encode_header(data_kind, [0; 3], &[]);
    let len = MAX_PAYLOAD_LEN + 1;
    bytes[..4].copy_from_slice(&(len as u32).to_be_bytes());
    let sum = crc32fast::hash(&bytes[..HEADER_LEN - 4]);
    bytes[HEADER_LEN - 4..].copy_from_slice(&sum.to_be_bytes());
    let mut received = BytesMut::from(&bytes[..]);
    assert_eq!(Frame::decode(&mut received), Err(BadFrame::Length(len)));
}
