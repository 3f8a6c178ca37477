//! Prepares a broker whose messages are in the archive only, and no longer in the commit log.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use minimq_protocol::Command;
use minimq_protocol::body::{ArchiveStatus, KvTable, TopicRetention};
use minimq_protocol::code::request;

use crate::peer::call_once;
use crate::replication::log_end;
use crate::send;
use crate::suite::parse_send_options;
use crate::topic::create_topic;

/// The name is the default of the `cold` benchmark.
pub(super) const ARCHIVED_TOPIC: &str = "BenchCold";
/// Retention never deletes the last file, so the log must be pushed into a new file with *filler*: messages sent to an
/// unrelated topic. Small files need less of it.
pub(super) const SMALL_FILES: &str = "mappedFileSizeCommitLog=33554432";
const FILLER_MESSAGES: u64 = 40_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn create_archived_topic(broker: SocketAddr) -> anyhow::Result<()> {
    create_topic(broker, ARCHIVED_TOPIC, 8, "+reserve.time=720")
}

/// Sends at least `messages` messages with random bodies. Returns how many were confirmed.
pub(super) fn fill(broker: SocketAddr, topic: &str, messages: u64) -> anyhow::Result<u64> {
    send::fill(
        &parse_send_options(broker, &format!("--random --topic {topic}"))?,
        messages,
    )
}

pub(super) fn archive_status(broker: SocketAddr) -> anyhow::Result<TopicRetention> {
    let answer = call_once(broker, &Command::request(request::GET_ARCHIVE_STATUS))?;
    let topics = ArchiveStatus::from_json(&answer.body)?.topics;
    topics
        .into_iter()
        .find(|entry| entry.topic == ARCHIVED_TOPIC)
        .context("the broker does not archive the topic")
}

/// Fills the archived topic, and waits until retention has deleted its messages from the commit log. The broker must
/// run with [`SMALL_FILES`].
pub(super) fn fill_archive(broker: SocketAddr, messages: u64) -> anyhow::Result<()> {
    create_archived_topic(broker)?;
    fill(broker, ARCHIVED_TOPIC, messages)?;
    // Some sends to the archived topic may still be in flight. Send filler first, so that `end` lies beyond them.
    fill(broker, "Filler", 1000)?;
    let end = log_end(broker)?;
    fill(broker, "Filler", FILLER_MESSAGES)?;
    // Let retention delete log files at once and at any hour. The usual retention time is restored afterwards.
    let hours = Vec::from_iter((0..24).map(|hour| format!("{hour:02}"))).join(";");
    configure(
        broker,
        format!(
            "fileReservedTime=0\ndeleteWhen={hours}\ncleanResourceInterval=100\ndeleteCommitLogFilesInterval=0"
        ),
    )?;
    wait_until(
        "the messages have not left the log: check the archive",
        || Ok(log_start(broker)? >= end),
    )?;
    configure(
        broker,
        "fileReservedTime=72\ncleanResourceInterval=10000".to_owned(),
    )
}

pub(super) fn wait_until(
    timeout_message: &str,
    is_done: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    while !is_done()? {
        ensure!(
            started.elapsed() < WAIT_TIMEOUT,
            "after {WAIT_TIMEOUT:?}, {timeout_message}"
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
    let runtime_info = KvTable::from_json(&answer.body)?.table;
    Ok(runtime_info
        .get("commitLogMinOffset")
        .context("the broker does not tell commitLogMinOffset")?
        .parse()?)
}
