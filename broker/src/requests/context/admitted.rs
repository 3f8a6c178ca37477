//! Keeps a request together with its sender's rights while it waits for a change of the catalog (the cluster-wide
//! metadata). The catalog may revoke those rights meanwhile, so the request can be authorised again.

use minimq_common::acl::internal::Rights;
use minimq_protocol::Command;

use crate::base::Refusal;
use crate::catalog::Requester;

/// A request that has passed access control, and its sender's rights.
pub(crate) struct AuthorizedRequest {
    pub(crate) request: Command,
    pub(crate) rights: Rights,
}

impl AuthorizedRequest {
    pub(crate) fn of(request: &Command, rights: &Rights) -> Self {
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
