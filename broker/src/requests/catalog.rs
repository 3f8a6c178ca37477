//! Admin requests about this broker set's membership in the catalog. To join, `mqadmin` exports the set's local
//! settings, merges them into the catalog, and sends a join request.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::catalog::sets::Join;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;

use super::context::{Handled, PendingResponse, success};
use crate::base::Refusal;
use crate::services::Broker;

/// Reports whether this broker follows the catalog, and which entries it has not applied yet.
pub(super) fn membership(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut report = broker.catalog.report();
    report.pending.retain(|key, _| match Kind::split(key) {
        // `Mark` is the tombstone of a deleted topic.
        Some((Kind::Topic | Kind::Mark, topic)) => rights.sees_topic(topic),
        Some((Kind::Group, group)) => rights.sees_group(group),
        _ => rights.is_admin(),
    });
    Ok(success(request).with_body(report.to_wire()))
}

/// Returns this set's settings, including passwords.
pub(super) fn settings(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let (broker, owned_request) = (broker.clone(), request.clone());
    Ok(PendingResponse::deferred(request, async move {
        let settings = broker.catalog.export_settings().await?;
        // With access control on, require an admin's signature: an IP white list can let non-admins get this far. Check
        // after the export, because the export first catches up with the catalog, which may delete the sender's
        // account.
        if broker
            .access
            .as_ref()
            .is_some_and(|control| !control.is_signed_by_admin(&owned_request))
        {
            let remark = "the settings have passwords: sign the request as a Super user or with an admin account";
            return Err(Refusal::new(response::NO_PERMISSION, remark));
        }
        Ok(success(&owned_request).with_body(settings.to_wire()).into())
    }))
}

pub(super) fn join(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    // The parse error is discarded, because it could quote a password.
    let join = Join::from_json(&request.body)
        .ok()
        .filter(|join| join.version.revision > 0);
    let join = join.ok_or_else(|| Refusal::error("the body is not a request to join a catalog"))?;
    let (broker, owned_request) = (broker.clone(), request.clone());
    Ok(PendingResponse::deferred(request, async move {
        Ok(match broker.catalog.join(&join).await? {
            Ok(change) => {
                let answer = success(&owned_request).with_body(broker.catalog.report().to_wire());
                let awaits_registration = true;
                PendingResponse::after(change, answer).and_registered(awaits_registration)
            }
            Err(conflict) => conflict.to_answer(&owned_request).into(),
        })
    }))
}
