//! The connections of the members of a group.

use std::sync::Arc;

use minimq_protocol::body::{ClientVersions, ConsumerConnection, FullConsumerConnection};

use crate::connection::context::Context;
use crate::failure::Failure;

/// Combines what the brokers report about the members of a group. A member needs to be connected to only one of them.
pub(crate) async fn all_connections(
    cx: &Context,
    group: &str,
    broker: Option<&str>,
) -> Result<FullConsumerConnection, Failure> {
    let brokers: Vec<String> = match broker {
        Some(broker) => vec![cx.broker_addr(broker).await?],
        None => {
            let brokers = cx.admin.brokers_of_group(group).await?;
            brokers.into_iter().map(|(_, addr)| addr).collect()
        }
    };
    let answers = cx
        .map_concurrently(&brokers, |addr| {
            cx.admin.full_consumer_connections(group, Some(addr))
        })
        .await;
    let (mut all, mut failed, mut found) = (ConsumerConnection::default(), None, false);
    let mut extras = ClientVersions::default();
    for (addr, answer) in brokers.iter().zip(answers) {
        match answer {
            Ok(part) => {
                found = true;
                for (client, version) in part.extras.client_versions.iter().flatten() {
                    extras.insert(client, version);
                }
                let part = Arc::unwrap_or_clone(part.base);
                for one in part.connection_set {
                    let known = all.connection_set.iter();
                    if !known.clone().any(|c| c.client_id == one.client_id) {
                        all.connection_set.push(one);
                    }
                }
                all.subscription_table.extend(part.subscription_table);
                all.consume_type = all.consume_type.or(part.consume_type);
                all.message_model = all.message_model.or(part.message_model);
                all.consume_from_where = all.consume_from_where.or(part.consume_from_where);
            }
            Err(error) => {
                if error.code().is_none() {
                    cx.reach.note_silent(addr);
                }
                failed = Some(error);
            }
        }
    }
    all.connection_set
        .sort_by(|a, b| a.client_id.cmp(&b.client_id));
    match failed {
        Some(error) if !found => Err(error.into()),
        _ => Ok(FullConsumerConnection {
            base: all.into(),
            extras,
        }),
    }
}
