//! Queries each name server for its health, its registered brokers, and whether it knows a Raft leader.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::report::health::{DEPLOYMENT, Deployment};
use minimq_protocol::text::address_list;

use crate::connection::context::Context;
use crate::queries::health::Health;
use crate::queries::parse_properties;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Elections {
    /// The server does not take part in elections, or has not answered.
    Unknown,
    NoLeader,
    HasLeader,
}

#[derive(Clone)]
pub struct NameServer {
    pub addr: String,
    pub state: Health,
    pub elections: Elections,
    /// The addresses of the brokers registered at this server, or the error of that request.
    pub brokers: Result<BTreeSet<String>, String>,
    /// The deployment of the `minimq` process in which the server runs, if any.
    pub(super) deployment: Option<Deployment>,
    /// The number of name servers in this server's Raft group; 1 if it has no group or did not answer.
    pub(super) group_size: usize,
}

impl NameServer {
    pub(super) async fn read_all(cx: &Context) -> Vec<Self> {
        let addrs = cx.admin.name_servers();
        cx.map_concurrently(&addrs, |addr| Self::read(cx, addr))
            .await
    }

    async fn read(cx: &Context, addr: &str) -> Self {
        // The answer to `GET_NAMESRV_CONFIG` also reports health and deployment, in its header fields (`ext`).
        let (config_answer, cluster_info, leader) = tokio::join!(
            biased;
            cx.admin.raw(addr, Command::request(request::GET_NAMESRV_CONFIG)),
            cx.admin.cluster_info_at(addr),
            cx.admin.leading_name_server(addr),
        );
        let brokers = cluster_info.map(|info| {
            let broker_sets = info.broker_addr_table.into_values();
            broker_sets
                .flat_map(|set| set.broker_addrs.into_values())
                .collect()
        });
        Self {
            addr: addr.to_owned(),
            state: Health::of_answer(addr, &config_answer),
            elections: match leader {
                Ok(Some(_)) => Elections::HasLeader,
                Ok(None) => Elections::NoLeader,
                Err(_) => Elections::Unknown,
            },
            brokers: brokers.map_err(|error| error.to_string()),
            group_size: config_answer.as_ref().map_or(1, raft_group_size),
            deployment: config_answer
                .ok()
                .and_then(|answer| Deployment::from_field(answer.ext.get(DEPLOYMENT))),
        }
    }

    pub(super) fn can_vote(&self) -> bool {
        !self.state.is_unreachable() && self.state.disk_failure().is_none()
    }
}

fn raft_group_size(config_answer: &Command) -> usize {
    let config = parse_properties(&String::from_utf8_lossy(&config_answer.body));
    config
        .get("controllerDLegerPeers")
        .map_or(1, |peers| address_list(peers).count().max(1))
}
