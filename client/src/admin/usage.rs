//! Admin requests that fetch the lag of all consumer groups, the size of all topics, or all clients, in a single round
//! trip. Only mini-MQ brokers support them.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::report::clients::ClientList;
use minimq_protocol::report::lag::{LagQuery, LagReport};
use minimq_protocol::report::usage::{UsageQuery, UsageReport};

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Fetches the lag of consumer groups from the broker at `addr`.
    pub async fn group_lags(&self, addr: &str, query: &LagQuery) -> Result<LagReport> {
        let request = Command::request(request::GET_GROUP_LAGS).with_body(query.to_wire());
        self.fetch_with_long_timeout(addr, request, LagReport::from_json)
            .await
    }

    /// Fetches the sizes of topics from the broker at `addr`.
    pub async fn topic_usage(&self, addr: &str, query: &UsageQuery) -> Result<UsageReport> {
        let request = Command::request(request::GET_TOPIC_USAGE).with_body(query.to_wire());
        self.fetch_with_long_timeout(addr, request, UsageReport::from_json)
            .await
    }

    /// Fetches the clients that are connected to the broker at `addr`.
    pub async fn clients(&self, addr: &str) -> Result<ClientList> {
        let request = Command::request(request::GET_CLIENTS);
        self.fetch_with_long_timeout(addr, request, ClientList::from_json)
            .await
    }
}
