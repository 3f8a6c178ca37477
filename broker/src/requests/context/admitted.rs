//! Keeps a request together with its sender's access rights, so that it can be authorised a second time. A request that
//! changes cluster-wide metadata has to wait for the name servers, and the sender's rights may be revoked meanwhile.

use minimq_common::acl::Rights;
use minimq_protocol::Command;

use crate::base::Refusal;
use crate::catalog::Requester;

pub(crate) struct AuthorizedRequest {
    pub(crate) request: Command,
    pub(crate) rights: Rights,
}

impl AuthorizedRequest {
    pub(crate) fn new(request: &Command, rights: &Rights) -> Self {
        Self {
            request: request.clone(),
            rights: rights.clone(),
        }
    }
}

impl Requester for AuthorizedRequest {
    fn rights(&self) -> &Rights {
        &self.rights
    }

    fn recheck_access(&self) -> Result<(), Refusal> {
        Ok(self.rights.require_named(&self.request)?)
    }
}
