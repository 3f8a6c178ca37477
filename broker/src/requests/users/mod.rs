//! Admin requests for the users and policies of ACL 2.0 (`AdminBrokerProcessor` of RocketMQ 5.5). A `Super` user is an
//! administrator.

mod change;
mod edit;

use std::sync::Arc;

pub(super) use change::{change, change_for_slave, may_be_repeat};
use edit::username;
use minimq_common::acl::{AccessControl, UserError};
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    AclRequest, CheckAccessRequest, ListAclsRequest, ListUsersRequest, REVEAL_PASSWORDS,
};
use minimq_protocol::json::{self, Flavour, ToJson};
use minimq_protocol::refusal::RefusalKind;

use super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

fn access_control(broker: &Broker) -> Result<&AccessControl, UserError> {
    broker.access.as_deref().ok_or_else(UserError::switched_off)
}

fn json_answer(request: &Command, body: Option<impl ToJson>) -> Command {
    let body = body.map(|body| json::encode(&body, Flavour::Fastjson));
    success(request).with_body(body.unwrap_or_default())
}

pub(super) fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let user = access_control(broker)?.users()?.get(username(request)?)?;
    Ok(json_answer(request, user))
}

pub(super) fn list(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = access_control(broker)?;
    let header: ListUsersRequest<'_> = request.header()?;
    let with_passwords = header.reveal == Some(REVEAL_PASSWORDS);
    if with_passwords && !control.is_signed_by_admin(request) {
        return Err(UserError::from("only a Super user may copy users".to_owned()).into());
    }
    // A broker that lacks the current users may still accept a password from its configuration that has since been
    // changed. So it reveals no passwords: someone who knows only the old one could learn the password with which
    // brokers sign their requests.
    if with_passwords && let Some(reason) = broker.replication.missing_users_problem() {
        return Err(UserError::from(reason).into());
    }
    let users = control
        .users()?
        .list(header.filter.unwrap_or_default(), with_passwords);
    Ok(json_answer(request, (!users.is_empty()).then_some(users)))
}

pub(super) fn get_acl(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: AclRequest<'_> = request.header()?;
    let acl = access_control(broker)?
        .users()?
        .acl(header.subject.unwrap_or_default())?;
    Ok(json_answer(request, acl))
}

pub(super) fn list_acls(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: ListAclsRequest<'_> = request.header()?;
    let acls = access_control(broker)?.users()?.acls(
        header.subject_filter.unwrap_or_default(),
        header.resource_filter.unwrap_or_default(),
    );
    Ok(json_answer(request, (!acls.is_empty()).then_some(acls)))
}

pub(super) fn check_access(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: CheckAccessRequest<'_> = request.header()?;
    let Some(control) = &broker.access else {
        return Err(
            Refusal::error("access control is off, so everybody may do everything")
                .with_kind(RefusalKind::AccessControlOff),
        );
    };
    let verdict = control
        .explain(&header)
        .map_err(|remark| Refusal::new(response::INVALID_PARAMETER, remark))?;
    Ok(success(request).with_body(verdict.to_wire()))
}
