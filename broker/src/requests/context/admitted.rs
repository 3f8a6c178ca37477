//! A request that waits for the cluster's catalog.

use minimq_common::acl::internal::Rights;
use minimq_protocol::Command;

use crate::base::Refusal;
use crate::catalog::Requester;

/// A request with the rights by which it was admitted.
pub(crate) struct Admitted {
    pub(crate) request: Command,
    pub(crate) rights: Rights,
}

impl Admitted {
    pub(crate) fn of(request: &Command, rights: &Rights) -> Self {
        Self {
            request: request.clone(),
            rights: rights.clone(),
        }
    }
}

impl Requester for Admitted {
    fn rights(&self) -> &Rights {
        &self.rights
    }

    fn recheck_access(&self) -> Result<(), Refusal> {
        Ok(self.rights.require_named(&self.request)?)
    }
}
