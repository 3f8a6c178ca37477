//! Write a message filter in Rust.
//!
//! ```
//! use minimq_filter_sdk::{Message, filter};
//!
//! #[filter]
//! fn keep(message: &Message) -> bool {
//!     message.property_i64("SequenceId").is_ok_and(|n| n > 10 && n % 3 == 0)
//! }
//!
//! // The same function in an ordinary test:
//! assert!(keep(&Message::new("TopicA").with_property("SequenceId", "12")));
//! assert!(!keep(&Message::new("TopicA")));
//! ```
//!
//! If the crate is built as a `cdylib` for `wasm32-unknown-unknown`, the function is exported with version 1 of the
//! filter server's ABI. On other targets a test creates the [`Message`]. A filter must be a pure function of the
//! message and its parameters: after a restart or a rebalance messages are filtered again, perhaps by another instance.
//!
//! # Errors
//!
//! A filter that cannot decide returns an error of any type that implements `Display`. Tools and servers show the
//! first 1 KiB of its text, and a test gets the error itself.
//!
//! ```
//! use minimq_filter_sdk::{Message, filter};
//!
//! #[filter]
//! fn keep(message: &Message) -> Result<bool, Box<dyn std::error::Error>> {
//!     let price = message.property("price").ok_or("the order has no price")?;
//!     Ok(price.parse::<f64>()? >= 100.0)
//! }
//!
//! let error = keep(&Message::new("Orders")).unwrap_err();
//! assert_eq!(error.to_string(), "the order has no price");
//! ```
#![no_std]
#![warn(missing_docs)]

extern crate alloc;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

pub use minimq_filter_sdk_macros::{filter, init};

#[doc(hidden)]
pub mod returned;
#[cfg(target_arch = "wasm32")]
#[path = "guest.rs"]
mod source;
#[cfg(not(target_arch = "wasm32"))]
#[path = "native.rs"]
mod source;

pub use source::Message;
#[cfg(target_arch = "wasm32")]
pub use source::report_panics;

/// A message's topic, property or other text: a `&str` with the feature `borrowed-texts`, else a `String`.
#[cfg(feature = "borrowed-texts")]
pub type Text<'m> = &'m str;
/// A message's topic, property or other text: a `&str` with the feature `borrowed-texts`, else a `String`.
#[cfg(not(feature = "borrowed-texts"))]
pub type Text<'m> = String;

/// Owns the strings that a message has lent out as `&str`, so that they live as long as the message.
#[derive(Debug, Default)]
struct Texts(#[cfg(feature = "borrowed-texts")] core::cell::RefCell<Vec<String>>);

impl Texts {
    #[cfg(feature = "borrowed-texts")]
    fn give(&self, text: String) -> Text<'_> {
        let mut texts = self.0.borrow_mut();
        texts.push(text);
        let text = core::ptr::from_ref(texts.last().map_or("", String::as_str));
        // SAFETY: no text is changed or removed while `self` exists. When the list grows, the strings move but their
        // bytes do not.
        unsafe { &*text }
    }

    #[cfg(not(feature = "borrowed-texts"))]
    fn give(&self, text: String) -> Text<'_> {
        text
    }
}

/// The code that the filter returns for an error that has only a text. `Own(n)` is returned as this code minus `n`.
const NO_CODE: i32 = -100;

/// Why a value is not available, or why the filter cannot decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Error {
    /// No such property, parameter or text.
    Absent,
    /// The property is not a number of the requested type.
    NotANumber,
    /// The compressed body is damaged.
    BodyNotDecodable,
    /// The filter server does not support this request.
    Unsupported,
    /// The filter's own error, 1 to 1,000,000. The server shows `Own(7)` as "its own error 7".
    Own(u32),
}

impl Error {
    #[cfg_attr(not(target_arch = "wasm32"), allow(dead_code))]
    fn from_code(code: i32) -> Self {
        match code {
            -1 => Self::Absent,
            -3 => Self::NotANumber,
            -5 => Self::BodyNotDecodable,
            _ => Self::Unsupported,
        }
    }

    fn code(self) -> i32 {
        match self {
            Self::Absent => -1,
            Self::NotANumber => -3,
            Self::Unsupported => -4,
            Self::BodyNotDecodable => -5,
            Self::Own(own) => NO_CODE - own.clamp(1, 1_000_000) as i32,
        }
    }

    /// The error as a fixed text, because formatting code would make every module larger.
    fn summary(self) -> &'static str {
        match self {
            Self::Absent => "no such property or parameter",
            Self::NotANumber => "the property or parameter is not a number",
            Self::BodyNotDecodable => "the body does not decode",
            Self::Unsupported => "the filter server does not know this question",
            Self::Own(_) => "the filter's error",
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own(own) => write!(f, "{} {own}", self.summary()),
            _ => f.write_str(self.summary()),
        }
    }
}

