//! The RocketMQ 4.x remoting protocol as pure functions: frames, headers, bodies, messages, properties and ids. Uses
//! no sockets and no async runtime.
//!
//! To read the code, begin with `wire/frame`, which finds frames in bytes. Continue with `wire/command` (the two
//! encodings of headers), `wire/ext_fields` (how header fields are stored) and `header` (typed headers).
//!
//! JSON bodies are declared with the macro `body!`, as in `pub struct TopicList: Fastjson, large { .. }`. The word
//! after the colon is the *flavour* in which the body is sent: `Standard` JSON, or the dialect of `Fastjson`,
//! RocketMQ's JSON library. `large` raises the size limit for reading the body.
//!
//! A number in parentheses after a request's name is its code. "4.x" and "5.x" are releases of Apache RocketMQ. Several
//! modules use these terms:
//! - A *command* is a request or an answer. A *frame* is one command on the wire: a *length field*, a *header word*
//!   (the header's encoding and length), the header and the body.
//! - The *ext fields*, often just called header fields, are the key-value pairs in a command's header. The *remark* is
//!   the header's free text, usually an error message.
//! - A command's *arena* is a side buffer for header text that is not literally in the frame.
//! - A *record* is a message as it is stored in the commit log. Its *flag word* is RocketMQ's `sysFlag`, its *store
//!   time* is when the broker stored it, and its *seal* is a checksum of the whole record at the end of its properties.
//! - A message has two ids. Its producer assigns the *unique key*. Its broker assigns the *offset id*, which encodes
//!   the broker's address and the record's log offset.
//! - A *half message* belongs to a transaction that is not committed yet. A *timed message* waits for the time that its
//!   producer has requested, and can be *recalled* (cancelled) until then.
//! - A *delay level* is a number that selects one of the broker's fixed delays.
//! - A *retry topic*, whose name begins with `%RETRY%`, holds the failed messages that a group is to get again.
//! - *POP* is RocketMQ's name for receive mode.
//! - An *account* is an identity that signs requests: one listed in `plain_acl.yml`, or a user of RocketMQ 5.x's kind.
//! - An *attribute* is a key-value setting of a topic, a group or an account, such as `dedup.window`.
//! - An operator *deploys* a filter, a WebAssembly module, under a name and version. An *attachment* applies such a
//!   filter, or an expression, to the messages that one group gets from one topic.
//! - The *archive* is the bucket or folder to which a broker copies the messages that must outlive its commit log.
//! - An *epoch* is the numbered term of one master. A *standby* is the copy of a broker set at a second site. When the
//!   standby takes over, the original site is *fenced*: it serves only administrators.
//! - A broker's *runtime table* is its key-value answer to `GET_BROKER_RUNTIME_INFO`. The header field `bname` is the
//!   name of the broker set for which a request is meant.
//! - An *inner address* is the real address of a server behind a gateway.
//! - In RocketMQ's *unit mode*, a deployment is partitioned into named *units*.
//!
//! In `catalog/`:
//! - An *entry* is one key of the catalog with its value, such as the settings of a topic.
//! - The catalog's *revision* is a number that rises with each change.
//! - A *tombstone* is an entry that tells all broker sets to delete a topic.
//! - The *leader* is the name server that leads the Raft group.
//! - A broker *follows* the catalog when it keeps a local copy and applies the entries.
#![forbid(unsafe_code)]

pub mod body;
pub mod catalog;
#[warn(missing_docs)]
pub mod code;
pub mod filter;
pub mod gateway;
pub mod header;
pub mod hex;
pub mod json;
pub mod message;
pub mod name;
#[warn(missing_docs)]
pub mod perm;
#[warn(missing_docs)]
pub mod refusal;
pub mod remark;
pub mod replication;
pub mod report;
pub mod settings;
pub mod text;
pub mod time_zone;
pub mod wire;

pub use header::{FieldSink, Header, HeaderError, NoHeader};
pub use message::MessageView;
pub use message::compression::{CompressionError, CompressionType};
pub use message::id::{MessageIdError, OffsetId};
pub use message::properties::Properties;
pub use name::ClientNameError;
pub use wire::byte_str::ByteStr;
pub use wire::command::{
    Command, RequestId, SerializeType, encode_answer_head, encode_request_head,
};
pub use wire::ext_fields::ExtFields;
pub use wire::frame::FrameError;
pub use wire::language::Language;
