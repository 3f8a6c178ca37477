//! `electMaster` promotes a slave to master of its broker set. For an elected set (`enableControllerMode`), the request
//! goes to the name servers. For any other set, it goes to the slave itself.
//!
//! `cleanBrokerMetadata` makes the name servers forget a member of an elected set.

use std::time::{Duration, Instant};

use clap::Args;
use minimq_client::admin::ElectedMaster;
use minimq_common::properties_file::PropertiesFile;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::Failure;
use minimq_ops::options::values::refuse_without;
use minimq_ops::output::report::Report;
use minimq_ops::queries::brokers::number;
use minimq_ops::queries::replication::leader;
use minimq_protocol::body::{MASTER_ID, ReplicasInfo};
use serde_json::json;

use super::missing_users::UsersOfSet;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "electMaster",
        about: "Promote a slave to master",
        example: "electMaster -b broker-a",
        confirmation: Some("changes which broker takes the messages"),
        run: &Run::of(elect),
    },
    CommandSpec {
        name: "cleanBrokerMetadata",
        about: "Remove a stopped broker from a set whose master is elected",
        example: "cleanBrokerMetadata --brokerName broker-a -b 2",
        confirmation: Some("removes a broker from its set"),
        run: &Run::of(remove_member),
    },
];

#[derive(Args)]
pub(crate) struct ElectMasterArgs {
    /// The slave's host:port, or a set's name to choose its most up-to-date slave
    #[arg(short, long = "brokerAddr", alias = "brokerId")]
    broker: String,
    /// Promotes the slave even if it lacks messages, or its running master does not hand over
    #[arg(long)]
    force: bool,
    /// A set whose master is elected; -b is then a brokerId, as in RocketMQ 5
    #[arg(long = "brokerName", alias = "bn")]
    set: Option<String>,
    /// The name servers that elect masters; by default those of -n
    #[arg(short = 'a', long = "controllerAddress")]
    controllers: Option<String>,
    /// Checks that the set is in this cluster
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
}

#[derive(Args)]
struct CleanBrokerMetadataArgs {
    /// The name servers that elect masters; by default those of -n
    #[arg(short = 'a', long = "controllerAddress")]
    controllers: Option<String>,
    /// The broker's set
    #[arg(long = "brokerName", alias = "bn")]
    broker: String,
    /// The broker's brokerId, as `broker elections` shows it
    #[arg(short, long = "brokerControllerIdsToClean", value_parser = parse_broker_id)]
    broker_id: i64,
    /// Checks that the set is in this cluster
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
    /// Always refused, because the broker must be stopped first
    #[arg(short = 'l', long = "cleanLivingBroker")]
    clean_living_broker: bool,
}

async fn remove_member(cx: &Context, args: &CleanBrokerMetadataArgs) -> Outcome {
    let (name, id) = (&args.broker, args.broker_id);
    if args.clean_living_broker {
        return Err(Failure::Usage(
            "a running broker would join its set again: stop it, and leave out --cleanLivingBroker"
                .to_owned(),
        ));
    }
    check_cluster(cx, args.cluster.as_deref(), name).await?;
    let leader = leader(cx, args.controllers.as_deref()).await?;
    cx.admin.remove_member(&leader, name, id).await?;
    let report = Report::new(json!({"brokerName": name, "brokerId": id}));
    Ok(report.line(format!(
        "The broker with brokerId={id} is removed from {name}."
    )))
}

fn parse_broker_id(text: &str) -> Result<i64, String> {
    text.trim()
        .parse()
        .map_err(|_| format!("-b: expected one brokerId, not `{text}`"))
}

/// Set names are unique across clusters, so this check only guards against a mix-up.
async fn check_cluster(cx: &Context, cluster: Option<&str>, set: &str) -> Result<(), Failure> {
    let Some(cluster) = cluster else {
        return Ok(());
    };
    let info = cx.topology().await?.info;
    if info
        .cluster_addr_table
        .get(cluster)
        .into_iter()
        .flatten()
        .any(|name| name == set)
    {
        return Ok(());
    }
    Err(Failure::NotFound(format!(
        "cluster {cluster} has no broker {set}; `mqadmin cluster list` shows the brokers"
    )))
}

