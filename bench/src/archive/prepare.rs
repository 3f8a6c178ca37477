//! Prepares brokers: gives them a topic with a long time, fills it, and waits until only the archive has its messages.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use minimq_protocol::Command;
use minimq_protocol::body::{ArchiveStatus, KvTable, TopicRetention};
use minimq_protocol::code::request;

use crate::peer::call_once;
use crate::replication::log_end;
use crate::send;
use crate::timers::sends;
use crate::topic::create_topic;

/// The topic with a long time. The load `cold` reads a topic of this name.
pub(super) const KEPT: &str = "BenchCold";
/// Retention never deletes the last file of the log, so small files need little filler.
pub(super) const SMALL_FILES: &str = "mappedFileSizeCommitLog=33554432";
const FILLER_MESSAGES: u64 = 40_000;
const PATIENCE: Duration = Duration::from_secs(300);

pub(super) fn create_kept_topic(broker: SocketAddr) -> anyhow::Result<()> {
    create_topic(broker, KEPT, 8, "+reserve.time=720")
}

/// Returns how many messages were confirmed.
pub(super) fn fill(broker: SocketAddr, topic: &str, messages: u64) -> anyhow::Result<u64> {
    send::fill(
        &sends(broker, &format!("--random --topic {topic}"))?,
        messages,
    )
}

pub(super) fn status(broker: SocketAddr) -> anyhow::Result<TopicRetention> {
    let answer = call_once(broker, &Command::request(request::GET_ARCHIVE_STATUS))?;
    let topics = ArchiveStatus::from_json(&answer.body)?.topics;
    topics
        .into_iter()
        .find(|one| one.topic == KEPT)
        .context("the broker does not archive the topic")
}

/// Sends messages to a broker with [`SMALL_FILES`], and returns when they have left its log.
pub(super) fn fill_archive(broker: SocketAddr, messages: u64) -> anyhow::Result<()> {
    create_kept_topic(broker)?;
    fill(broker, KEPT, messages)?;
    // Some sends may still be under way, and these follow them.
    fill(broker, "Filler", 1000)?;
    let end = log_end(broker)?;
    fill(broker, "Filler", FILLER_MESSAGES)?;
    let hours = Vec::from_iter((0..24).map(|hour| format!("{hour:02}"))).join(";");
    configure(
        broker,
        format!(
            "fileReservedTime=0\ndeleteWhen={hours}\ncleanResourceInterval=100\ndeleteCommitLogFilesInterval=0"
        ),
    )?;
    until(
        "the messages have not left the log: check the archive",
        || Ok(log_start(broker)? >= end),
    )?;
    configure(
        broker,
        "fileReservedTime=72\ncleanResourceInterval=10000".to_owned(),
    )
}

pub(super) fn until(
    otherwise: &str,
    is_done: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !is_done()? {
        ensure!(
            begun.elapsed() < PATIENCE,
            "after {PATIENCE:?}, {otherwise}"
        );
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

fn configure(broker: SocketAddr, properties: String) -> anyhow::Result<()> {
    call_once(
        broker,
        &Command::request(request::UPDATE_BROKER_CONFIG).with_body(properties),
    )
    .map(drop)
}

fn log_start(broker: SocketAddr) -> anyhow::Result<u64> {
    let answer = call_once(broker, &Command::request(request::GET_BROKER_RUNTIME_INFO))?;
    let figures = KvTable::from_json(&answer.body)?.table;
    Ok(figures
        .get("commitLogMinOffset")
        .context("the broker does not tell commitLogMinOffset")?
        .parse()?)
}
