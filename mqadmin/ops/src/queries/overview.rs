//! Reads the runtime stats and the health of brokers and filter servers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::{FilterServerStats, MASTER_ID};
use serde_json::Value;

use super::brokers::{first_rate, number};
use super::disk;
use super::health::Health;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;
use crate::output::columns::{Cell, formatted_cell};
use crate::output::report::Colour;
use crate::output::text;

#[derive(Clone)]
pub struct BrokerState {
    pub address: BrokerAddress,
    /// The broker's runtime stats by name, or the error of that request.
    pub stats: Result<BTreeMap<String, String>, String>,
    pub state: Health,
    /// For a slave, the bytes of commit log by which it is behind its master. `None` unless both have answered.
    pub lag_bytes: Option<i64>,
    /// When the broker's answer arrived, in ms since 1970.
    pub time_ms: i64,
}

impl BrokerState {
    pub(super) async fn read(cx: &Context, address: &BrokerAddress) -> Self {
        let answer = cx.admin.broker_runtime(&address.addr).await;
        Self {
            state: Health::of_broker(&answer),
            stats: answer.map_err(|error| error.to_string()),
            ..Self::absent(address.clone())
        }
    }

    /// The state of a broker that is no longer registered with the name servers.
    pub(super) fn absent(address: BrokerAddress) -> Self {
        let reason = "the name servers no longer list it";
        Self {
            address,
            stats: Err(reason.to_owned()),
            state: Health::Unreachable(reason.to_owned()),
            lag_bytes: None,
            time_ms: text::now_ms(),
        }
    }

    pub(super) fn log_end(&self) -> Option<i64> {
        self.stat("commitLogMaxOffset")?.parse().ok()
    }

    pub(super) fn set_replication_lag(&mut self, master_end: Option<i64>) {
        self.lag_bytes = master_end
            .zip(self.log_end())
            .map(|(master, slave)| (master - slave).max(0));
    }

    pub fn disk_usage(&self) -> f64 {
        self.stats.as_ref().map_or(0.0, disk::usage)
    }

    pub fn colour(&self) -> Option<Colour> {
        match self.disk_usage() {
            disk if self.state.is_healthy() && disk >= disk::FULL_USAGE => Some(Colour::Red),
            disk if self.state.is_healthy() && disk >= disk::HIGH_USAGE => Some(Colour::Yellow),
            _ => self.state.colour(),
        }
    }

    pub fn health_label(&self) -> &'static str {
        match self.state {
            _ if self.is_disk_full() => "DISK FULL",
            _ if self.state.is_healthy() && self.disk_usage() >= disk::HIGH_USAGE => "DISK HIGH",
            _ => self.state.label(),
        }
    }

    /// Whether the broker refuses messages for lack of disk space. An Apache RocketMQ broker does not report this, so
    /// its disk usage is compared with a default limit instead.
    pub(super) fn is_disk_full(&self) -> bool {
        self.stat("diskFull").map_or_else(
            || self.disk_usage() >= disk::FULL_USAGE,
            |value| value == "true",
        )
    }

    /// The broker's name, address and problem. `None` if it is healthy.
    pub fn notice(&self) -> Option<String> {
        Some(format!(
            "{} at {}: {}",
            self.address.broker_name,
            self.address.addr,
            self.state.reason()?
        ))
    }

    pub fn role(&self) -> String {
        match self.address.id {
            MASTER_ID => "master".to_owned(),
            id => format!("slave {id}"),
        }
    }

    pub fn stat(&self, key: &str) -> Option<&str> {
        self.stats.as_ref().ok()?.get(key).map(String::as_str)
    }

    /// A runtime stat as an integer, or 0.
    pub fn number(&self, key: &str) -> i64 {
        self.stats.as_ref().map_or(0, |table| number(table, key))
    }

    /// A table cell whose text is empty if the broker's stats could not be read.
    pub fn stat_cell(&self, value: impl Into<Value>, text: String) -> Cell {
        formatted_cell(value, self.stats.as_ref().map_or("", |_| &text))
    }

    pub fn rate_cell(&self, key: &str) -> Cell {
        let rate = (self.stats.as_ref()).map_or(0.0, |table| first_rate(table, key));
        self.stat_cell(rate, format!("{rate:.1}"))
    }
}

