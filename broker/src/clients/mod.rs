//! The broker's state about its connected clients (`ClientManageProcessor` of RocketMQ 4.9.8).
//!
//! - `registry`: the producers and consumer group members, known from their heartbeats.
//! - `subscription`: a group's subscription to a topic, with its compiled filter expression.
//! - `notices`: the groups whose members must be notified of a membership change.
//! - `pending_requests`: the memory limit for requests that wait at the broker, such as long polls.
//! - `filter_servers`: the connected filter servers, separate processes that filter messages for consumers.

mod filter_servers;
mod notices;
mod pending_requests;
mod registry;
mod subscription;

pub(crate) use filter_servers::FilterServerRegistry;
pub use notices::Notices;
pub(crate) use pending_requests::{Admission, PendingRequests};
pub use registry::{ClientRegistry, GroupView, Member};
pub(crate) use registry::{MemberTopic, Membership};
pub use subscription::Subscription;
pub(crate) use subscription::{check_expression_type, compile_request_filter};
