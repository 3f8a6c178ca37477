//! `mqadmin clusterWait`: polls until enough brokers are registered and none of them reports a problem.

use std::time::{Duration, Instant};

use clap::Args;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::values::{seconds, within};
use crate::output::report::Report;
use crate::output::text;
use crate::queries::health::Health;
use crate::queries::overview::{BrokerState, states_of};
use crate::syntax::command::{CommandSpec, Outcome, Run};

const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "clusterWait",
    about: "Wait until the brokers have started and are ready",
    example: "clusterWait --brokers 2 --timeout 120",
    confirmation: None,
    run: &Run::of(wait),
}];

#[derive(Args)]
struct ClusterWaitArgs {
    /// Only this cluster's brokers
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
    /// Minimum number of brokers, counting masters and slaves
    #[arg(long, default_value = "1", value_parser = within::<usize>(0..=10_000))]
    brokers: usize,
    /// Gives up after this time [default: that of --timeout, else 60s]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
}

async fn wait(cx: &Context, args: &ClusterWaitArgs) -> Outcome {
    let timeout = args.seconds.or(cx.common.timeout).unwrap_or(DEFAULT_WAIT);
    let (deadline, seconds) = (Instant::now() + timeout, timeout.as_secs_f64());
    loop {
        match why_not_ready(cx, args, args.brokers).await {
            None => return Ok(Report::done("the brokers are ready")),
            Some(why) if Instant::now() >= deadline => {
                return Err(Failure::Refused(format!(
                    "not ready after {seconds} s: {why}"
                )));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn why_not_ready(cx: &Context, args: &ClusterWaitArgs, min_brokers: usize) -> Option<String> {
    let registered = match cx.list_brokers(args.cluster.as_deref()).await {
        Ok(registered) if registered.len() >= min_brokers => registered,
        Ok(registered) => {
            return Some(format!(
                "{} of {} registered",
                registered.len(),
                text::count_as(min_brokers, "broker is", "brokers are")
            ));
        }
        Err(failure) => return Some(failure.describe()),
    };
    let mut brokers = states_of(cx, registered).await;
    // A broker that refuses our credentials is running, so it counts as ready.
    brokers.retain(|broker| broker.state != Health::NeedsAccount);
    brokers.iter().find_map(BrokerState::notice)
}
