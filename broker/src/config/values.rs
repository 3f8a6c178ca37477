//! Value types of the broker's configuration keys, and defaults that depend on the machine.

use std::path::PathBuf;

use minimq_common::config::{Reading, Value};

minimq_common::config_enum! {
    /// The broker's role in replication.
    pub enum BrokerRole {
        /// Answers without waiting for slaves.
        AsyncMaster = "ASYNC_MASTER",
        /// Answers when the in-sync slaves have the message.
        SyncMaster = "SYNC_MASTER",
        /// Replicates a master, and accepts no sends.
        Slave = "SLAVE",
    }
}

minimq_common::config_enum! {
    /// Whether a send waits for the disk.
    pub enum FlushDiskType {
        /// Answered when in memory.
        AsyncFlush = "ASYNC_FLUSH",
        /// Answered when on disk.
        SyncFlush = "SYNC_FLUSH",
    }
}

minimq_common::config_enum! {
    /// How RocketMQ's own consumers get their messages.
    pub enum RequestMode {
        /// Each consumer pulls from the queues that are assigned to it.
        Pull = "PULL",
        /// Consumers receive and acknowledge individual messages.
        Pop = "POP",
    }
}

/// How often a producer is asked about a transaction before the broker gives it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckLimit {
    /// The transaction is never given up.
    Unlimited,
    /// This many times.
    Checks(i64),
}

impl CheckLimit {
    /// How `Unlimited` is written. RocketMQ's tools expect a number, and this one has the same effect on its broker.
    const UNLIMITED: i64 = i32::MAX as i64;

    pub(crate) fn checks(self) -> Option<i64> {
        match self {
            Self::Unlimited => None,
            Self::Checks(checks) => Some(checks),
        }
    }
}

impl Value for CheckLimit {
    const EXPECTED: &'static str = "a whole number from 1 to 1000, or 2147483647 for no limit";

    fn parse(text: &str, reading: Reading) -> Result<Self, String> {
        match i64::parse(text, reading) {
            Ok(Self::UNLIMITED) => Ok(Self::Unlimited),
            Ok(checks @ 1..=1000) => Ok(Self::Checks(checks)),
            _ => Err(Self::EXPECTED.to_owned()),
        }
    }

    fn show(&self) -> Option<String> {
        self.checks().unwrap_or(Self::UNLIMITED).show()
    }
}

/// Hours of the day, as in `04;16`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hours(String);

impl Default for Hours {
    fn default() -> Self {
        Self("04".into())
    }
}

impl Hours {
    /// The hours as numbers from 0 to 23.
    #[must_use]
    pub fn list(&self) -> Vec<u8> {
        self.0.split(';').filter_map(parse_hour).collect()
    }
}

impl Value for Hours {
    const EXPECTED: &'static str = "hours from 00 to 23, separated by ;";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        if text.split(';').any(|text| parse_hour(text).is_none()) {
            return Err(Self::EXPECTED.into());
        }
        Ok(Self(text.trim().to_owned()))
    }

    fn show(&self) -> Option<String> {
        Some(self.0.clone())
    }
}

fn parse_hour(text: &str) -> Option<u8> {
    text.trim().parse().ok().filter(|hour| *hour < 24)
}

/// The host name, as in RocketMQ.
pub(super) fn default_broker_name() -> String {
    let name = rustix::system::uname();
    let name: String = name
        .nodename()
        .to_string_lossy()
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c))
        .collect();
    if name.is_empty() {
        "DEFAULT_BROKER".to_owned()
    } else {
        name
    }
}

pub(super) fn default_store_path() -> PathBuf {
    let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("."), PathBuf::from);
    home.join("store")
}
