//! Admin requests for quotas (rate limits), which only mini-MQ brokers support. Account quotas are set here; topic and
//! group quotas are set as attributes of the topic or group. Numbers in parentheses are request codes.

use minimq_protocol::Command;
use minimq_protocol::body::QuotaList;
use minimq_protocol::code::request;
use minimq_protocol::header::UpdateAccountQuotaRequest;

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Changes the quotas of an account at a master (31085). `changes` is a text such as `+send.rate=1000,-consume.rate`.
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

    /// The quotas of a broker, and how they are used (31086).
    pub async fn quotas(&self, addr: &str) -> Result<QuotaList> {
        let request = Command::request(request::GET_QUOTAS);
        self.fetch(addr, request, QuotaList::from_json).await
    }
}
