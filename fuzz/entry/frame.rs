//! A stream of bytes as a connection reads it: frames are cut off until one is bad or not whole.

use bytes::Bytes;
use minimq_protocol::header::{PullMessageRequest, RegisterBrokerRequest, SendMessageRequest};
use minimq_protocol::wire::command::{FieldTexts, UsualSend};
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::Check;

/// Small, so that the limit is met.
const MAX_FRAME_LEN: usize = 4096;

pub(crate) fn run(data: &[u8]) {
    let mut stream = Bytes::copy_from_slice(data);
    loop {
        match frame::check(&stream, MAX_FRAME_LEN) {
            Ok(Check::Whole { len }) => {
                assert!((8..=MAX_FRAME_LEN).contains(&len) && len <= stream.len());
                let whole = stream.split_to(len);
                let mut texts = FieldTexts::default();
                let usual = UsualSend::read_with_texts(&whole, &mut texts);
                let Ok(command) = frame::parse(whole.clone()) else {
                    assert!(usual.is_none());
                    return;
                };
                if let Some(usual) = usual {
                    assert_eq!((usual.id, &usual.body), (command.id(), &command.body));
                    let header = SendMessageRequest::decode_v2(&command.ext);
                    assert_eq!(Ok(usual.header()), header);
                    let mut fields = Vec::from_iter(command.ext.iter());
                    fields.sort_unstable();
                    assert_eq!(usual.ext_fields(&texts)[..], fields);
                }
                assert!(command.body.len() <= len - 8);
                let _ = SendMessageRequest::decode_for(command.code, &command.ext);
                let _ = SendMessageRequest::decode_v2(&command.ext);
                let _ = command.header::<PullMessageRequest<'_>>();
                let _ = command.header::<RegisterBrokerRequest<'_>>();
                let again = frame::parse(command.to_frame()).expect("what was read can be written");
                assert_eq!((&again.ext, &again.body), (&command.ext, &command.body));
            }
            Ok(Check::Incomplete { need }) => {
                assert!(need > stream.len() && need <= MAX_FRAME_LEN);
                return;
            }
            Err(_) => return,
        }
    }
}
