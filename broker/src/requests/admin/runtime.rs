//! The broker's runtime stats as a key-value table, which `mqadmin brokerStatus` shows (`AdminBrokerProcessor` of
//! RocketMQ 4.9.8).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_protocol::body::KvTable;
use minimq_protocol::header::{CLOCK_STAT, MINIMQ_VERSION};
use minimq_protocol::message::dedup::SHORT_WINDOW;
use minimq_protocol::report::health::{IS_LONE_NODE, LOG_IN_DOUBT, NEEDS_NO_SLAVE};
use minimq_protocol::report::usage::{DELETES_EARLY, DISK_ROOM, LOG_HOURS, LOG_RATE};
use minimq_protocol::wire::version;
use minimq_protocol::{Command, name};
use minimq_store::io::Space;

use super::super::context::{Handled, success};
use crate::config::WhenAlone;
use crate::ha::epochs_of;
use crate::requests::outgoing::epoch_history;
use crate::services::Broker;
use crate::statistics::Rate;

/// RocketMQ 4.9.8 reports the free buffers of a pool. mini-MQ has no pool, and reports that there are always enough.
const FREE_POOL_BUFFERS: i32 = i32::MAX;

pub(crate) fn runtime_info(broker: &Arc<Broker>, request: &Command) -> Handled {
    let mut table = StatsTable::default();
    table.add_broker_state(broker);
    table.add_throughput(broker);
    // Tools learn of a hung disk from this answer, so it must not wait for that disk.
    if !broker.replication.disk_hangs() {
        table.add_store_stats(broker);
        table.add_disk_usage(broker);
        table.add_log_growth(broker);
    }
    table.add_thread_pool_queues(broker);
    table.add_send_and_store_counters(broker);
    if request.ext.contains(epoch_history::KEY) {
        let epochs = epochs_of(&broker.store);
        table.put(epoch_history::KEY, epoch_history::encode(&epochs));
    }
    Ok(success(request).with_body(KvTable { table: table.0 }.to_wire()))
}

/// How long a group's lost messages are reported after its last loss.
const LOSS_REPORT_PERIOD_MS: i64 = 24 * 3_600_000;

/// The log's growth is averaged over at least this time, so that its first messages do not give a huge rate.
const MIN_LOG_AGE_MS: i64 = 60_000;

#[derive(Default)]
struct StatsTable(BTreeMap<String, String>);

impl StatsTable {
    fn put(&mut self, key: impl Into<String>, value: impl ToString) {
        self.0.insert(key.into(), value.to_string());
    }

    fn add_broker_state(&mut self, broker: &Broker) {
        self.put("bootTimestamp", broker.started_ms);
        self.put(CLOCK_STAT, broker.clock.now_ms());
        let seconds = (broker.clock.now_ms() - broker.started_ms).max(0) / 1000;
        let days = seconds / 86_400;
        let hours = seconds / 3600 % 24;
        let minutes = seconds / 60 % 60;
        let seconds = seconds % 60;
        self.put(
            "runtime",
            format!("[ {days} days, {hours} hours, {minutes} minutes, {seconds} seconds ]"),
        );
        self.put("brokerVersion", version::CURRENT);
        self.put("brokerVersionDesc", version::name(version::CURRENT));
        self.put(MINIMQ_VERSION, env!("CARGO_PKG_VERSION"));
        let accepts_from_ms = broker
            .config
            .get()
            .broker
            .start_accept_send_request_time_stamp;
        self.put("startAcceptSendRequestTimeStamp", accepts_from_ms);
        // The tools of RocketMQ 5.x show this key.
        self.put("brokerActive", !broker.config.get().is_slave());
        // Tell tools that this master acknowledges sends even without a slave.
        if WhenAlone::of(&broker.config) == WhenAlone::Succeeds
            && broker.config.get().store.min_in_sync_replicas == 1
        {
            self.put(NEEDS_NO_SLAVE, true);
            if broker.role.is_lone_node() {
                self.put(IS_LONE_NODE, true);
            }
        }
        for window in broker.sends.dedup.stats() {
            if window.is_loaded && window.covered_s < window.configured_s {
                self.put(format!("{SHORT_WINDOW}{}", window.topic), window.covered_s);
            }
        }
        for (key, count) in broker.transactions.stuck.lock().figures() {
            self.put(key, count);
        }
        for loss in broker.positions.losses.list() {
            if broker.clock.now_ms() - loss.last_ms < LOSS_REPORT_PERIOD_MS {
                self.put(loss.key(), loss.messages);
            }
        }
        for (key, value) in broker.node_fields() {
            self.put(key, value);
        }
        for (key, value) in broker.check_health().to_fields() {
            self.put(key, value);
        }
    }