impl core::error::Error for Error {}

/// A filter function's result that converts to a return code of the ABI. [`filter`] also accepts a `Result` with any
/// `Display` error.
pub trait Verdict {
    /// The number that the ABI defines: 1 keeps the message, 0 drops it, a negative one is an error.
    fn answer(self) -> i32;
}

impl Verdict for bool {
    fn answer(self) -> i32 {
        i32::from(self)
    }
}

impl Verdict for Result<bool, Error> {
    fn answer(self) -> i32 {
        match self {
            Ok(keep) => i32::from(keep),
            Err(own @ Error::Own(_)) => own.code(),
            Err(error) => {
                source::report_error(error.summary());
                error.code()
            }
        }
    }
}

/// The level of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Something is wrong.
    Error,
    /// Something may be wrong.
    Warn,
    /// For information.
    Info,
    /// For debugging.
    Debug,
}

// The numbers (*selectors*) by which a filter asks the server for each text of a message, in ABI 1.
const TOPIC: i32 = 0;
const GROUP: i32 = 1;
const TAGS: i32 = 2;
const KEYS: i32 = 3;
const MESSAGE_ID: i32 = 4;
const BORN_HOST: i32 = 5;
const STORE_HOST: i32 = 6;
const OFFSET_MESSAGE_ID: i32 = 7;
const CLASS_NAME: i32 = 8;

macro_rules! texts {
    ($($(#[$doc:meta])* $name:ident: $selector:ident,)*) => {
        impl Message {
            $($(#[$doc])*
            pub fn $name(&self) -> Option<Text<'_>> {
                self.text($selector).ok().map(|text| self.texts.give(text))
            })*
        }
    };
}

texts! {
    /// The message's topic.
    topic: TOPIC,
    /// The consumer group this filter serves.
    group: GROUP,
    /// The message's tags.
    tags: TAGS,
    /// The message's keys, separated by blanks.
    keys: KEYS,
    /// The id that clients show: the one that the producer gave the message, or else the offset message id.
    message_id: MESSAGE_ID,
    /// `ip:port` of the producer.
    born_host: BORN_HOST,
    /// `ip:port` of the broker that stored it.
    store_host: STORE_HOST,
    /// The message id that the broker assigned.
    offset_message_id: OFFSET_MESSAGE_ID,
    /// The class name of the subscription, or `NAME@VERSION` of a deployed filter.
    class_name: CLASS_NAME,
}

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident: $selector:literal,)*) => {
        impl Message {
            $($(#[$doc])*
            pub fn $name(&self) -> i64 {
                self.number($selector).unwrap_or_default()
            })*
        }
    };
}

numbers! {
    /// Queue of the topic.
    queue_id: 0,
    /// Position in the queue.
    queue_offset: 1,
    /// Position in the commit log, in bytes.
    physical_offset: 2,
    /// When the producer made it, ms since 1970.
    born_timestamp: 3,
    /// When the broker stored it, ms since 1970.
    store_timestamp: 4,
    /// The application's flag.
    flag: 5,
    /// RocketMQ's flag word as stored.
    sys_flag: 6,
    /// Failed deliveries so far.
    reconsume_times: 7,
    /// Bytes of the body as stored, perhaps compressed.
    stored_body_len: 9,
    /// Checksum of the stored body.
    body_crc: 10,
    /// Offset of the half message of a transaction.
    prepared_offset: 11,
    /// Bytes of the whole record.
    record_size: 12,
}

impl Message {
    /// A property's text.
    pub fn property(&self, name: &str) -> Option<Text<'_>> {
        self.property_text(name).map(|text| self.texts.give(text))
    }

    /// A parameter of the deployed filter, as `mqadmin filter attach --param NAME=VALUE` has set it.
    pub fn parameter(&self, name: &str) -> Option<Text<'_>> {
        self.parameter_text(name).map(|text| self.texts.give(text))
    }

    /// Bytes of the body, decompressed.
    pub fn body_len(&self) -> Result<usize, Error> {
        let selector = 8;
        self.number(selector).map(|length| length as usize)
    }

    /// The whole decompressed body. [`Message::read_body`] returns a part of it.
    pub fn body(&self) -> Result<Vec<u8>, Error> {
        let mut body = alloc::vec![0; self.body_len()?];
        let length = self.read_body(0, &mut body)?;
        body.truncate(length);
        Ok(body)
    }

    /// The names of all properties, including those that RocketMQ sets.
    pub fn property_names(&self) -> impl Iterator<Item = String> + '_ {
        (0..).map_while(|index| self.property_name(index))
    }
}
