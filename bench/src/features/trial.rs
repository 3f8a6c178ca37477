//! Measures one row: prepares its topic and its group, runs a driver, and checks that the messages have arrived.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use minimq_protocol::message::compression;

use crate::access::{Access, run_to_end};
use crate::bodies::{BUCKETS, Bodies};
use crate::interfaces::{Driver, Limit, RustClient, Task};
use crate::measure::Report;
use crate::options::{BodyKind, Feature};
use crate::ratios::wait_until_idle;

const SENDERS: usize = 64;
/// Large bodies get fewer senders, so that the sends in flight at the end do not prolong a row much.
const MAX_BYTES_IN_FLIGHT: usize = 16 << 20;
/// A row ends early with this much for each of its seconds, which bounds the disk that a run needs.
const MAX_MESSAGES_A_SECOND: f64 = 200_000.0;
const MAX_BYTES_A_SECOND: f64 = 200e6;
const BACKLOG_BATCH_SIZE: u64 = 100;
/// The sends of a backlog may take this many times as long as a row.
const BACKLOG_TIME_FACTOR: u32 = 4;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);

/// A topic that the consumers of all interfaces read, each with a new group.
#[derive(Clone)]
struct Backlog {
    body: BodyKind,
    made_for: Feature,
    topic: String,
    messages: u64,
}

pub(crate) struct Trials {
    access: Access,
    programs: PathBuf,
    /// Fills backlogs, and reads what the drivers have sent.
    client: RustClient,
    backlogs: Vec<Backlog>,
    names_taken: u32,
}

impl Trials {
    pub(crate) fn new(access: &Access, programs: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            access: access.clone(),
            programs: programs.to_owned(),
            client: RustClient::connect(access)?,
            backlogs: Vec::new(),
            names_taken: 0,
        })
    }

    /// All calls with one kind of body must have the same `bodies`.
    pub(crate) fn run(
        &mut self,
        driver: &mut dyn Driver,
        feature: Feature,
        bodies: &Bodies,
        time: Duration,
    ) -> anyhow::Result<Report> {
        let pids = Vec::from_iter(self.access.pids.iter().copied().chain(driver.pid()));
        if feature.sends() {
            let topic = self.create_topic()?;
            let task = self.task(feature, &topic, bodies, row_limit(bodies, time));
            wait_until_idle(&pids)?;
            let report = driver.send(&task)?;
            self.check_arrival(&topic, bodies, report.messages)?;
            return Ok(report);
        }
        let Backlog {
            topic,
            mut messages,
            ..
        } = self.backlog(feature, bodies, time)?;
        if feature == Feature::Filter {
            messages = messages.div_ceil(BUCKETS as u64);
        }
        let task = self.task(feature, &topic, bodies, Limit { messages, time });
        if feature == Feature::Filter {
            let words = [
                "filter",
                "attach",
                "-g",
                &task.group,
                "-t",
                &topic,
                "--where",
                "$.bucket = 0",
            ];
            run_to_end(&mut self.access.mqadmin(&self.programs, &words))?;
        }
        wait_until_idle(&pids)?;
        let report = driver.consume(&task)?;
        if feature == Feature::DeadLetter {
            self.check_arrival(&format!("%DLQ%{}", task.group), bodies, report.messages)?;
        }
        Ok(report)
    }

    /// Lets a driver send for `time`, and then consume those messages.
    pub(super) fn warm_up(
        &mut self,
        driver: &mut dyn Driver,
        time: Duration,
    ) -> anyhow::Result<()> {
        if time.is_zero() {
            return Ok(());
        }
        let (topic, bodies) = (self.create_topic()?, Bodies::new(BodyKind::USUAL)?);
        let messages = driver
            .send(&self.task(Feature::Send, &topic, &bodies, Limit::time(time)))?
            .messages;
        driver
            .consume(&self.task(Feature::Receive, &topic, &bodies, Limit { messages, time }))
            .map(drop)
    }

    fn backlog(
        &mut self,
        reader: Feature,
        bodies: &Bodies,
        time: Duration,
    ) -> anyhow::Result<Backlog> {
        let body = bodies.kind;
        let sent_by = match reader {
            Feature::OrderedConsume => Feature::OrderedSend,
            _ => Feature::Send,
        };
        // A queue of SQS has only one group, so each of its features needs a backlog.
        let made_for = match reader {
            Feature::OrderedConsume | Feature::ReceiveOne => reader,
            _ => Feature::Receive,
        };
        if let Some(backlog) = self
            .backlogs
            .iter()
            .find(|backlog| (backlog.body, backlog.made_for) == (body, made_for))
        {
            return Ok(backlog.clone());
        }
        let topic = self.create_topic()?;
        let limit = Limit {
            time: time * BACKLOG_TIME_FACTOR,
            ..row_limit(bodies, time)
        };
        let task = self.task(sent_by, &topic, bodies, limit);
        let report = match sent_by {
            // Producers compress a large body, but not a batch. So such a backlog is sent singly, as users do.
            Feature::Send if body.bytes < compression::DEFAULT_THRESHOLD => {
                self.client.send_batches(&task, BACKLOG_BATCH_SIZE)
            }
            _ => self.client.send(&task),
        };
        let messages = report.context("cannot send the backlog")?.messages;
        let backlog = Backlog {
            body,
            made_for,
            topic,
            messages,
        };
        self.backlogs.push(backlog.clone());
        Ok(backlog)
    }

    fn check_arrival(&mut self, topic: &str, bodies: &Bodies, messages: u64) -> anyhow::Result<()> {
        let task = self.task(
            Feature::Pull,
            topic,
            bodies,
            Limit {
                messages,
                time: ARRIVAL_TIMEOUT,
            },
        );
        let arrived = self
            .client
            .consume(&task)
            .with_context(|| format!("cannot read {topic}"))?
            .messages;
        ensure!(
            arrived >= messages,
            "only {arrived} of {messages} messages have arrived in {topic}"
        );
        Ok(())
    }

    fn task(&mut self, feature: Feature, topic: &str, bodies: &Bodies, limit: Limit) -> Arc<Task> {
        Arc::new(Task {
            feature,
            topic: topic.to_owned(),
            group: self.new_name(),
            bodies: bodies.clone(),
            limit,
            senders: SENDERS.min(MAX_BYTES_IN_FLIGHT / bodies.kind.bytes),
            server_pids: self.access.pids.clone(),
            progress: Default::default(),
        })
    }

    fn create_topic(&mut self) -> anyhow::Result<String> {
        let topic = self.new_name();
        self.client.create_topic(&topic)?;
        Ok(topic)
    }

    fn new_name(&mut self) -> String {
        self.names_taken += 1;
        format!("Bench-{}", self.names_taken)
    }
}

fn row_limit(bodies: &Bodies, time: Duration) -> Limit {
    let rate = MAX_MESSAGES_A_SECOND.min(MAX_BYTES_A_SECOND / bodies.kind.bytes as f64);
    Limit {
        messages: (rate * time.as_secs_f64()).ceil() as u64,
        time,
    }
}
