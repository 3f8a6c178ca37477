//! The fast path for sends accepts what the usual clients write, and always agrees with the general parser.

use std::sync::LazyLock;

use bytes::Bytes;
use minimq_protocol::code::request::{SEND_BATCH_MESSAGE, SEND_MESSAGE_V2};
use minimq_protocol::header::{SendMessageRequest, SendMessageRequestV2};
use minimq_protocol::wire::command::{FieldTexts, UsualSend};
use minimq_protocol::wire::frame;
use minimq_protocol::{Command, Language, SerializeType};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::support::frames::golden_frames;

const JAVA: &str = concat!(
    r#"{"code":310,"extFields":{"a":"group","b":"Orders","c":"TBW102","d":"4","e":"3","f":"0","g":"1700000000000","#,
    r#""h":"7","i":"WAIT\u0001true\u0002","j":"0","k":"false","l":"16","m":"false","n":"broker-a"},"flag":0,"#,
    r#""language":"JAVA","opaque":12,"serializeTypeCurrentRPC":"JSON","version":409}"#
);

fn frame_of(header: &[u8]) -> Bytes {
    let len = header.len() as u32;
    // The length field also counts the header word and the body.
    let words = [len + 8, len].map(u32::to_be_bytes);
    [words.as_flattened(), header, b"body"].concat().into()
}

/// Whether the fast path takes the frame. If it does, the result must be that of the general parser.
fn is_usual(frame: &Bytes) -> bool {
    let mut texts = FieldTexts::default();
    let Some(send) = UsualSend::read_with_texts(frame, &mut texts) else {
        return false;
    };
    let command = frame::parse(frame.clone()).unwrap();
    assert!(!command.is_response());
    assert_eq!(
        (send.id, send.code, send.version, &send.body),
        (command.id(), command.code, command.version, &command.body)
    );
    let header = SendMessageRequest::decode_for(command.code, &command.ext);
    assert_eq!(Ok(send.header()), header);
    let mut fields = Vec::from_iter(command.ext.iter());
    fields.sort_unstable();
    assert_eq!(send.ext_fields(&texts)[..], fields);
    true
}

#[test]
fn the_recorded_sends_of_the_java_client_take_the_fast_path() {
    let mut sends = 0;
    for golden in golden_frames() {
        let (usual, command) = (is_usual(&golden.bytes), golden.command());
        let plain = |(key, value): (&str, &str)| {
            let signs = ["AccessKey", "SecurityToken", "Signature"].contains(&key);
            signs || key.len() == 1 && !value.starts_with('-')
        };
        if matches!(command.code, SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE)
            && command.serialize == SerializeType::Json
            && command.language == Language::Java
            && command.ext.iter().all(plain)
            && SendMessageRequest::decode_v2(&command.ext).is_ok()
        {
            assert!(usual, "{}", golden.name);
            sends += 1;
        }
    }
    assert!(sends > 10, "only {sends} sends");
}

#[test]
fn other_forms_are_left_to_the_general_parser() {
    assert!(is_usual(&frame_of(JAVA.as_bytes())));
    for (usual, other) in [
        (r#""code":310"#, r#""code":325"#),
        (r#""flag":0"#, r#""flag":1"#),
        (r#""b":"Orders","#, ""),
        (r#""b":"Orders""#, r#""b":"Or\u0064ers""#),
        (r#""d":"4""#, r#""d":4"#),
        (r#""d":"4""#, r#""d":"4","d":"4""#),
        (r#""e":"3""#, r#""e":"-1""#),
        (r#""h":"7""#, r#""h":"2147483648""#),
        (r#""j":"0""#, r#""j":"""#),
        (r#""n":"broker-a""#, r#""AccessKeys":"me""#),
        (r#""n":"broker-a""#, r#""AccessKey":"me","AccessKey":"you""#),
        (r#""opaque":12"#, r#""opaque":12,"remark":"x""#),
        ("409}", "409}x"),
    ] {
        let header = JAVA.replace(usual, other);
        assert!(!is_usual(&frame_of(header.as_bytes())), "{header}");
    }
    let mut binary = frame_of(JAVA.as_bytes()).to_vec();
    // The first byte of the header word names the encoding.
    binary[4] = SerializeType::Rocketmq.byte();
    assert!(!is_usual(&binary.into()));
}

/// What is put into a header to damage it.
static PIECES: LazyLock<Vec<&[u8]>> = LazyLock::new(|| {
    let texts = concat!(
        r#"" \ , : } { - 0 2 9 a i ä true \u0001 \ud800 \n "#,
        r#""b":"other", "i":"", "AccessKey":"me", "Signature":"s", "m":"TRUE", 99999999999"#
    );
    let pieces = texts.split(' ').map(str::as_bytes);
    pieces.chain([&b""[..], b" ", b"\xFF"]).collect()
});

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    #[test]
    fn the_sends_of_this_crate_take_the_fast_path(
        names in prop::array::uniform3("[%|a-zA-Z0-9_-]{0,20}"),
        numbers in prop::array::uniform4(0..=i32::MAX),
        limits in prop::array::uniform2(prop::option::of(0..100)),
        born_timestamp in 0..1_i64 << 50,
        properties in prop::option::of("(?s).{0,80}"),
        [batch, unit_mode, oneway, named] in any::<[bool; 4]>(),
    ) {
        let header = SendMessageRequestV2(SendMessageRequest {
            producer_group: &names[0],
            topic: &names[1],
            default_topic: "TBW102",
            default_topic_queue_nums: numbers[0],
            queue_id: numbers[1],
            sys_flag: numbers[2],
            born_timestamp,
            flag: numbers[3],
            properties: properties.as_deref(),
            reconsume_times: limits[0],
            unit_mode,
            max_reconsume_times: limits[1],
            batch,
            bname: named.then_some(&names[2]),
        });
        let code = if batch { SEND_BATCH_MESSAGE } else { SEND_MESSAGE_V2 };
        let mut command = Command::request_with(code, &header).with_body("body");
        if oneway {
            command.mark_oneway();
        }
        prop_assert!(is_usual(&command.to_frame()));
    }

    #[test]
    fn a_damaged_send_is_left_or_read_as_by_the_general_parser(
        damages in prop::collection::vec((any::<Index>(), 0..3_usize, select(&PIECES[..])), 1..3),
    ) {
        let mut header = JAVA.as_bytes().to_vec();
        for (at, removed, piece) in damages {
            let at = at.index(header.len());
            header.splice(at..header.len().min(at + removed), piece.iter().copied());
        }
        is_usual(&frame_of(&header));
    }
}
