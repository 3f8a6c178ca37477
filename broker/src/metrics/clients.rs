//! Prometheus metrics of producer and consumer connections, by client language and version.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use minimq_common::monitoring::Series;
use minimq_protocol::body::ConsumeType;
use minimq_protocol::name;
use minimq_protocol::wire::version;

use super::bool_label;
use crate::clients::Member;
use crate::services::Broker;

/// A client's language and version, as label values in the format of RocketMQ 5.x.
fn language_and_version(member: &Member) -> (String, String) {
    let language = member.language.name().unwrap_or("OTHER");
    let version: Cow<'_, str> = version::name(member.version);
    (language.to_lowercase(), version.to_lowercase())
}

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let mut producers: BTreeMap<(String, String), i64> = BTreeMap::new();
    for member in broker.clients.all_producers().values().flatten() {
        *producers.entry(language_and_version(member)).or_default() += 1;
    }
    let mut family = series.family("rocketmq_producer_connections", "Producers connected")?;
    for ((language, version), connections) in &producers {
        let labels = [
            ("language", language.as_str()),
            ("version", version),
            ("protocol_type", "remoting"),
        ];
        family.add(labels, *connections)?;
    }
    drop(family);

    let mut family = series.family("rocketmq_consumer_connections", "Consumers connected")?;
    for group in broker.clients.consumer_groups() {
        let Some(group_info) = broker.clients.group(&group) else {
            continue;
        };
        let mode = match group_info.consume_type {
            Some(ConsumeType::ConsumeActively) => "pull",
            _ => "push",
        };
        let mut members: BTreeMap<(String, String), i64> = BTreeMap::new();
        for member in &group_info.members {
            *members.entry(language_and_version(member)).or_default() += 1;
        }
        for ((language, version), connections) in &members {
            let labels = [
                ("consumer_group", group.as_str()),
                ("language", language),
                ("version", version),
                ("consume_mode", mode),
                ("protocol_type", "remoting"),
                ("is_system", bool_label(name::is_system_group(&group))),
            ];
            family.add(labels, *connections)?;
        }
    }
    Ok(())
}
