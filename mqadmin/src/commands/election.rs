//! `electMaster`: a slave takes the place of its master. The slave itself does that, or the name servers, if they elect the
//! masters of its set (`enableControllerMode`). `cleanBrokerMetadata`: the name servers forget a broker of such a set.

use std::time::{Duration, Instant};

use minimq_client::admin::ElectedMaster;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::body::ReplicasInfo;
use serde_json::json;

use super::user_gaps::UsersOfSet;
use crate::command::{CommandSpec, Kind, Outcome, long, optional, required};
use crate::context::{Context, Place};
use crate::failure::Failure;
use crate::queries::brokers::number;
use crate::queries::replication::leader;
use crate::report::Report;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "electMaster",
        about: "Promote a slave to master",
        example: "electMaster -b broker-a",
        options: &[
            required(
                'b',
                "brokerAddr",
                "The slave's host:port, or a broker's name to choose its most up-to-date slave",
            ),
            long(
                "force",
                Kind::Flag,
                "Promotes the slave even if it lacks messages, or its master runs and does not hand over",
            ),
        ],
        danger: Some("changes which broker takes the messages"),
        run: |cx| Box::pin(elect(cx)),
    },
    CommandSpec {
        name: "cleanBrokerMetadata",
        about: "Remove a broker that is gone from a set whose master is elected",
        example: "cleanBrokerMetadata --brokerName broker-a -b 2",
        options: &[
            optional(
                'a',
                "controllerAddress",
                "The name servers that elect masters; by default those of -n",
            ),
            long("brokerName", Kind::Required, "The broker's set"),
            required(
                'b',
                "brokerControllerIdsToClean",
                "The broker's brokerId, as getSyncStateSet shows it",
            ),
        ],
        danger: Some("removes a broker from its set"),
        run: |cx| Box::pin(remove(cx)),
    },
];

async fn remove(cx: &Context) -> Outcome {
    let (name, id) = (
        cx.text("brokerName")?,
        cx.text("brokerControllerIdsToClean")?,
    );
    let id: i64 = id
        .parse()
        .map_err(|_| Failure::Usage(format!("-b: expected one brokerId, not `{id}`")))?;
    let leader = leader(cx).await?;
    cx.admin.remove_member(&leader, name, id).await?;
    let report = Report::new(json!({"brokerName": name, "brokerId": id}));
    Ok(report.line(format!(
        "The broker with brokerId={id} is removed from {name}."
    )))
}

/// A new master takes messages after that at the latest.
const PATIENCE: Duration = Duration::from_secs(20);

async fn elect(cx: &Context) -> Outcome {
    let broker = cx.text("brokerAddr")?;
    let users = UsersOfSet::read(cx, broker).await;
    // Name servers that elect no masters know none.
    if let Ok(leader) = leader(cx).await {
        let sets = cx
            .admin
            .in_sync_sets(&leader, &[])
            .await?
            .replicas_info_table;
        let id = |set: &ReplicasInfo| {
            let mut members = set.in_sync_replicas.iter().chain(&set.not_in_sync_replicas);
            members
                .find(|member| member.broker_address == broker)
                .map(|member| member.broker_id)
        };
        let found = sets.iter().map(|(name, set)| (name, id(set), set));
        if let Some((name, id, before)) = found
            .into_iter()
            .find(|(name, id, _)| *name == broker || id.is_some())
        {
            cx.admin
                .elect_member(&leader, name, id, cx.flag("force"))
                .await?;
            if cx.dry_run {
                return Ok(Report::default().with_warnings(users.warning(broker)));
            }
            let by_force = id.is_some() && cx.flag("force");
            let (addr, elected) = elected(cx, &leader, (name, before), by_force).await?;
            return Ok(report(&addr, &elected).with_warnings(users.warning(&addr)));
        }
    }
    let addr = match broker.contains(':') {
        true => broker.to_owned(),
        false => longest(cx, broker).await?,
    };
    let elected = cx.admin.elect_master(&addr, cx.flag("force")).await?;
    let before = match &elected.old_master {
        None => None,
        Some(old) if elected.handed_over => Some(format!(
            "{old}, master before, has handed over and becomes its slave."
        )),
        Some(old) => Some(format!(
            "{old}, master before, becomes its slave when it comes back. If it is RocketMQ, do not start it as a master again."
        )),
    };
    Ok(report(&addr, &elected)
        .lines(before)
        .with_warnings(users.warning(&addr)))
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

/// Waits until the broker that the name servers elect in the place of `before` is master. Returns its address too.
async fn elected(
    cx: &Context,
    leader: &str,
    (name, before): (&str, &ReplicasInfo),
    by_force: bool,
) -> Result<(String, ElectedMaster), Failure> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let Ok(mut sets) = cx.admin.in_sync_sets(leader, &[name.to_owned()]).await else {
            continue;
        };
        let now = sets.replicas_info_table.remove(name).unwrap_or_default();
        let Some(addr) = now
            .master_address
            .filter(|_| now.master_epoch > before.master_epoch)
        else {
            continue;
        };
        let Ok(table) = cx.admin.broker_runtime(&addr).await else {
            continue;
        };
        if table
            .get("brokerActive")
            .is_none_or(|active| active != "true")
        {
            continue;
        }
        let config = cx.admin.broker_config(&addr).await?;
        let config = PropertiesFile::parse(config.as_bytes()).unwrap_or_default();
        let is_there = |id| {
            before
                .in_sync_replicas
                .iter()
                .any(|one| Some(one.broker_id) == id && one.alive)
        };
        let elected = ElectedMaster {
            broker_role: config.get("brokerRole").unwrap_or_default().to_owned(),
            log_end: number(&table, "commitLogMaxOffset"),
            old_master: before.master_address.clone(),
            handed_over: is_there(before.master_broker_id) && !by_force,
        };
        return Ok((addr, elected));
    }
    Err(Failure::Refused(format!(
        "no other broker is master of {name} after {PATIENCE:?}; see mqadmin getSyncStateSet -b {name}, and the log of the name \
         server {leader}"
    )))
}

/// The slave of a broker with the most of what was acknowledged: a log that ends later may end with what its master lost.
async fn longest(cx: &Context, broker: &str) -> Result<String, Failure> {
    let places = cx.places(None).await?;
    let slaves: Vec<Place> = places
        .into_iter()
        .filter(|place| place.broker == broker && place.id != 0)
        .collect();
    let tables = cx
        .all(&slaves, |place| cx.admin.broker_runtime(&place.addr))
        .await;
    let ends = slaves.iter().zip(tables).filter_map(|(place, table)| {
        let figure = |key| table.as_ref().ok().map(|table| number(table, key));
        Some((
            (figure("commitLogEpoch")?, figure("commitLogMaxOffset")?),
            place,
        ))
    });
    let longest = ends.max_by_key(|(end, _)| *end);
    longest.map(|(_, place)| place.addr.clone()).ok_or_else(|| {
        Failure::NotFound(format!(
            "broker {broker} has no slave that answers (mqadmin clusterList shows who is there: slaves have a BID above 0)"
        ))
    })
}
