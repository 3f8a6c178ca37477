//! Handlers of admin requests (`AdminBrokerProcessor` of RocketMQ 4.9.8). Requests that change topics, groups or
//! offsets are handled in the parent module.

pub(crate) mod backup;
mod cleaning;
mod config;
mod consumption;
mod diagnostics;
mod lags;
mod relay;
mod runtime;
mod tables;
mod time_span;
mod usage;

pub(crate) use cleaning::{clean_expired_queues, clean_unused_topics, delete_expired_commit_log};
pub(crate) use config::{get as get_config, update as update_config};
pub(crate) use consumption::{consume_stats, correction_offsets, stats_of_all_groups, topic_stats};
pub(crate) use diagnostics::{damaged_records, held_pulls, mixed_subscriptions, queue_locks};
pub(crate) use lags::group_lags;
pub(crate) use relay::{consume_directly, running_info};
pub(crate) use runtime::runtime_info;
pub(crate) use tables::{all_delay_offsets, all_offsets, all_topics, system_topics};
pub(crate) use time_span::time_span;
pub(crate) use usage::topic_usage;