/// Returns the address of the slave to promote, or the name of its set if the user has chosen no slave.
async fn resolve_slave_or_set(cx: &Context, args: &ElectMasterArgs) -> Result<String, Failure> {
    let Some(set) = &args.set else {
        refuse_without(args.cluster.is_some(), "--clusterName", "--brokerName")?;
        return Ok(args.broker.clone());
    };
    let id = parse_broker_id(&args.broker).map_err(Failure::Usage)?;
    check_cluster(cx, args.cluster.as_deref(), set).await?;
    let leader = leader(cx, args.controllers.as_deref()).await?;
    let mut sets = cx
        .admin
        .in_sync_sets(&leader, std::slice::from_ref(set))
        .await?;
    let replicas = sets.replicas_info_table.remove(set).unwrap_or_default();
    let mut members = replicas
        .in_sync_replicas
        .into_iter()
        .chain(replicas.not_in_sync_replicas);
    members
        .find(|member| member.broker_id == id)
        .map(|member| member.broker_address)
        .ok_or_else(|| {
            Failure::NotFound(format!(
                "{set} has no brokerId {id}; `mqadmin broker elections` shows the members"
            ))
        })
}

const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn elect(cx: &Context, args: &ElectMasterArgs) -> Outcome {
    let slave_or_set = &*resolve_slave_or_set(cx, args).await?;
    let users_before = UsersOfSet::read(cx, slave_or_set).await;
    // Name servers that hold no elections have no leader. That is an error only with `--controllerAddress`.
    let (leader, why_no_leader) = match leader(cx, args.controllers.as_deref()).await {
        Ok(leader) => (Some(leader), None),
        Err(failure) if args.controllers.is_some() => return Err(failure),
        Err(failure) => (None, Some(failure)),
    };
    // The leader elects the master of any set that it knows. It also chooses the slave if the user has named none.
    if let Some(leader) = leader {
        let all_sets = cx
            .admin
            .in_sync_sets(&leader, &[])
            .await?
            .replicas_info_table;
        let candidate_id_in = |set: &ReplicasInfo| {
            let mut members = set.in_sync_replicas.iter().chain(&set.not_in_sync_replicas);
            members
                .find(|member| member.broker_address == slave_or_set)
                .map(|member| member.broker_id)
        };
        let sets_with_candidate_id = all_sets
            .iter()
            .map(|(name, set)| (name, candidate_id_in(set), set));
        if let Some((name, id, before)) = sets_with_candidate_id
            .into_iter()
            .find(|(name, id, _)| *name == slave_or_set || id.is_some())
        {
            cx.admin.elect_member(&leader, name, id, args.force).await?;
            if cx.dry_run {
                return Ok(Report::default().with_warnings(users_before.warning(slave_or_set)));
            }
            let by_force = id.is_some() && args.force;
            let (addr, elected) =
                wait_for_new_master(cx, &leader, (name, before), by_force).await?;
            return Ok(report(&addr, &elected).with_warnings(users_before.warning(&addr)));
        }
    }
    // No leader knows the set, so ask the slave itself.
    let addr = match slave_or_set.contains(':') {
        true => slave_or_set.to_owned(),
        false => most_up_to_date_slave(cx, slave_or_set).await?,
    };
    let elected = match (
        cx.admin.elect_master(&addr, args.force).await,
        why_no_leader,
    ) {
        // The slave would only advise this very command.
        (Err(_), Some(failure)) if uses_elections(cx, &addr).await => {
            return Err(Failure::Refused(format!(
                "no election is possible: {}. `mqadmin cluster health` says how to get a majority back",
                failure.describe()
            )));
        }
        (answer, _) => answer?,
    };
    let old_master_line = match &elected.old_master {
        None => None,
        Some(old) if elected.handed_over => Some(format!(
            "{old}, master before, has handed over and becomes its slave."
        )),
        Some(old) => Some(format!(
            "{old}, master before, becomes its slave when it comes back. If it is RocketMQ, do not start it as a \
             master again."
        )),
    };
    Ok(report(&addr, &elected)
        .lines(old_master_line)
        .with_warnings(users_before.warning(&addr)))
}

