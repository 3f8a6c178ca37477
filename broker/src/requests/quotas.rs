//! Admin requests that change an account's rate quotas and that list all quotas. The quota of a topic or group is
//! changed elsewhere, as one of its attributes.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::body::{QuotaList, attribute_changes};
use minimq_protocol::header::UpdateAccountQuotaRequest;
use minimq_protocol::settings::attributes::Owner;

use super::context::{Handled, success};
use super::settings::SettingChange;
use crate::base::Refusal;
use crate::services::Broker;

pub(super) fn update_account(_: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    let header: UpdateAccountQuotaRequest<'_> = request.header()?;
    let changes = attribute_changes(header.attributes).map_err(Refusal::error)?;
    if changes.is_empty() {
        return Err(Refusal::error(
            "attributes names no change: give one such as +send.rate=1000 or -send.rate",
        ));
    }
    let account = header.account.to_owned();
    Ok(SettingChange::Quotas { account, changes })
}

pub(crate) fn list(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut list = QuotaList::default();
    list.quotas = broker.quotas.usage(|owner, name| match owner {
        Owner::Topic => rights.sees_topic(name),
        Owner::Group => rights.sees_group(name),
        Owner::Account => {
            rights.caller().is_some_and(|caller| caller.name() == name)
                || rights.may_list([AccessLevel::Inspect.on_cluster()])
        }
    });
    Ok(success(request).with_body(list.to_wire()))
}
