//! Admin requests for quotas, which only mini-MQ brokers support. The quotas of a topic or a group are set as its
//! attributes instead.

use minimq_protocol::Command;
use minimq_protocol::body::QuotaList;
use minimq_protocol::code::request;
use minimq_protocol::header::UpdateAccountQuotaRequest;

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Changes the quotas of an account on the master at `addr`. `changes` is a comma-separated list in which
    /// `+key=value` sets a quota and `-key` removes one, such as `+send.rate=1000,-consume.rate`.
    pub async fn update_account_quota(
        &self,
        addr: &str,
        account: &str,
        changes: &str,
    ) -> Result<()> {
        let mut header = UpdateAccountQuotaRequest::default();
        header.account = account;
        header.attributes = changes;
        let request = Command::request_with(request::UPDATE_ACCOUNT_QUOTA, &header);
        self.call(addr, request).await.map(drop)
    }

    /// Lists the quotas of the broker at `addr`, with their current usage.
    pub async fn quotas(&self, addr: &str) -> Result<QuotaList> {
        let request = Command::request(request::GET_QUOTAS);
        self.fetch(addr, request, QuotaList::from_json).await
    }
}