async fn uses_elections(cx: &Context, broker: &str) -> bool {
    let keys = minimq_ops::queries::brokers::config(cx, broker).await;
    keys.is_ok_and(|keys| {
        keys.get("enableControllerMode")
            .is_some_and(|value| value == "true")
    })
}

fn report(addr: &str, elected: &ElectedMaster) -> Report {
    let report = Report::new(json!({
        "master": addr, "brokerRole": elected.broker_role, "logEnd": elected.log_end, "oldMaster": elected.old_master,
        "handedOver": elected.handed_over,
    }));
    report.line(format!(
        "{addr} is master ({}). Its log goes on at {}.",
        elected.broker_role, elected.log_end
    ))
}

/// Waits until the set has an active master with a higher epoch than in `before`. Returns that master's address and
/// details.
async fn wait_for_new_master(
    cx: &Context,
    leader: &str,
    (name, before): (&str, &ReplicasInfo),
    by_force: bool,
) -> Result<(String, ElectedMaster), Failure> {
    let started = Instant::now();
    while started.elapsed() < ELECTION_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let Ok(mut sets) = cx.admin.in_sync_sets(leader, &[name.to_owned()]).await else {
            continue;
        };
        let current = sets.replicas_info_table.remove(name).unwrap_or_default();
        let Some(addr) = current
            .master_address
            .filter(|_| current.master_epoch > before.master_epoch)
        else {
            continue;
        };
        let Ok(runtime_stats) = cx.admin.broker_runtime(&addr).await else {
            continue;
        };
        if runtime_stats
            .get("brokerActive")
            .is_none_or(|active| active != "true")
        {
            continue;
        }
        let config = cx.admin.broker_config(&addr).await?;
        let config = PropertiesFile::parse(config.as_bytes()).unwrap_or_default();
        let was_alive = |id| {
            before
                .in_sync_replicas
                .iter()
                .any(|replica| Some(replica.broker_id) == id && replica.alive)
        };
        let mut elected = ElectedMaster::default();
        elected.broker_role = config.get("brokerRole").unwrap_or_default().to_owned();
        elected.log_end = number(&runtime_stats, "commitLogMaxOffset");
        elected.old_master = before.master_address.clone();
        // Assume an orderly handover if the old master was alive and in sync, and the election was not forced.
        elected.handed_over = was_alive(before.master_broker_id) && !by_force;
        return Ok((addr, elected));
    }
    Err(Failure::Refused(format!(
        "no other broker is master of {name} after {ELECTION_TIMEOUT:?}; see mqadmin broker elections -b {name}, and \
         the log of the name server {leader}"
    )))
}

/// Compares the slaves by epoch and then by end offset. The epoch comes first, because a longer log of an older epoch
/// may end with records that a later master lacks.
async fn most_up_to_date_slave(cx: &Context, broker: &str) -> Result<String, Failure> {
    let members = cx.list_brokers(None).await?;
    if members.iter().all(|member| member.broker_name != broker) {
        return Err(Failure::NotFound(format!(
            "no broker set is called {broker}: name a set, or a slave as host:port (`mqadmin cluster list` shows both)"
        )));
    }
    let slaves: Vec<BrokerAddress> = members
        .into_iter()
        .filter(|member| member.broker_name == broker && member.id != MASTER_ID)
        .collect();
    let runtimes = cx
        .map_concurrently(&slaves, |member| cx.admin.broker_runtime(&member.addr))
        .await;
    let ends = slaves.iter().zip(runtimes).filter_map(|(member, runtime)| {
        let stat = |key| runtime.as_ref().ok().map(|runtime| number(runtime, key));
        Some((
            (stat("commitLogEpoch")?, stat("commitLogMaxOffset")?),
            member,
        ))
    });
    let best = ends.max_by_key(|(end, _)| *end);
    best.map(|(_, member)| member.addr.clone()).ok_or_else(|| {
        Failure::NotFound(format!(
            "broker {broker} has no slave that answers (`mqadmin cluster list` shows who is there)"
        ))
    })
}
