//! Reads tables from their files at a start, and exports them from time to time and at a stop.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_common::atomic_file::AtomicFileError;
use minimq_common::user_text;
use minimq_protocol::body::{
    ConsumerOffsetWrapper, DataVersion, DelayOffsetWrapper, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::json::Flavour::Fastjson;

use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::journal::{Journal, StoreLog};
use crate::subscription_group::system_groups;
use crate::table::{Entries, Item, Table};
use crate::topic::system_topics;

use super::exports::{DELAYS, Exports, GROUPS, OFFSETS, TOPICS};
use super::file::read;
use super::legacy;

/// Exporting a table takes at most this fraction of the time.
const REST: u32 = 20;
/// How many of the items that a file removes are logged.
const NAMED: usize = 20;

/// Replaces each table whose file somebody else has written, and all of them if the log has no journal.
pub(crate) fn take_files(
    journal: &Journal<StoreLog>,
    keys: &BrokerConfig,
    now_ms: i64,
) -> Result<(), AtomicFileError> {
    let (exports, tables) = (&journal.log().exports, journal.tables());
    // The files of an earlier release lag behind the log if it was the slave of a master with a journal.
    if !exports.has_list()
        && journal
            .last_record()
            .is_some_and(|at| journal.log().is_in_last_epoch(at))
    {
        return Ok(());
    }
    let has_journal = journal.is_source();
    for name in [TOPICS, GROUPS, OFFSETS, DELAYS] {
        if has_journal && !exports.is_foreign(name)? {
            continue;
        }
        let path = exports.path(name);
        if has_journal && !replaces_table(name, &path, exports, keys) {
            continue;
        }
        journal.replace_tables(|| {
            match name {
                TOPICS => take_table(exports, name, &tables.topics, system_topics(keys), now_ms)?,
                GROUPS => take_table(exports, name, &tables.groups, system_groups(), now_ms)?,
                OFFSETS => tables.replace_offsets(
                    read(&path, ConsumerOffsetWrapper::from_json)?.unwrap_or_default(),
                ),
                _ => tables
                    .delay
                    .replace(read(&path, DelayOffsetWrapper::from_json)?.unwrap_or_default()),
            }
            Ok::<(), AtomicFileError>(())
        })?;
    }
    Ok(())
}

/// Whether a file that somebody else has written counts for more than the journal. Logs what becomes of it.
fn replaces_table(name: &str, path: &Path, exports: &Exports, keys: &BrokerConfig) -> bool {
    let is_elected = keys.store.enable_controller_mode;
    let is_slave = keys.is_slave() && !is_elected && exports.has_list();
    let Some(why) = damage(name, path)
        .or_else(|| is_slave.then(|| "a slave has the tables of its master".to_owned()))
    else {
        let unless = if is_elected {
            ", unless this broker becomes a slave"
        } else {
            ""
        };
        tracing::warn!(path = %path.display(), "the file is not as this broker exported it: its content replaces the table{unless}");
        return true;
    };
    let aside = path.with_extension("json.refused");
    let _ = std::fs::copy(path, &aside);
    tracing::error!(path = %path.display(), "the file is not used ({why}): the table comes from the journal, and the file is kept as {}", aside.display());
    false
}

/// Why a file that is there is not valid. Its backup is older than the journal.
fn damage(name: &str, path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    let json = user_text::decode(&bytes);
    let (table, error) = match name {
        TOPICS => ("topicConfigTable", TopicConfig::read(&json).err()),
        GROUPS => (
            "subscriptionGroupTable",
            SubscriptionGroupConfig::read(&json).err(),
        ),
        OFFSETS => ("offsetTable", ConsumerOffsetWrapper::from_json(&json).err()),
        _ => ("offsetTable", DelayOffsetWrapper::from_json(&json).err()),
    };
    let lacks_table = || memchr::memmem::find(&json, format!("\"{table}\"").as_bytes()).is_none();
    error
        .map(|error| error.to_string())
        .or_else(|| lacks_table().then(|| format!("it has no {table}")))
}

fn take_table<V: Item>(
    exports: &Exports,
    name: &str,
    table: &Table<V>,
    always: impl IntoIterator<Item = V>,
    now_ms: i64,
) -> Result<(), AtomicFileError> {
    let path = exports.path(name);
    let named = |item: V| (item.name().to_owned(), item.into());
    let mut items: Entries<V> = always.into_iter().map(named).collect();
    let version = read(&path, V::read)?.map(|(version, saved)| {
        items.extend(saved);
        version
    });
    let first = DataVersion {
        counter: 0,
        timestamp: now_ms,
    };
    let version = legacy::replay::<V>(&path, version, &mut items)?.unwrap_or(first);
    for (name, entry) in &mut items {
        for why in V::remove_unsupported(&mut entry.extras) {
            tracing::warn!(path = %path.display(), "{name} loses an attribute: {why}");
        }
    }
    let known = table.snapshot().1;
    let gone: Vec<&str> = known
        .iter()
        .map(|item| item.name())
        .filter(|name| !items.contains_key(*name))
        .collect();
    if !gone.is_empty() {
        let some = gone[..gone.len().min(NAMED)].join(", ");
        tracing::warn!(path = %path.display(), "the file lacks {} items of the journal, which are removed: {some}", gone.len());
    }
    table.replace(version, items);
    Ok(())
}

/// When a file is exported next, and the version of its table at the last export.
#[derive(Clone, Copy)]
struct Schedule {
    name: &'static str,
    rested: Instant,
    last: Instant,
    exported: Option<DataVersion>,
}

impl Broker {
    /// Exports the tables that have changed, until the broker stops.
    pub(crate) async fn export_periodically(self: Arc<Self>) {
        let now = Instant::now();
        let mut files = [TOPICS, GROUPS, OFFSETS, DELAYS].map(|name| Schedule {
            name,
            rested: now,
            last: now,
            exported: None,
        });
        loop {
            let first = files.iter().map(|file| self.next_export(file)).min();
            tokio::select! {
                () = self.stopping.cancelled() => return,
                () = self.settings_changed.notified() => continue,
                () = tokio::time::sleep_until(first.unwrap_or(now).into()) => {}
            }
            let broker = self.clone();
            let exporting = tokio::task::spawn_blocking(move || {
                files.iter_mut().for_each(|file| broker.export_if_due(file));
                broker.save_filters();
                files
            });
            match exporting.await {
                Ok(later) => files = later,
                Err(error) => return tracing::error!(%error, "the tables are no longer exported"),
            }
        }
    }

    fn next_export(&self, file: &Schedule) -> Instant {
        let keys = self.config.get();
        let period = match file.name {
            DELAYS => keys.store.flush_delay_offset_interval,
            _ => keys.broker.flush_consumer_offset_interval,
        };
        file.rested
            .max(file.last + Duration::from_millis(period.max(100) as u64))
    }

    fn export_if_due(&self, file: &mut Schedule) {
        let begun = Instant::now();
        if self.next_export(file) > begun {
            return;
        }
        let counted = |counter| DataVersion {
            counter,
            timestamp: 0,
        };
        let version = Some(match file.name {
            TOPICS => self.topics.version(),
            GROUPS => self.groups.version(),
            OFFSETS => counted(self.offsets.changes()),
            _ => counted(self.delay.to_wrapper().offset_table.values().sum()),
        });
        if file.exported != version && self.export(file.name) {
            file.exported = version;
        }
        (file.last, file.rested) = (begun, begun + begun.elapsed() * REST);
    }

    /// Writes a file. A failure is logged.
    fn export(&self, name: &'static str) -> bool {
        // A repair needs the files as they were before the gap was found.
        if self.journal.gap().is_some() {
            return false;
        }
        let content = || {
            let content = match name {
                TOPICS => self.topics.to_body().to_json_pretty(Fastjson),
                GROUPS => self.groups.to_body().to_json_pretty(Fastjson),
                OFFSETS => self.offsets.to_wrapper().to_json_pretty(Fastjson),
                _ => self.delay.to_wrapper().to_json_pretty(Fastjson),
            };
            // RocketMQ would trust a progress whose messages a power cut has removed. The store logs a failed sync.
            if matches!(name, OFFSETS | DELAYS) {
                let _ = self.store.log_store().flush();
            }
            content
        };
        let written = self.journal.log().exports.write(name, content);
        written
            .inspect_err(|error| tracing::error!(%error, "cannot save"))
            .is_ok()
    }

    /// Exports everything, for a stop.
    pub(crate) fn export_all(&self) {
        for name in [TOPICS, GROUPS, OFFSETS, DELAYS] {
            self.export(name);
        }
        if let Err(error) = self.journal.log().exports.finish() {
            tracing::error!(%error, "cannot save");
        }
        self.save_filters();
    }

    fn save_filters(&self) {
        let keep_ms = self.config.get().broker.filter_data_clean_time_span;
        self.registered_filters.save(self.clock.now_ms(), keep_ms);
    }
}
