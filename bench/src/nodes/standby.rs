//! The measurements of a standby, which follows three nodes through a link with 100 ms for a round trip.

use std::net::SocketAddr;
use std::process::{Command as Process, Stdio};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use minimq_protocol::Command;
use minimq_protocol::catalog::sets::MembershipReport;
use minimq_protocol::code::request;

use super::cluster::{Cluster, SET};
use super::launch::{Launcher, Syncs};
use super::link;
use super::parts::{send_at_rate, start_nodes};
use super::system::{Load, QUEUES, System, checked};
use super::table::{P50, RATE, Row};
use crate::measure::{Memory, cpu_seconds};
use crate::options::{NodesOptions, SendOptions};
use crate::ratios::{extract_metric, measure_alternately};
use crate::send;
use crate::suite::{Server, TempFolder, wait_for};

const GIGABYTE: u64 = 1_000_000_000;
const STEADY_RATE: u32 = 10_000;
const RATE_DURING_PROMOTION: u32 = 2_000;
const FULL_SPEED: Load = Load::FullSpeed { in_flight: 4096 };
const LAG_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const FILL_STEP: Duration = Duration::from_secs(1);

struct Sites {
    first: Cluster,
    link: SocketAddr,
    follower: Server,
    second: Launcher,
}

impl Sites {
    fn start(options: &NodesOptions) -> anyhow::Result<Self> {
        let first = start_nodes(options)?;
        let link = link::start(first.gateway())?;
        let second = Launcher::new(&options.launch, 1, Syncs::Native)?;
        let folder = TempFolder(second.data_folder(second.addrs()[0]).join(SET));
        let mut follow = first.admin(link, ["standby", "follow"]);
        follow.arg(&folder.0).stderr(Stdio::null());
        let follower = Server::spawn(follow, folder, link)?;
        let sites = Self {
            first,
            link,
            follower,
            second,
        };
        sites.wait_for_standby()?;
        Ok(sites)
    }

    /// As the master reports it.
    fn lag(&self) -> anyhow::Result<Duration> {
        let answer = self
            .first
            .master()?
            .call(Command::request(request::GET_CATALOG_STANDING))?;
        let lag_ms = MembershipReport::from_json(&answer.body)?.standby_lag_ms;
        Ok(Duration::from_millis(
            lag_ms.context("the master knows of no standby")? as u64,
        ))
    }

    /// Waits until the standby has all that is stored by now.
    fn wait_for_standby(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        wait_for("the standby", || {
            sleep(LAG_SAMPLE_INTERVAL);
            ensure!(self.lag()? < began.elapsed(), "it is behind");
            Ok(())
        })
    }

    /// Sends until the log has grown by a gigabyte, and the standby has that. Returns the number of messages.
    fn add_gigabyte(&self) -> anyhow::Result<u64> {
        let end = || anyhow::Ok(self.first.counters("commitLogMaxOffset")?[0]);
        let goal = end()? + GIGABYTE;
        let before = stored_messages(&self.first).unwrap_or(0);
        while end()? < goal {
            checked(self.first.run(FULL_SPEED, FILL_STEP)?)?;
        }
        self.wait_for_standby()?;
        Ok(stored_messages(&self.first)? - before)
    }

    fn promote(&self) -> Process {
        let mut promote = self.first.admin(self.link, ["standby", "promote", "--yes"]);
        promote.arg(self.follower.folder());
        promote
    }
}

fn stored_messages(cluster: &Cluster) -> anyhow::Result<u64> {
    let master = cluster.master()?;
    let topic = cluster.load_options(Duration::ZERO)?.topic;
    let end_of = |queue: u16| {
        let request = Command::request(request::GET_MAX_OFFSET).with_ext("topic", &topic);
        let answer = master.call(request.with_ext("queueId", &queue.to_string()))?;
        anyhow::Ok(
            answer
                .ext
                .get("offset")
                .context("no offset")?
                .parse::<u64>()?,
        )
    };
    (0..QUEUES).map(end_of).sum()
}

