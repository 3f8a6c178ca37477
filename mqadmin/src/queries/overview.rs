//! The states of brokers and filter servers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::FilterServerStats;
use serde_json::Value;

use super::brokers::{first_rate, number};
use super::disk;
use super::health::Health;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;
use crate::output::columns::{Cell, formatted_cell};
use crate::output::report::Colour;
use crate::output::text;

/// The present state of a broker.
#[derive(Clone)]
pub(crate) struct BrokerState {
    pub(crate) place: BrokerAddress,
    pub(crate) figures: Result<BTreeMap<String, String>, String>,
    pub(crate) state: Health,
    /// Bytes of its master's log that a slave lacks, if both are there.
    pub(crate) missing: Option<i64>,
    /// When its answer arrived, ms since 1970.
    pub(crate) time_ms: i64,
}

impl BrokerState {
    pub(super) async fn read(cx: &Context, place: &BrokerAddress) -> Self {
        let answer = cx.admin.broker_runtime(&place.addr).await;
        Self {
            state: Health::of_broker(&answer),
            figures: answer.map_err(|error| error.to_string()),
            ..Self::absent(place.clone())
        }
    }

    pub(super) fn absent(place: BrokerAddress) -> Self {
        let reason = "the name servers no longer list it";
        Self {
            place,
            figures: Err(reason.to_owned()),
            state: Health::Away(reason.to_owned()),
            missing: None,
            time_ms: text::now_ms(),
        }
    }

    pub(super) fn log_end(&self) -> Option<i64> {
        self.figure("commitLogMaxOffset")?.parse().ok()
    }

    pub(super) fn measure_lag(&mut self, master_end: Option<i64>) {
        self.missing = master_end
            .zip(self.log_end())
            .map(|(master, own)| (master - own).max(0));
    }

    pub(crate) fn disk(&self) -> f64 {
        self.figures.as_ref().map_or(0.0, disk::usage)
    }

    pub(crate) fn colour(&self) -> Option<Colour> {
        match self.disk() {
            disk if self.state.is_well() && disk >= disk::FULL => Some(Colour::Red),
            disk if self.state.is_well() && disk >= disk::HIGH => Some(Colour::Yellow),
            _ => self.state.colour(),
        }
    }

    pub(crate) fn health(&self) -> &'static str {
        match self.state {
            _ if self.is_disk_full() => "DISK FULL",
            _ if self.state.is_well() && self.disk() >= disk::HIGH => "DISK HIGH",
            _ => self.state.word(),
        }
    }

    /// Whether it refuses messages for lack of room. A broker that does not say so, as RocketMQ's, is judged by the default limit.
    pub(super) fn is_disk_full(&self) -> bool {
        self.figure("diskFull")
            .map_or_else(|| self.disk() >= disk::FULL, |is| is == "true")
    }

    /// What is wrong with it, with its name.
    pub(crate) fn notice(&self) -> Option<String> {
        Some(format!(
            "{} at {}: {}",
            self.place.broker_name,
            self.place.addr,
            self.state.reason()?
        ))
    }

    pub(crate) fn role(&self) -> String {
        match self.place.id {
            0 => "master".to_owned(),
            id => format!("slave {id}"),
        }
    }

    /// Returns a figure of a broker that has answered.
    pub(crate) fn figure(&self, key: &str) -> Option<&str> {
        self.figures.as_ref().ok()?.get(key).map(String::as_str)
    }

    /// A figure that is a whole number, or 0.
    pub(crate) fn number(&self, key: &str) -> i64 {
        self.figures.as_ref().map_or(0, |table| number(table, key))
    }

    /// A cell whose text is empty if the broker is away.
    pub(crate) fn measured(&self, value: impl Into<Value>, text: String) -> Cell {
        formatted_cell(value, self.figures.as_ref().map_or("", |_| &text))
    }

    pub(crate) fn rate(&self, key: &str) -> Cell {
        let rate = (self.figures.as_ref()).map_or(0.0, |table| first_rate(table, key));
        self.measured(rate, format!("{rate:.1}"))
    }
}

pub(crate) fn size(bytes: i64) -> String {
    text::size(u64::try_from(bytes).unwrap_or(0))
}

pub(crate) async fn broker_states(cx: &Context) -> Result<Vec<BrokerState>, Failure> {
    Ok(states_of(cx, cx.list_brokers(None).await?).await)
}

pub(crate) async fn states_of(cx: &Context, places: Vec<BrokerAddress>) -> Vec<BrokerState> {
    let mut brokers = cx
        .map_concurrently(&places, |place| BrokerState::read(cx, place))
        .await;
    for set in brokers.chunk_by_mut(|a, b| a.place.broker_name == b.place.broker_name) {
        if let [master, slaves @ ..] = set
            && master.place.id == 0
        {
            for slave in slaves {
                slave.measure_lag(master.log_end());
            }
        }
    }
    brokers
}

/// A filter server.
pub(crate) struct FilterServerState {
    pub(crate) addr: String,
    pub(crate) broker_addr: String,
    pub(crate) state: Health,
    pub(crate) stats: Option<FilterServerStats>,
}

/// The addresses of all filter servers, in order.
pub(crate) async fn filter_servers(cx: &Context) -> Result<Vec<String>, Failure> {
    let by_broker = cx.admin.filter_servers().await?;
    let servers = BTreeSet::from_iter(by_broker.into_values().flatten());
    Ok(Vec::from_iter(servers))
}

pub(crate) async fn filter_server_states(cx: &Context) -> Vec<FilterServerState> {
    let mut brokers = BTreeMap::new();
    for (broker, addrs) in cx.admin.filter_servers().await.unwrap_or_default() {
        brokers.extend(addrs.into_iter().map(|addr| (addr, broker.clone())));
    }
    let servers = Vec::from_iter(brokers);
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

    fn health(figures: &[(&str, &str)]) -> &'static str {
        let figures = figures
            .iter()
            .map(|&(key, value)| (key.into(), value.into()));
        let answer = Ok(figures.collect());
        let broker = BrokerState {
            place: BrokerAddress {
                cluster: "c".into(),
                broker_name: "b".into(),
                id: 0,
                addr: "127.0.0.1:10911".into(),
            },
            state: Health::of_broker(&answer),
            figures: answer.map_err(|error| error.to_string()),
            missing: None,
            time_ms: 0,
        };
        broker.health()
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
        // A broker of RocketMQ.
        assert_eq!(health(&[used("0.8")]), "DISK HIGH");
        assert_eq!(health(&[used("0.9")]), "DISK FULL");
    }
}