    fn add_throughput(&mut self, broker: &Broker) {
        let counters = broker.store.log_store().counters();
        let put_count = counters.appended_messages.load(Ordering::Relaxed);
        let bytes = counters.appended_bytes.load(Ordering::Relaxed);
        let stats = &broker.stats.store;
        self.put("putMessageTimesTotal", put_count.max(1));
        self.put(
            "putMessageFailedTimes",
            counters.refused_messages.load(Ordering::Relaxed),
        );
        self.put("putMessageSizeTotal", bytes);
        self.put(
            "putMessageAverageSize",
            format!("{:?}", bytes as f64 / put_count.max(1) as f64),
        );
        self.put("putMessageEntireTimeMax", stats.put_longest_ms());
        self.put("getMessageEntireTimeMax", stats.get_longest_ms());
        let distribution = stats.put_distribution();
        self.put(
            "putMessageDistributeTime",
            distribution.as_deref().unwrap_or("null"),
        );
        for (key, quantile) in [("putLatency99", 0.99), ("putLatency999", 0.999)] {
            self.put(key, format!("{:.2}", stats.put_latency_ms(quantile)));
        }
        for (key, rate) in [
            ("putTps", Rate::Put),
            ("getFoundTps", Rate::Found),
            ("getMissTps", Rate::Missed),
            ("getTotalTps", Rate::Gets),
            ("getTransferedTps", Rate::Given),
            // RocketMQ 5.x spells the key like this.
            ("getTransferredTps", Rate::Given),
        ] {
            self.put(key, stats.rates(rate));
        }
        for (what, totals) in [
            ("msgPutTotal", stats.put_totals(put_count)),
            ("msgGetTotal", stats.given_totals()),
        ] {
            self.put(format!("{what}YesterdayMorning"), totals.yesterday);
            self.put(format!("{what}TodayMorning"), totals.today);
            self.put(format!("{what}TodayNow"), totals.now);
        }
    }

    fn add_store_stats(&mut self, broker: &Broker) {
        let store = &broker.store;
        let log = store.log();
        self.put("dispatchMaxBuffer", 0);
        self.put("dispatchBehindBytes", store.dispatch_behind_bytes());
        self.put(
            "pageCacheLockTimeMills",
            store.log_store().append_lock_held_ms(),
        );
        self.put("commitLogMinOffset", log.min_offset());
        self.put("commitLogMaxOffset", log.max_offset());
        if let Some(epochs) = store.log_store().epochs() {
            self.put("commitLogEpoch", epochs.last_epoch(log.max_offset()));
            if !epochs.intact {
                self.put(LOG_IN_DOUBT, true);
            }
        }
        let earliest = store.reader().earliest_time_of_all().ok().flatten();
        self.put("earliestMessageTimeStamp", earliest.unwrap_or(-1));
        self.put("remainTransientStoreBufferNumbs", FREE_POOL_BUFFERS);
        let unflushed = log.max_offset().get() - log.flushed_offset().get();
        self.put("remainHowManyDataToCommit", format_bytes(0));
        self.put(
            "remainHowManyDataToFlush",
            format_bytes(unflushed.max(0) as u64),
        );
        if !broker.config.get().is_slave() {
            self.put("timerWaitingMessages", broker.waiting.waiting_timers());
            self.put("delayWaitingMessages", broker.waiting.waiting_in_levels());
        }
        for (level, offset) in broker.delay.to_wrapper().offset_table {
            let max = store.reader().max_offset(name::SCHEDULE_TOPIC, level - 1);
            self.put(
                format!("scheduleMessageOffset_{level}"),
                format!("{offset},{max}"),
            );
        }
    }

