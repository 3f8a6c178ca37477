//! Administration (`AdminBrokerProcessor` of RocketMQ 4.9.8): settings, progress of groups, statistics, clean-ups, whole
//! tables for slaves, calls passed on to clients. Requests about topics, groups, offsets and the like are in the files
//! of these names beside this folder.

pub(crate) mod backup;
mod cleaning;
mod config;
mod consumption;
mod lags;
mod own;
mod relay;
mod runtime;
mod tables;
mod time_span;
mod usage;

pub(crate) use cleaning::{expired_log, expired_queues, unused_topics};
pub(crate) use config::{get as get_config, update as update_config};
pub(crate) use consumption::{consume_stats, correction_offsets, stats_of_all_groups, topic_stats};
pub(crate) use lags::group_lags;
pub(crate) use own::{damaged_records, held_pulls, mixed_subscriptions, queue_locks};
pub(crate) use relay::{consume_directly, running_info};
pub(crate) use runtime::runtime_info;
pub(crate) use tables::{all_delay_offsets, all_offsets, all_topics, system_topics};
pub(crate) use time_span::time_span;
pub(crate) use usage::topic_usage;
