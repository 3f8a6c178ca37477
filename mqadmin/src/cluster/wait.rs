//! `mqadmin cluster wait`: polls until enough brokers are registered, each set has a master, and none reports a problem.

use std::time::{Duration, Instant};

use clap::Args;
use minimq_client::ErrorKind;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{seconds, within};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::health::Health;
use minimq_ops::queries::overview::states_of;
use minimq_protocol::body::MASTER_ID;

use crate::syntax::command::{CommandSpec, Outcome, Run};

const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) const WAIT: CommandSpec = CommandSpec {
    name: "cluster wait",
    about: "Wait until the brokers have started and are ready",
    example: "cluster wait --brokers 2 --timeout 120",
    confirmation: None,
    run: &Run::of(wait),
};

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
        match readiness(cx, args).await {
            Ok(Readiness::Reported) => return Ok(Report::done("the brokers are ready")),
            Ok(Readiness::OnlyRegistered) => {
                return Ok(Report::done(
                    "the brokers have registered; only an admin account sees whether they are ready",
                ));
            }
            Err(why) if Instant::now() >= deadline => {
                return Err(Failure::Refused(format!(
                    "not ready after {seconds} s: {why}"
                )));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// How far it is known that the brokers are ready.
enum Readiness {
    Reported,
    /// Each set has a master, but access control hides the health of a broker.
    OnlyRegistered,
}

/// The error says why the cluster is not ready.
async fn readiness(cx: &Context, args: &ClusterWaitArgs) -> Result<Readiness, String> {
    let cluster = args.cluster.as_deref();
    let registered = cx.list_brokers(cluster).await;
    let registered = registered.map_err(|failure| failure.describe())?;
    if registered.len() < args.brokers {
        let wanted = text::count_as(args.brokers, "broker is", "brokers are");
        return Err(format!("{} of {wanted} registered", registered.len()));
    }
    let without_master = set_without_master(cx, cluster, &registered).await?;
    let mut readiness = Readiness::Reported;
    for broker in states_of(cx, registered).await {
        if broker.state != Health::NeedsAccount {
            broker.notice().map_or(Ok(()), Err)?;
            continue;
        }
        // A node that starts does not know its users yet.
        let addr = &broker.address.addr;
        if cx.has_account
            && let Err(error) = cx.admin.broker_runtime(addr).await
            && error.kind() == ErrorKind::Unauthenticated
        {
            return Err(Failure::describe_error_at(addr, &error));
        }
        readiness = Readiness::OnlyRegistered;
    }
    without_master.map_or(Ok(readiness), |set| Err(format!("{set} has no master")))
}

/// Looks at the sets of the registered brokers, and at those that a catalog expects.
async fn set_without_master(
    cx: &Context,
    cluster: Option<&str>,
    registered: &[BrokerAddress],
) -> Result<Option<String>, String> {
    let topology = cx
        .topology()
        .await
        .map_err(|error| Failure::from(error).describe())?;
    let catalogs = (topology.catalogs.iter())
        .filter(|catalog| cluster.is_none_or(|cluster| cluster == catalog.cluster));
    let expected = catalogs.flat_map(|catalog| catalog.sets.keys());
    let mut sets = expected.chain(registered.iter().map(|broker| &broker.broker_name));
    let has_master = |set: &str| {
        (registered.iter()).any(|broker| broker.broker_name == set && broker.id == MASTER_ID)
    };
    Ok(sets
        .find(|set| !has_master(set) && !topology.is_retired(set))
        .cloned())
}
