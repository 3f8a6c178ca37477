//! Uses a cluster as an application does, through each interface. A driver performs a [`Task`], which counts and
//! measures in the same way for all.

mod http;
mod java;
mod posting;
mod rust;
mod sqs;
mod task;
mod tool;

pub(crate) use self::http::Http;
pub(crate) use self::java::{Java, JavaClient};
pub(crate) use self::rust::RustClient;
pub(crate) use self::sqs::Sqs;
pub(crate) use self::task::{Driver, Limit, Task};
pub(crate) use self::tool::Tool;
