//! What is wrong with the copies of brokers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_common::acl::DIGEST_FIELD;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::health::{IS_LONE_NODE, NEEDS_NO_SLAVE};

use super::{Finding, Severity, finding};
use crate::context::{Context, Place};
use crate::queries::brokers::number;
use crate::queries::replication::absent_members;
use crate::text;
use crate::topology::Topology;

/// `haSlaveFallbehindMax`, where a broker does not tell it.
const FAR_BEHIND: i64 = 256 << 20;

/// Only the master's values count, so a difference shows only after a failover.
const FAILOVER_KEYS: [&str; 4] = [
    "masterAddress",
    "remotingAccessAddr",
    "minInSyncReplicas",
    "quickFailover",
];

/// A broker that answers, with its figures and settings.
pub(super) struct Told<'p> {
    pub(super) place: &'p Place,
    pub(super) figures: BTreeMap<String, String>,
    pub(super) config: BTreeMap<String, String>,
}

impl Told<'_> {
    fn end(&self) -> i64 {
        number(&self.figures, "commitLogMaxOffset")
    }
}

/// The [`FAILOVER_KEYS`] in which a member of an elected set differs from its master.
fn differing_keys(master: &Told<'_>, slave: &Told<'_>) -> Vec<Finding> {
    let is_elected = |told: &Told<'_>| {
        told.config
            .get("enableControllerMode")
            .is_some_and(|value| value == "true")
    };
    // An earlier release does not know all of these keys.
    let is_comparable =
        |told: &Told<'_>| is_elected(told) && told.config.contains_key("quickFailover");
    if !is_comparable(master) || !is_comparable(slave) {
        return Vec::new();
    }
    let differences = FAILOVER_KEYS.into_iter().filter_map(|key| {
        let [at_master, at_slave] =
            [master, slave].map(|told| told.config.get(key).filter(|value| !value.is_empty()));
        (at_master != at_slave).then(|| {
            let [at_master, at_slave] =
                [at_master, at_slave].map(|value| value.map_or("not set", String::as_str));
            finding(
                Severity::Warning,
                "members differ",
                format!(
                    "{key} of {} is {at_master} at {}, and {at_slave} at {}",
                    master.place.broker, master.place.addr, slave.place.addr
                ),
                "the set would behave differently after a failover",
                "give all members the same value, and restart them one by one",
            )
        })
    });
    differences.collect()
}

/// Finds the sets that have left one cluster or any, and that the name server still remembers.
pub(super) fn without_members(
    topology: &Topology,
    cluster: Option<&str>,
    found: &mut Vec<Finding>,
) {
    let info = &topology.info;
    let sets = info
        .cluster_addr_table
        .iter()
        .filter(|(name, _)| cluster.is_none_or(|wanted| wanted == *name))
        .flat_map(|(_, sets)| sets);
    for set in sets.filter(|set| !info.broker_addr_table.contains_key(*set)) {
        let remedy = if topology
            .catalogs
            .iter()
            .any(|catalog| catalog.sets.contains_key(set))
        {
            "start its brokers; if it has left for good, use `mqadmin broker retire`"
        } else {
            "start its brokers; if it has left for good, the name servers forget it after absentBrokerKeepTime"
        };
        found.push(finding(
            Severity::Error,
            "broker set away",
            format!("no broker of {set} is registered"),
            "consumers cannot get the messages that it stores",
            remedy,
        ));
    }
}

