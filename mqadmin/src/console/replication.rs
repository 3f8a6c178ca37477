//! The replication page: how many bytes each slave lacks, and what that means for the safety of messages.

use maud::{Markup, Render, html};
use minimq_protocol::body::HaRuntimeInfo;
use minimq_protocol::internal::health::{IS_LONE_NODE, NEEDS_NO_SLAVE};

use super::page::{Fields, Page, Table, badge, count, empty, part, time};
use super::plot::spark;
use super::prose::with_code;
use super::samples::Samples;
use super::site::Site;
use crate::failure::Failure;
use crate::queries::brokers::config;
use crate::queries::overview::{BrokerState, broker_states, size};

/// A broker and the state of its replication.
struct Copy<'b> {
    broker: &'b BrokerState,
    /// `None` if the broker does not answer, or is a RocketMQ 4.x broker.
    info: Option<HaRuntimeInfo>,
    /// `brokerRole` of a master. It determines when sends are answered.
    role: Option<String>,
    /// `minInSyncReplicas`: with fewer brokers in sync, sends are refused.
    least_in_sync: i32,
}

/// Asks a broker for its state, unless it did not answer before.
async fn copy<'b>(site: &Site, broker: &'b BrokerState) -> Copy<'b> {
    let (admin, addr) = (&site.cx.admin, &broker.place.addr);
    let (mut info, mut role, mut least_in_sync) = (None, None, 1);
    if broker.figures.is_ok() {
        info = admin.replication(addr).await.ok();
        if broker.place.id == 0 {
            let mut keys = config(&site.cx, addr).await.unwrap_or_default();
            let least = keys.remove("minInSyncReplicas");
            least_in_sync = least.and_then(|least| least.parse().ok()).unwrap_or(1);
            role = keys.remove("brokerRole");
        }
    }
    Copy {
        broker,
        info,
        role,
        least_in_sync,
    }
}

impl Copy<'_> {
    fn trouble(&self) -> Option<&str> {
        self.info.as_ref()?.trouble.as_deref()
    }

    fn reports(&self, flag: &str) -> bool {
        let stats = self.broker.figures.as_ref();
        stats.is_ok_and(|stats| stats.contains_key(flag))
    }

    /// Bytes copied in the last second.
    fn speed(&self) -> i64 {
        let info = self.info.as_ref();
        info.map_or(0, |info| {
            info.ha_client_runtime_info.transferred_byte_in_second
        })
    }

    fn state(&self, slaves: usize) -> Markup {
        if self.broker.figures.is_err() {
            return badge("bad", "AWAY");
        }
        if let Some(trouble) = self.trouble() {
            let word = match self.broker.place.id {
                0 => "slaves cannot connect",
                _ => "does not copy",
            };
            return html! { (badge("bad", word)) br; (trouble) };
        }
        if self.broker.place.id == 0 {
            let copied = self
                .info
                .as_ref()
                .map_or(slaves, |info| info.ha_connection_info.len());
            return match copied {
                0 if self.reports(IS_LONE_NODE) => badge("good", "OK"),
                0 => badge("warn", "no slave"),
                _ => {
                    html! { (badge("good", "OK")) " " (count(copied as i64, "slave")) " connected" }
                }
            };
        }
        match (self.broker.missing, self.speed()) {
            (None, _) => badge("warn", "master not reachable"),
            (Some(0), _) => badge("good", "up to date"),
            (Some(missing), speed) if missing <= speed => badge("good", "keeps up"),
            (Some(_), ..=0) => badge("warn", "behind"),
            (Some(missing), speed) => html! {
                (badge("warn", "catching up")) " " (count(missing / speed + 1, "second")) " left"
            },
        }
    }
}