    fn add_disk_usage(&mut self, broker: &Broker) {
        let config = broker.config.get();
        let root = config.store.store_path_root_dir.clone();
        // The ratio is -1 if it is unknown.
        let used_ratio = |path: &Path| {
            let space = broker.store.log_store().disk().space(path).ok();
            space.filter(|space| space.total > 0).map_or(-1.0, |space| {
                let used = space.total.saturating_sub(space.free);
                used as f64 / (used + space.usable).max(1) as f64
            })
        };
        let mut min_ratio = f64::INFINITY;
        for path in config.store.store_path_commit_log.split(',') {
            let path = path.trim();
            let used = used_ratio(Path::new(path));
            min_ratio = min_ratio.min(used);
            self.put(format!("commitLogDiskRatio_{path}"), format!("{used:?}"));
        }
        self.put("commitLogDiskRatio", format!("{min_ratio:?}"));
        self.put("consumeQueueDiskRatio", format!("{:?}", used_ratio(&root)));
        // Tools cannot derive `diskFull` from the ratios, because the threshold is configurable.
        self.put("diskFull", broker.store.log_store().gate().is_disk_full());
        let first_log_folder = config
            .store
            .store_path_commit_log
            .split(',')
            .next()
            .unwrap_or_default();
        if let Ok(space) = broker
            .store
            .log_store()
            .disk()
            .space(Path::new(first_log_folder.trim()))
        {
            self.put("commitLogDirCapacity", format_capacity(space));
        }
    }

    /// Adds the values from which tools estimate how long the free space will last.
    fn add_log_growth(&mut self, broker: &Broker) {
        let (store, config) = (&broker.store, broker.config.get());
        if let Some(room) = store.room_below_disk_limit() {
            self.put(DISK_ROOM, room);
        }
        self.put(DELETES_EARLY, config.store.clean_file_forcibly_enable);
        self.put(LOG_HOURS, config.store.file_reserved_time);
        // Report the higher of two growth rates. The average over the whole log stays meaningful after a restart or in
        // a quiet hour, and the last minute's rate reveals a surge.
        let bytes = store.log().max_offset().get() - store.log().min_offset().get();
        let earliest = store.reader().earliest_time_of_all().ok().flatten();
        let average = earliest.map_or(0.0, |earliest| {
            let age_ms = broker.clock.now_ms().saturating_sub(earliest);
            bytes as f64 * 1000.0 / age_ms.max(MIN_LOG_AGE_MS) as f64
        });
        self.put(
            LOG_RATE,
            average.max(broker.stats.put_bytes_per_second()) as u64,
        );
    }

    /// RocketMQ does not report these counters.
    fn add_send_and_store_counters(&mut self, broker: &Broker) {
        for (name, value) in broker.stats.send.snapshot() {
            self.put(format!("send.{name}"), value);
        }
        for (name, value) in broker.store.log_store().counters().snapshot() {
            self.put(format!("store.{name}"), value);
        }
    }

    /// RocketMQ reports the queues of its thread pools. mini-MQ has no such pools, and reports empty queues.
    fn add_thread_pool_queues(&mut self, broker: &Broker) {
        let config = broker.config.get();
        let broker_config = &config.broker;
        for (pool, capacity) in [
            ("send", broker_config.send_thread_pool_queue_capacity),
            ("pull", broker_config.pull_thread_pool_queue_capacity),
            ("query", broker_config.query_thread_pool_queue_capacity),
        ] {
            self.put(format!("{pool}ThreadPoolQueueSize"), 0);
            self.put(format!("{pool}ThreadPoolQueueCapacity"), capacity);
            self.put(format!("{pool}ThreadPoolQueueHeadWaitTimeMills"), 0);
        }
        self.put("EndTransactionQueueSize", 0);
        self.put(
            "EndTransactionThreadPoolQueueCapacity",
            broker_config.end_transaction_pool_queue_capacity,
        );
    }
}

/// Total and free space of a disk. Space that only root may use does not count as free.
fn format_capacity(space: Space) -> String {
    let total = format_bytes(space.total);
    let free = format_bytes(space.usable);
    format!("Total : {total}, Free : {free}.")
}

fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_reserved_for_root_is_not_reported_as_free() {
        let space = Space {
            total: 100 << 30,
            free: 15 << 30,
            usable: 10 << 30,
        };
        assert_eq!(
            format_capacity(space),
            "Total : 100.0 GiB, Free : 10.0 GiB."
        );
    }

    #[test]
    fn sizes_are_printed_in_their_largest_unit() {
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(1536), "1.5 KiB");
        assert_eq!(format_bytes(3 << 30), "3.0 GiB");
        assert_eq!(format_bytes(u64::MAX), "16.0 EiB");
    }
}