/// The lag at a steady rate, and what the standby costs the sends.
pub(super) fn following(options: &NodesOptions) -> anyhow::Result<()> {
    let mut sites = Sites::start(options)?;
    let mut lags = Vec::new();
    let rounds = measure_alternately(options.rounds, |side| {
        let has_standby = side == 0;
        if !has_standby {
            sites.follower.kill()?;
        }
        let (steady, lag) = scope(|scope| {
            let sending = scope.spawn(|| send_at_rate(&sites.first, STEADY_RATE, options.seconds));
            let mut highest_lag = Duration::ZERO;
            while !sending.is_finished() {
                highest_lag = highest_lag.max(sites.lag()?);
                sleep(LAG_SAMPLE_INTERVAL);
            }
            anyhow::Ok((sending.join().expect("the load has panicked")?, highest_lag))
        })?;
        let highest = checked(sites.first.run(FULL_SPEED, options.seconds)?)?;
        if has_standby {
            lags.push(lag.as_secs_f64());
        } else {
            sites.follower.respawn()?;
        }
        // The second wait ends with a short round of the standby, so that no backlog counts as the next lag.
        sites.wait_for_standby()?;
        sites.wait_for_standby()?;
        Ok([P50.of(&[steady])[0], RATE.of(&[highest])[0]])
    })?;
    Row::new("the standby's highest lag at 10,000/s: s", lags).print()?;
    for (index, name) in ["10,000/s: p50, ms", "4,096 in flight: k/s"]
        .into_iter()
        .enumerate()
    {
        let (with, without) = extract_metric(&rounds, |figures| figures[index])
            .into_iter()
            .map(<(_, _)>::from)
            .unzip();
        Row::new(format!("with a standby, {name}"), with)
            .ratio_to("without", without)
            .print()?;
    }
    Ok(())
}

/// The time from the start of a planned promotion until the second site takes sends.
pub(super) fn promotion(options: &NodesOptions) -> anyhow::Result<()> {
    let seconds = (0..options.rounds).map(|_| promote_once(options));
    let name = "a promotion with 1 GB at 2,000/s, without loss, until sends: s";
    Row::new(name, seconds.collect::<anyhow::Result<_>>()?).print()
}

fn promote_once(options: &NodesOptions) -> anyhow::Result<f64> {
    let mut sites = Sites::start(options)?;
    sites.add_gigabyte()?;
    sites.follower.kill()?;
    let load = SendOptions {
        rate: Some(RATE_DURING_PROMOTION),
        ..SendOptions::plain(&sites.first.load_options(FILL_STEP)?, 512)
    };
    let began = Instant::now();
    let mut promotion = sites.promote().stdout(Stdio::null()).spawn()?;
    let status = loop {
        // The fence refuses the last sends.
        let _ = send::run(&load);
        if let Some(status) = promotion.try_wait()? {
            break status;
        }
    };
    ensure!(status.success(), "the promotion has failed");
    let expected = stored_messages(&sites.first)?;
    let second = sites.first.spawn_twin(sites.second)?;
    wait_for("all messages at the second site", || {
        let found = stored_messages(&second)?;
        ensure!(found == expected, "it has {found} of {expected}");
        Ok(())
    })?;
    wait_for("a send at the second site", || {
        let mut probe = second.load_options(LAG_SAMPLE_INTERVAL)?;
        probe.warmup = Duration::ZERO;
        checked(send::run(&SendOptions::plain(&probe, 1))?)
    })?;
    Ok(began.elapsed().as_secs_f64())
}

/// The memory and the CPU of one standby process during the last gigabyte of a log, and during its first.
pub(super) fn growth(options: &NodesOptions) -> anyhow::Result<()> {
    let sites = Sites::start(options)?;
    let (pid, gigabytes) = (sites.follower.pid(), options.standby_gigabytes);
    let measure = |_| {
        let before = cpu_seconds(pid)?;
        let messages = sites.add_gigabyte()?;
        let cpu_per_million = (cpu_seconds(pid)? - before) / messages as f64 * 1e6;
        Ok([Memory::of(pid)?.peak as f64 / 1024.0, cpu_per_million])
    };
    let steps = (0..gigabytes)
        .map(measure)
        .collect::<anyhow::Result<Vec<_>>>()?;
    for (index, name) in ["highest memory, MiB", "CPU s a million"]
        .into_iter()
        .enumerate()
    {
        Row::new(
            format!("the standby at {gigabytes} GB: {name}"),
            vec![steps[steps.len() - 1][index]],
        )
        .ratio_to("at 1 GB", vec![steps[0][index]])
        .print()?;
    }
    Ok(())
}
