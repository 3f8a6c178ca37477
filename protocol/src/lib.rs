//! The RocketMQ 4.x remoting protocol as pure functions: frames, headers, bodies, messages, properties and ids. Uses
//! no sockets and no async runtime.
//!
//! To read the code, begin with `frame`, which finds frames in bytes. Continue with `command` (the two encodings
//! of headers), `ext_fields` (how header fields are stored) and `header` (typed headers).
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod acl_signature;
#[doc(hidden)]
pub mod batch;
pub mod body;
#[doc(hidden)]
pub mod byte_str;
pub mod code;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod compression;
#[doc(hidden)]
pub mod crc;
#[doc(hidden)]
pub mod delay_level;
#[doc(hidden)]
pub mod ext_fields;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod hash;
#[doc(hidden)]
pub mod header;
#[doc(hidden)]
pub mod hex;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod language;
#[doc(hidden)]
pub mod message;
#[doc(hidden)]
pub mod message_id;
#[doc(hidden)]
pub mod name;
pub mod perm;
#[doc(hidden)]
pub mod properties;
pub mod refusal;
#[doc(hidden)]
pub mod subscription;
#[doc(hidden)]
pub mod sys_flag;
#[doc(hidden)]
pub mod time_zone;
#[doc(hidden)]
pub mod timer;
#[doc(hidden)]
pub mod unique_key;
#[doc(hidden)]
pub mod version;

pub use byte_str::ByteStr;
pub use command::{Command, SerializeType};
#[doc(hidden)]
pub use command::{RequestId, encode_answer_head, encode_request_head};
pub use compression::{CompressionError, CompressionType};
pub use ext_fields::ExtFields;
pub use frame::FrameError;
#[doc(hidden)]
pub use header::{FieldSink, Header, HeaderError, NoHeader};
pub use language::Language;
pub use message::MessageView;
pub use message_id::{MessageIdError, OffsetId};
pub use name::ClientNameError;
pub use properties::Properties;
