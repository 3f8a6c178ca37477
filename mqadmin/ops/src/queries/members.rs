//! Reads the connected members of a consumer group, and their subscriptions, from the group's brokers.

use minimq_protocol::body::ConsumerConnection;

use crate::connection::context::Context;
use crate::failure::Failure;

/// Merges the member lists of all the group's brokers, or reads only that of `broker`. Failed requests are ignored
/// unless all fail.
pub async fn all_connections(
    cx: &Context,
    group: &str,
    broker: Option<&str>,
) -> Result<ConsumerConnection, Failure> {
    let brokers: Vec<String> = match broker {
        Some(broker) => vec![cx.broker_addr(broker).await?],
        None => {
            let brokers = cx.admin.brokers_of_group(group).await?;
            brokers.into_iter().map(|(_, addr)| addr).collect()
        }
    };
    let answers = cx
        .map_concurrently(&brokers, |addr| {
            cx.admin.consumer_connections(group, Some(addr))
        })
        .await;
    let (mut merged, mut last_error, mut has_answer) = (ConsumerConnection::default(), None, false);
    for (addr, answer) in brokers.iter().zip(answers) {
        match answer {
            Ok(report) => {
                has_answer = true;
                merged.client_versions.merge(report.client_versions);
                for connection in report.connection_set {
                    let is_listed = merged
                        .connection_set
                        .iter()
                        .any(|listed| listed.client_id == connection.client_id);
                    if !is_listed {
                        merged.connection_set.push(connection);
                    }
                }
                merged.subscription_table.extend(report.subscription_table);
                merged.consume_type = merged.consume_type.or(report.consume_type);
                merged.message_model = merged.message_model.or(report.message_model);
                merged.consume_from_where = merged.consume_from_where.or(report.consume_from_where);
            }
            Err(error) => {
                // An error without a result code means that the broker has not answered.
                if error.code().is_none() {
                    cx.reach.record_unanswered(addr);
                }
                last_error = Some(error);
            }
        }
    }
    merged
        .connection_set
        .sort_by(|a, b| a.client_id.cmp(&b.client_id));
    match last_error {
        Some(error) if !has_answer => Err(error.into()),
        _ => Ok(merged),
    }
}