pub fn size(bytes: i64) -> String {
    text::size(u64::try_from(bytes).unwrap_or(0))
}

pub async fn broker_states(cx: &Context) -> Result<Vec<BrokerState>, Failure> {
    Ok(states_of(cx, cx.list_brokers(None).await?).await)
}

/// Reads the brokers' states, and computes each slave's lag. `addresses` must be grouped by broker name, with the
/// master first.
pub async fn states_of(cx: &Context, addresses: Vec<BrokerAddress>) -> Vec<BrokerState> {
    let mut brokers = cx
        .map_concurrently(&addresses, |address| BrokerState::read(cx, address))
        .await;
    for set in brokers.chunk_by_mut(|a, b| a.address.broker_name == b.address.broker_name) {
        if let [master, slaves @ ..] = set
            && master.address.id == MASTER_ID
        {
            for slave in slaves {
                slave.set_replication_lag(master.log_end());
            }
        }
    }
    brokers
}

pub struct FilterServerState {
    pub addr: String,
    pub broker_addr: String,
    pub state: Health,
    pub stats: Option<FilterServerStats>,
}

/// The addresses of all filter servers, sorted.
pub async fn filter_servers(cx: &Context) -> Result<Vec<String>, Failure> {
    let by_broker = cx.admin.filter_servers().await?;
    let servers = BTreeSet::from_iter(by_broker.into_values().flatten());
    Ok(Vec::from_iter(servers))
}

pub async fn filter_server_states(cx: &Context) -> Vec<FilterServerState> {
    let mut broker_by_server = BTreeMap::new();
    for (broker, addrs) in cx.admin.filter_servers().await.unwrap_or_default() {
        broker_by_server.extend(addrs.into_iter().map(|addr| (addr, broker.clone())));
    }
    let servers = Vec::from_iter(broker_by_server);
    cx.map_concurrently(&servers, async |(addr, broker_addr)| {
        let (state, stats) = tokio::join!(
            Health::of_filter_server(cx, addr),
            cx.admin.filter_stats(addr)
        );
        FilterServerState {
            addr: addr.clone(),
            broker_addr: broker_addr.clone(),
            state,
            stats: stats.ok(),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(stats: &[(&str, &str)]) -> &'static str {
        let stats = stats.iter().map(|&(key, value)| (key.into(), value.into()));
        let answer = Ok(stats.collect());
        let broker = BrokerState {
            address: BrokerAddress {
                cluster: "c".into(),
                broker_name: "b".into(),
                id: 0,
                addr: "127.0.0.1:10911".into(),
            },
            state: Health::of_broker(&answer),
            stats: answer.map_err(|error| error.to_string()),
            lag_bytes: None,
            time_ms: 0,
        };
        broker.health_label()
    }

    #[test]
    fn a_disk_is_full_at_the_limit_of_its_broker() {
        let used = |ratio| ("commitLogDiskRatio", ratio);
        let (full, has_room) = (("diskFull", "true"), ("diskFull", "false"));
        let trouble = ("trouble", "sends are refused");
        assert_eq!(health(&[used("0.5"), has_room]), "OK");
        assert_eq!(health(&[used("0.99"), has_room]), "DISK HIGH");
        assert_eq!(health(&[used("0.99"), has_room, trouble]), "TROUBLE");
        assert_eq!(health(&[used("0.5"), full, trouble]), "DISK FULL");
        // An Apache RocketMQ broker does not report `diskFull`, so its usage alone decides.
        assert_eq!(health(&[used("0.8")]), "DISK HIGH");
        assert_eq!(health(&[used("0.9")]), "DISK FULL");
    }
}
