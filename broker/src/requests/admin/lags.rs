//! Handles `GET_GROUP_LAGS`, which reports the lag of each consumer group in each topic that the caller may see.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::report::lag::{GroupReport, LagQuery, LagReport, TopicLag};

use super::super::context::{Handled, success};
use crate::base::Refusal;
use crate::lag::{Measurement, fill_oldest_message_ages, is_offline_and_unsubscribed, topics_of};
use crate::services::Broker;

pub(crate) fn group_lags(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let query = LagQuery::from_json(&request.body).map_err(Refusal::invalid_query)?;
    let groups = match &query.group {
        Some(group) => Vec::from_iter(broker.groups.get(group)),
        None => {
            let (_version, all_groups) = broker.groups.snapshot();
            all_groups
        }
    };
    let (mut report, mut measurements) = (LagReport::default(), Vec::new());
    for settings in groups
        .iter()
        .filter(|group| rights.sees_group(&group.group_name))
    {
        let name = settings.group_name.as_str();
        let mut topics = topics_of(broker, name);
        topics.retain(|topic| {
            query
                .topic
                .as_ref()
                .is_none_or(|requested| requested == topic)
                && rights.sees_group_in_topic(name, topic)
        });
        measurements.extend(
            topics
                .into_iter()
                .filter_map(|topic| Measurement::measure_and_record(broker, name, topic)),
        );
        let members = broker.clients.members_of(name);
        let mut group = GroupReport::default();
        group.is_paused = !settings.consume_enable;
        group.members = members
            .iter()
            .map(|member| member.client_id.to_string())
            .collect();
        report.groups.insert(name.to_owned(), group);
    }
    fill_oldest_message_ages(broker, &mut measurements);
    for measured in measurements {
        let lag = topic_lag(broker, &measured);
        if let Some(group) = report.groups.get_mut(measured.group) {
            group.topics.insert(measured.topic, lag);
        }
    }
    report
        .groups
        .retain(|_, group| query.topic.is_none() || !group.topics.is_empty());
    Ok(success(request).with_body(report.to_wire()))
}

fn topic_lag(broker: &Broker, measured: &Measurement<'_>) -> TopicLag {
    let (group, topic) = (measured.group, measured.topic.as_str());
    let mut lag = TopicLag::default();
    lag.delivery_rate = broker.stats.group_tps(topic, group);
    lag.flow = measured.flow;
    lag.has_deployed_filter = broker.deployed.attached(group, topic).is_some();
    lag.has_busy_worker = !broker.clients.is_online(group)
        && (0..measured.queues).any(|id| broker.positions.has_running_job(group, topic, id));
    lag.idle_ms = measured.idle_ms;
    lag.is_unsubscribed = is_offline_and_unsubscribed(broker, group, topic);
    lag.messages = measured.messages;
    lag.queues = measured.queues;
    lag.time_ms = measured.age_ms;
    lag
}
