//! The broker's state about its connected clients (`ClientManageProcessor` of RocketMQ 4.9.8).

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
