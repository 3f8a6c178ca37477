//! Sending, consuming and reading the messages of a topic.

pub(crate) mod consume;
pub(crate) mod files;
pub(crate) mod last;
pub(crate) mod send;
pub(crate) mod send_input;
pub(crate) mod send_pipeline;
pub(crate) mod send_speed;
pub(crate) mod tail;