pub(super) async fn examine(cx: &Context, brokers: &[Told<'_>], found: &mut Vec<Finding>) {
    let answers = cx
        .all(brokers, |told| cx.admin.replication(&told.place.addr))
        .await;
    for (told, answer) in brokers.iter().zip(answers) {
        let replication = answer.ok();
        let others = || {
            let others = brokers
                .iter()
                .filter(|other| same_set(other.place, told.place));
            others.filter(|other| other.place.id != told.place.id)
        };
        let who = format!(
            "{} ({}) at {}",
            told.place.broker, told.place.id, told.place.addr
        );
        if told.place.id == 0 {
            found.extend(others().flat_map(|slave| differing_keys(told, slave)));
        }
        let trouble = replication.as_ref().and_then(|info| info.trouble.clone());
        if told.place.id == 0 {
            let slaves = replication.map_or(others().count(), |info| info.ha_connection_info.len());
            let role = told.config.get("brokerRole");
            let needs_no_slave = told.figures.contains_key(NEEDS_NO_SLAVE);
            let waits = role.is_some_and(|role| role == "SYNC_MASTER") && !needs_no_slave;
            if let Some(trouble) = trouble {
                found.push(finding(
                    if waits { Severity::Error } else { Severity::Warning },
                    "slaves cannot connect",
                    who,
                    format!("{trouble}. Its messages are on one disk only"),
                    "to have slaves, free that port and start the broker again, or choose another listenPort",
                ));
            } else if slaves == 0 && waits {
                found.push(finding(
                    Severity::Error,
                    "no slave",
                    who,
                    "brokerRole is SYNC_MASTER, but no slave copies it: its messages are on one disk only, and sends are refused or answered with SLAVE_NOT_AVAILABLE",
                    "start a slave: a broker with the same brokerName and another brokerId. Without elections, it needs brokerRole=SLAVE",
                ));
            } else if slaves == 0 && needs_no_slave && !told.figures.contains_key(IS_LONE_NODE) {
                found.push(finding(
                    Severity::Warning,
                    "no slave",
                    who,
                    "no slave copies it: it takes messages, but they are on one disk only",
                    "start the other nodes of --peers, or another broker with the same brokerName",
                ));
            }
            continue;
        }
        if let Some(trouble) = trouble {
            found.push(finding(
                Severity::Error,
                "nothing copied",
                who,
                trouble,
                "the reason says what helps; until then new messages are on the master's disk only",
            ));
            continue;
        }
        let Some(master) = others().find(|other| other.place.id == 0) else {
            continue;
        };
        let most = match number(&master.config, "haSlaveFallbehindMax") {
            most @ 1.. => most,
            _ => FAR_BEHIND,
        };
        let missing = master.end() - told.end();
        if missing >= most {
            let size = text::size(u64::try_from(missing).unwrap_or(0));
            found.push(finding(
                Severity::Warning,
                "copy far behind",
                format!("{who}: {size} are missing"),
                "they would be lost with the master's disk, and sends do not wait for this slave",
                "`mqadmin haStatus -i 5` shows whether it catches up; if not, network or disk of the slave are too slow",
            ));
        }
    }
}

/// Broker sets of which only slaves are known.
pub(super) fn without_master(places: &[Place], found: &mut Vec<Finding>) {
    for members in places.chunk_by(same_set) {
        // The first is the one with the least id.
        if let Some(Place { broker, .. }) = members.first().filter(|first| first.id != 0) {
            let slaves: Vec<&str> = members.iter().map(|place| place.addr.as_str()).collect();
            found.push(finding(
                Severity::Error,
                "no master",
                format!("{broker} has only slaves: {}", slaves.join(", ")),
                "it takes no messages; consumers get those that the slaves have",
                "start its master; if that is lost, `mqadmin broker elect` makes a slave the master",
            ));
        }
    }
}

/// Members of elected sets that are gone, and sets that have no others.
pub(super) async fn absent(
    cx: &Context,
    cluster: Option<&str>,
    places: &[Place],
    found: &mut Vec<Finding>,
) {
    // Name servers without a leader are a finding of their own.
    let members = absent_members(cx, cluster).await;
    let mut without_route = BTreeSet::new();
    for who in members.unwrap_or_default() {
        let set = who
            .rsplit_once(" (")
            .map_or(&*who, |(set, _)| set)
            .to_owned();
        if places.iter().all(|place| place.broker != set) && without_route.insert(set.clone()) {
            found.push(finding(
                Severity::Error,
                "no master",
                format!("{set} has no broker in the routes"),
                "it takes no messages, and consumers get none",
                "`mqadmin getSyncStateSet` shows its members. Start one of the in-sync set; a new set needs brokerId=0 and a brokerRole other than SLAVE",
            ));
        }
        found.push(finding(
            Severity::Warning,
            "replica away",
            who,
            "its set has one copy less, and the next loss may stop all sends",
            "start it; if it runs, its log says why it does not register",
        ));
    }
}

/// Master and slaves have one name in one cluster.
fn same_set(one: &Place, other: &Place) -> bool {
    (&one.cluster, &one.broker) == (&other.cluster, &other.broker)
}

async fn accounts_digest(cx: &Context, place: &Place) -> Option<String> {
    let request = Command::request(request::GET_BROKER_CLUSTER_ACL_INFO);
    let answer = cx.admin.raw(&place.addr, request).await.ok()?;
    // A broker that refuses the account, or has no access control, differs from one that answers.
    match answer.code {
        response::SYSTEM_ERROR | response::NO_PERMISSION => Some(String::new()),
        _ => answer.ext.get(DIGEST_FIELD).map(str::to_owned),
    }
}

/// The brokers whose accounts differ from those of the first that tells them, each as the second of a pair with that one.
pub(super) async fn differing_accounts<'p>(
    cx: &Context,
    places: &[&'p Place],
) -> Vec<(&'p Place, &'p Place)> {
    let digests = cx.all(places, async |&place| {
        Some((place, accounts_digest(cx, place).await?))
    });
    let mut digests = digests.await.into_iter().flatten();
    let Some((first, expected)) = digests.next() else {
        return Vec::new();
    };
    let differing = digests.filter(|(_, digest)| *digest != expected);
    differing.map(|(place, _)| (first, place)).collect()
}

/// Members whose accounts or white lists are not those of the first of their set, which is the master if there is one.
pub(super) async fn accounts(cx: &Context, alive: &[&Place], found: &mut Vec<Finding>) {
    let sets = alive.chunk_by(|one, other| same_set(one, other));
    for set in sets.filter(|members| members.len() > 1) {
        for (first, place) in differing_accounts(cx, set).await {
            found.push(finding(
                Severity::Warning,
                "accounts differ",
                format!("{} ({}) at {} differs from {}", place.broker, place.id, place.addr, first.addr),
                "accounts of aclFile and white lists are not copied, and users reach only a connected slave: after a failover, deleted accounts may work again and new ones fail",
                "repeat the changes that it missed with `-c`, see `mqadmin haStatus`, or give both the same keys and files for access control",
            ));
        }
    }
}

/// Members without a filter server in a set where another has one. `servers` are by the address of their broker.
pub(super) fn without_filter_server(
    places: &[Place],
    servers: &BTreeMap<String, Vec<String>>,
    found: &mut Vec<Finding>,
) {
    let has_one = |place: &Place| {
        servers
            .get(&place.addr)
            .is_some_and(|list| !list.is_empty())
    };
    let sets = places
        .chunk_by(same_set)
        .filter(|set| set.iter().any(has_one));
    for place in sets.flatten().filter(|place| !has_one(place)) {
        found.push(finding(
            Severity::Warning,
            "no filter server",
            format!("{} ({}) at {}", place.broker, place.id, place.addr),
            "another member of its set has one; while this one is master, consumers with a WebAssembly filter get nothing",
            "start a mqfiltersrv with this address as connectWhichBroker",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_has_only_slaves_is_pointed_out() {
        let place = |broker: &str, id| Place {
            cluster: "c".to_owned(),
            broker: broker.to_owned(),
            id,
            addr: format!("{broker}{id}:1"),
        };
        let mut found = Vec::new();
        without_master(&[place("a", 0), place("a", 1), place("b", 0)], &mut found);
        assert_eq!(found, []);
        without_master(&[place("a", 0), place("b", 1), place("b", 2)], &mut found);
        let what: Vec<&str> = found.iter().map(|one| one.what.as_str()).collect();
        assert_eq!(what, ["b has only slaves: b1:1, b2:1"]);
    }
}
