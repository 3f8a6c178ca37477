//! What is stored when a dead letter is moved to the end of its queue, so that its old log file can be deleted.

use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::PropertiesBuf;

use crate::change::Change;
use crate::origin::Origin;

/// The id of the queue in which a dead-letter topic has its letters.
pub const LETTER_QUEUE_ID: i32 = 0;

/// The broker's own reader of dead-letter queues. Each letter below its offset has been moved, or is no longer needed.
pub const LETTER_MOVER_GROUP: &str = "CID_RMQ_SYS_MINIMQ_MOVED";

const FIRST_STORE_MS: &str = "FIRST_STORE_MS";
const FIRST_OFFSET_ID: &str = "FIRST_OFFSET_ID";

impl Change {
    /// The log need no longer keep the letters of `topic` below the queue offset `next`.
    pub fn letters_moved(topic: &str, next: i64) -> Self {
        Self::Offsets {
            group: LETTER_MOVER_GROUP.into(),
            topic: topic.to_owned(),
            queues: vec![(LETTER_QUEUE_ID, next)],
        }
    }
}

/// When and where a message became a dead letter. The copy that a move stores has both in its properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstStored {
    pub at_ms: i64,
    pub offset_id: OffsetId,
}

impl FirstStored {
    pub fn of<B: AsRef<[u8]>>(letter: &MessageView<B>) -> Self {
        let recorded = || {
            let properties = letter.properties();
            Some(Self {
                at_ms: properties.get(FIRST_STORE_MS)?.parse().ok()?,
                offset_id: properties.get(FIRST_OFFSET_ID)?.parse().ok()?,
            })
        };
        // Any other record may have inherited the properties, as when a replayed letter fails again.
        let recorded = moved_from(letter).and_then(|_| recorded());
        recorded.unwrap_or(Self {
            at_ms: letter.store_timestamp(),
            offset_id: letter.message_id(),
        })
    }
}

/// For the copy of a moved letter: the queue offset of the record that it replaces.
pub fn moved_from<B: AsRef<[u8]>>(letter: &MessageView<B>) -> Option<i64> {
    match Origin::of(letter)? {
        Origin::MovedLetter(offset) => Some(offset),
        _ => None,
    }
}

/// The properties for the copy of a letter. They lack [`FirstStored`] unless `fits` accepts their length with it.
pub fn properties_of_moved_letter(
    letter: &MessageView,
    fits: impl FnOnce(usize) -> bool,
) -> PropertiesBuf {
    let own_properties = || {
        let mut properties = PropertiesBuf::new();
        properties.extend(letter.properties(), |name| {
            ![FIRST_STORE_MS, FIRST_OFFSET_ID].contains(&name)
        });
        properties
    };
    let first = FirstStored::of(letter);
    let mut properties = own_properties();
    properties.push(FIRST_STORE_MS, &first.at_ms.to_string());
    properties.push(FIRST_OFFSET_ID, &first.offset_id.to_string());
    if fits(properties.as_str().len()) {
        properties
    } else {
        own_properties()
    }
}
