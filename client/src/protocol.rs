//! Re-exports the wire protocol types that appear in this crate's API, so that an application needs no other mini-MQ
//! crate.
//!
//! [`body`] has the arguments and results of [`Admin`](crate::Admin). [`Command`] and [`code`] are for
//! [raw requests](crate::Admin::raw).
//!
//! ```no_run
//! # async fn close_for_writing(admin: minimq_client::Admin, broker: &str) -> minimq_client::Result<()> {
//! use minimq_client::protocol::{body::TopicConfig, perm};
//!
//! let topic = TopicConfig { topic_name: "orders".into(), perm: perm::READ, ..TopicConfig::default() };
//! admin.create_topic(broker, &topic).await?;
//! # Ok(())
//! # }
//! ```

pub use minimq_protocol::{
    ByteStr, Command, CompressionError, ExtFields, FrameError, Language, MessageIdError, OffsetId,
    body, code, perm,
};
