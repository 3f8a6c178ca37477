//! Re-exports for mini-MQ's own tools and servers. They are not part of the public API, and may change in any release.

pub use minimq_remoting::internal::{CatalogClient, Draft};

pub use crate::admin::catalog::catalog_client;
pub use crate::admin::config::{key_origins, set_cluster_key};
pub use crate::admin::deployed::retry_while_compiling;
pub use crate::admin::locate::{FilterTrial, locate_at, take_message, try_attached_filter};
pub use crate::admin::store_hosts::registered_broker_of;
pub use crate::admin::usage::{clients, group_lags, topic_usage};
pub use crate::client::builder_inside_server;
pub use crate::connection::dialling::WRONG_BROKER;
pub use crate::error::LONE_NAME_SERVER;
pub use crate::producer::MessageCopy;