/// A set without slaves has only the first columns, and a master leaves the others empty.
fn set_table(set: &[Copy<'_>], samples: &Samples) -> impl Render {
    let is_slave = |copy: &Copy<'_>| copy.broker.place.id != 0;
    let slaves = set.iter().filter(|copy| is_slave(copy)).count();
    let table = Table::of(set)
        .text("Role", |copy| copy.broker.role())
        .whole("Address", |copy| &copy.broker.place.addr)
        .text("State", |copy| copy.state(slaves));
    if slaves == 0 {
        return table;
    }
    table
        .right("Lag", |copy| {
            copy.broker.missing.map_or(String::new(), size)
        })
        .right("Copied/s", |copy| {
            html! { @if is_slave(copy) && copy.info.is_some() { (size(copy.speed())) } }
        })
        .whole("Last contact with master", |copy| {
            let info = copy.info.as_ref().filter(|_| is_slave(copy));
            let heard = info.map_or(0, |info| info.ha_client_runtime_info.last_read_timestamp);
            html! { @if heard > 0 { (time(heard)) } }
        })
        .text("Lag over time", |copy| {
            let lags = samples.slaves.of(&copy.broker.place.addr);
            spark(&samples.times, lags.filter(|_| is_slave(copy)), size)
        })
}

/// What would be lost with the master's disk.
fn meaning(set: &[Copy<'_>]) -> &'static str {
    let Some(master) = set.iter().find(|copy| copy.broker.place.id == 0) else {
        return "There is no master, so producers cannot send to this broker. Start the master; if it is lost, `mqadmin broker elect` makes a slave the master.";
    };
    let in_sync = master.info.as_ref().map(|info| info.in_sync_slave_nums);
    match (master.role.as_deref(), in_sync) {
        (Some("SYNC_MASTER"), Some(slaves)) if slaves + 1 < master.least_in_sync => {
            "Fewer brokers are in sync than minInSyncReplicas requires, so the master refuses messages."
        }
        (_, Some(0)) if master.reports(IS_LONE_NODE) => {
            "A lone node keeps its messages on one disk. For copies, add machines to --peers."
        }
        (Some("SYNC_MASTER"), Some(0)) if master.reports(NEEDS_NO_SLAVE) => {
            "No slave is in sync, so new messages are on one disk only."
        }
        (Some("SYNC_MASTER"), Some(0)) => {
            "No slave is in sync. Sends are answered with SLAVE_NOT_AVAILABLE, and new messages are on one disk only."
        }
        (Some("SYNC_MASTER"), _) => "A send is answered when all slaves in sync have the message.",
        (Some("ASYNC_MASTER"), _) if set.len() > 1 => {
            "Sends do not wait for slaves. If the master's disk is lost, so are the messages that the slaves lack."
        }
        (Some("ASYNC_MASTER"), _) => {
            "Messages are on one disk only. To add a slave, start a broker with the same brokerName, brokerRole=SLAVE and a brokerId above 0."
        }
        _ => "",
    }
}

/// A master and its slaves have the same cluster and broker name.
fn set(broker: &BrokerState) -> (&str, &str) {
    (&broker.place.cluster, &broker.place.broker)
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let brokers = broker_states(&site.cx).await?;
    let sets: Vec<_> = brokers.chunk_by(|a, b| set(a) == set(b)).collect();
    let (shown, others) = part(&sets, fields, "/replication", &[]);
    let shown: Vec<&BrokerState> = shown.iter().copied().flatten().collect();
    let copies = site.cx.all(&shown, |broker| copy(site, broker)).await;
    let samples = site.samples.borrow();
    let body = html! {
        @for copies in copies.chunk_by(|a, b| set(a.broker) == set(b.broker)) {
            @if let Some((cluster, broker)) = copies.first().map(|copy| set(copy.broker)) {
                h2 { (broker) " of " (cluster) }
            }
            (set_table(copies, &samples))
            p { (with_code(meaning(copies))) }
        }
        @if copies.is_empty() { (empty("No broker is registered at the name servers.")) }
        (others)
    };
    Ok(Page::new("/replication", "Replication", body))
}
