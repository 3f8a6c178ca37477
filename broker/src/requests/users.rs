//! Requests about users and policies: 3001 to 3010 (`AdminBrokerProcessor` of RocketMQ 5.5), and our own 31050. Slaves serve
//! them too, because users are not copied.

use std::sync::Arc;

use minimq_common::acl::AccessControl;
use minimq_common::acl::internal::{USER_REMARK, UserError};
use minimq_protocol::Command;
use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::code::response;
use minimq_protocol::header::{
    AclRequest, CheckAccessRequest, ListAclsRequest, ListUsersRequest, REVEAL_PASSWORDS,
    UserRequest,
};
use minimq_protocol::json::{self, Flavour, ToJson};

use crate::base::Refusal;
use crate::services::Broker;

use super::context::{Handled, success};

impl From<UserError> for Refusal {
    fn from(error: UserError) -> Self {
        Self::new(error.code, format!("{USER_REMARK}{error}"))
    }
}

fn control(broker: &Broker) -> Result<&AccessControl, UserError> {
    broker.access.as_deref().ok_or_else(UserError::switched_off)
}

fn username(request: &Command) -> Result<&str, Refusal> {
    Ok(request
        .header::<UserRequest<'_>>()?
        .username
        .unwrap_or_default())
}

fn user_in(request: &Command) -> Result<UserInfo, Refusal> {
    let mut user = if request.body.is_empty() {
        UserInfo::default()
    } else {
        UserInfo::from_json(&request.body).map_err(UserError::from)?
    };
    user.username = username(request)?.to_owned();
    Ok(user)
}

/// A new user would take the place of such an account, and a deleted one would bring it back.
fn refuse_plain_account(control: &AccessControl, name: &str) -> Result<(), Refusal> {
    if control.has_plain_account(name) {
        let remark = format!(
            "{name} is an account of aclFile: first remove it there, or with deleteAclConfig"
        );
        return Err(UserError::from(remark).into());
    }
    Ok(())
}

/// If nothing is found, the answer has no body.
fn found(request: &Command, body: Option<impl ToJson>) -> Command {
    let body = body.map(|body| json::encode(&body, Flavour::Fastjson));
    success(request).with_body(body.unwrap_or_default())
}

/// Code 3001.
pub(super) fn create(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = control(broker)?;
    let user = user_in(request)?;
    refuse_plain_account(control, &user.username)?;
    control.change_users(|users| users.create(&user, control.is_signed_by_admin(request)))?;
    Ok(success(request))
}

/// Code 3002.
pub(super) fn update(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = control(broker)?;
    let user = user_in(request)?;
    control.change_users(|users| users.update(&user, control.is_signed_by_admin(request)))?;
    Ok(success(request))
}

/// Code 3003.
pub(super) fn delete(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = control(broker)?;
    let name = username(request)?;
    refuse_plain_account(control, name)?;
    control.change_users(|users| users.delete(name, control.is_signed_by_admin(request)))?;
    Ok(success(request))
}

/// Code 3004.
pub(super) fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let user = control(broker)?.users()?.get(username(request)?)?;
    Ok(found(request, user))
}

/// Code 3005.
pub(super) fn list(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = control(broker)?;
    let header: ListUsersRequest<'_> = request.header()?;
    let with_passwords = header.reveal == Some(REVEAL_PASSWORDS);
    if with_passwords && !control.is_signed_by_admin(request) {
        return Err(UserError::from("only a Super user may copy users".to_owned()).into());
    }
    let users = control
        .users()?
        .list(header.filter.unwrap_or_default(), with_passwords);
    Ok(found(request, (!users.is_empty()).then_some(users)))
}

/// Codes 3006 and 3007.
pub(super) fn merge_acl(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = control(broker)?;
    let header: AclRequest<'_> = request.header()?;
    let mut acl = AclInfo::from_json(&request.body).map_err(UserError::from)?;
    if acl.subject.trim().is_empty() {
        acl.subject = header.subject.unwrap_or_default().to_owned();
    }
    control.change_users(|users| users.merge_acl(&acl))?;
    Ok(success(request))
}

/// Code 3008.
pub(super) fn delete_acl(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: AclRequest<'_> = request.header()?;
    let subject = header.subject.unwrap_or_default();
    control(broker)?
        .change_users(|users| users.delete_acl(subject, header.policy_type, header.resource))?;
    Ok(success(request))
}

/// Code 3009.
pub(super) fn get_acl(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: AclRequest<'_> = request.header()?;
    let acl = control(broker)?
        .users()?
        .acl(header.subject.unwrap_or_default())?;
    Ok(found(request, acl))
}

/// Code 3010.
pub(super) fn list_acls(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: ListAclsRequest<'_> = request.header()?;
    let acls = control(broker)?.users()?.acls(
        header.subject_filter.unwrap_or_default(),
        header.resource_filter.unwrap_or_default(),
    );
    Ok(found(request, (!acls.is_empty()).then_some(acls)))
}

/// Code 31050.
pub(super) fn check_access(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: CheckAccessRequest<'_> = request.header()?;
    let Some(control) = &broker.access else {
        return Err(Refusal::error(
            "access control is off, so everybody may do everything",
        ));
    };
    let verdict = control
        .explain(&header)
        .map_err(|remark| Refusal::new(response::INVALID_PARAMETER, remark))?;
    Ok(success(request).with_body(verdict.to_wire()))
}
