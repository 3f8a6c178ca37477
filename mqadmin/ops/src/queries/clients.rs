//! Lists the clients that are connected to any broker.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::report::clients::ConnectedClient;

use crate::connection::context::Context;
use crate::failure::Failure;

/// RocketMQ's Java client is always in this producer group too.
const INNER_PRODUCER_GROUP: &str = "CLIENT_INNER_PRODUCER";

/// One client, with the groups that it belongs to at any broker.
#[derive(Default)]
pub struct ClientSummary {
    pub id: String,
    pub user: Option<String>,
    pub host: String,
    pub language: String,
    pub version: String,
    pub producer_groups: BTreeSet<String>,
    pub consumer_groups: BTreeSet<String>,
}

impl ClientSummary {
    fn add(&mut self, client: ConnectedClient) {
        let groups = client.producer_groups.into_iter();
        self.producer_groups
            .extend(groups.filter(|group| group != INNER_PRODUCER_GROUP));
        self.consumer_groups.extend(client.consumer_groups);
        self.language = client.language;
        self.version = client.version;
    }
}

pub fn group_list(groups: &BTreeSet<String>) -> String {
    match Vec::from_iter(groups.iter().map(String::as_str)).join(",") {
        text if text.is_empty() => "-".to_owned(),
        text => text,
    }
}

/// The clients, sorted by user, host and id, and an error message for each broker that did not answer.
pub async fn connected(
    cx: &Context,
    brokers: &[String],
) -> Result<(Vec<ClientSummary>, Vec<String>), Failure> {
    let ask = |addr| cx.admin.clients(addr);
    let (answers, failures) = cx.fan_out(brokers, ask).await?;
    let mut clients: BTreeMap<_, ClientSummary> = BTreeMap::new();
    for client in answers.into_iter().flat_map(|(_, list)| list.clients) {
        // Drop the port, because a client connects to each broker from a different one.
        let host = client.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let key = (
            client.account.clone(),
            host.to_owned(),
            client.client_id.clone(),
        );
        let new_summary = |(user, host, id): &(Option<String>, String, String)| ClientSummary {
            id: id.clone(),
            user: user.clone(),
            host: host.clone(),
            ..ClientSummary::default()
        };
        clients
            .entry(key)
            .or_insert_with_key(new_summary)
            .add(client);
    }
    Ok((clients.into_values().collect(), failures))
}
