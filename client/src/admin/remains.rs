//! The admin request that counts the data remaining on a broker set. Only mini-MQ brokers support it.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::report::remains::{Remains, RemainsQuery};

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Asks the master at `addr` how much data would be lost if its broker set, or the queues selected by `query`, were
    /// removed.
    pub async fn count_remains(&self, addr: &str, query: &RemainsQuery) -> Result<Remains> {
        let request = Command::request(request::COUNT_REMAINS).with_body(query.to_wire());
        self.fetch_with_long_timeout(addr, request, Remains::from_json)
            .await
    }
}
