//! Administration (`AdminBrokerProcessor` of RocketMQ 4.9.8): settings, progress of groups, statistics, clean-ups, whole
//! tables for slaves, calls passed on to clients. Requests about topics, groups, offsets and the like are in the folders
//! of these names.

pub(crate) mod backup;
mod cleaning;
mod config;
mod consumption;
mod own;
mod relay;
mod runtime;
mod tables;
mod time_span;

pub use cleaning::{expired_log, expired_queues, unused_topics};
pub use config::{get as get_config, update as update_config};
pub use consumption::{consume_stats, correction_offsets, stats_of_all_groups, topic_stats};
pub use own::{damaged_records, held_pulls, mixed_subscriptions, queue_locks};
pub use relay::{consume_directly, running_info};
pub use runtime::runtime_info;
pub use tables::{all_delay_offsets, all_offsets, all_topics, system_topics};
pub use time_span::time_span;
