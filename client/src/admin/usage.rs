//! Admin requests that fetch the lag of all consumer groups, the size of all topics, or all clients, in a single round
//! trip. Only mini-MQ brokers support them.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::internal::clients::ClientList;
use minimq_protocol::internal::lag::{LagQuery, LagReport};
use minimq_protocol::internal::usage::{UsageQuery, UsageReport};

use super::Admin;
use crate::error::Result;

/// Fetches the lag of consumer groups from the broker at `addr`.
pub async fn group_lags(admin: &Admin, addr: &str, query: &LagQuery) -> Result<LagReport> {
    let request = Command::request(request::GET_GROUP_LAGS).with_body(query.to_wire());
    admin
        .fetch_with_long_timeout(addr, request, LagReport::from_json)
        .await
}

/// Fetches the sizes of topics from the broker at `addr`.
pub async fn topic_usage(admin: &Admin, addr: &str, query: &UsageQuery) -> Result<UsageReport> {
    let request = Command::request(request::GET_TOPIC_USAGE).with_body(query.to_wire());
    admin
        .fetch_with_long_timeout(addr, request, UsageReport::from_json)
        .await
}

/// Fetches the clients that are connected to the broker at `addr`.
pub async fn clients(admin: &Admin, addr: &str) -> Result<ClientList> {
    let request = Command::request(request::GET_CLIENTS);
    admin
        .fetch_with_long_timeout(addr, request, ClientList::from_json)
        .await
}
