//! The broker's state about its connected clients (`ClientManageProcessor` of RocketMQ 4.9.8).

mod contest;
mod filter_servers;
mod filters_in_use;
mod mismatches;
mod notices;
mod pending_requests;
mod readers;
mod registry;
mod saved_filters;
mod subscription;

pub(crate) use contest::Contest;
pub(crate) use filter_servers::FilterServerRegistry;
pub(crate) use filters_in_use::FilterUser;
pub(crate) use notices::Notices;
pub(crate) use pending_requests::{Admission, PendingRequests};
pub(crate) use readers::{CarriedFilter, Reader, Receive};
pub(crate) use registry::Membership;
pub(crate) use registry::{ClientRegistry, Member};
pub(crate) use saved_filters::mixed_filters_file;
pub(crate) use subscription::Subscription;
pub(crate) use subscription::{check_expression_type, compile_request_filter};
