//! Audit logging of admin requests.

use minimq_common::acl::{AuditedChange, audit_change_via};
use minimq_protocol::Command;
use minimq_protocol::body::{AclInfo, FilterAttachment, UserInfo};
use minimq_protocol::code::request;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::header::SDK_PEER;
use minimq_remoting::Responder;

use super::client_fields::unwrap_forwarded;
use super::{Handled, RequestContext};
use crate::config::BrokerConfig;

/// Answers a request once its handler has finished, and writes the audit log line if the request is audited.
pub(crate) struct AuditedResponder {
    responder: Responder,
    /// `None` if the request is not audited or access control is off.
    audit_entry: Option<AuditedChange>,
}

impl AuditedResponder {
    pub(crate) fn respond(self, handled: Handled) {
        let answer = handled.unwrap_or_else(|refusal| refusal.to_answer(self.responder.request()));
        if let Some(change) = self.audit_entry {
            change.answered(&answer);
        }
        self.responder.respond(answer);
    }
}

impl RequestContext<'_, '_> {
    pub(crate) fn audited_responder(&mut self, request: &Command) -> AuditedResponder {
        let access_control = self.broker.access.as_ref().filter(|_| is_audited(request));
        let mut audit_entry = access_control.map(|access_control| {
            if let Some(caller) = self
                .rights
                .caller()
                .filter(|_| request.ext.contains(SDK_PEER))
            {
                return AuditedChange::of_proxied(caller);
            }
            // If a slave has forwarded the request, attribute it to the original client.
            match unwrap_forwarded(access_control, self.session.source(), request) {
                Some((client, request)) => audit_change_via(access_control, &request, client),
                None => audit_change_via(access_control, request, self.session.source()),
            }
        });
        if let Some(change) = &mut audit_entry {
            add_body(change, request);
        }
        AuditedResponder {
            responder: self.answers.later(request.id()),
            audit_entry,
        }
    }
}

fn is_audited(command: &Command) -> bool {
    match command.code {
        // Listing users changes nothing, but with `reveal` it discloses the passwords.
        request::AUTH_LIST_USER => command.ext.contains("reveal"),
        // Verification is paged. Only the first request, which has no `after` cursor, is logged.
        request::VERIFY_ARCHIVE => !command.ext.contains("after"),
        code => Trait::Audited.applies_to(code),
    }
}

/// Adds to the audit entry only those parts of the request's body that are known to hold no secret. The parameters of a
/// message filter are therefore left out.
fn add_body(change: &mut AuditedChange, command: &Command) {
    let body = &command.body;
    let logged_body = match command.code {
        request::UPDATE_BROKER_CONFIG => return change.add_settings::<BrokerConfig>(body),
        request::AUTH_CREATE_USER | request::AUTH_UPDATE_USER => {
            let mut user = UserInfo::from_json(body).unwrap_or_default();
            user.password = user.password.map(|_| "******".to_owned());
            user.to_wire()
        }
        request::AUTH_CREATE_ACL | request::AUTH_UPDATE_ACL => {
            AclInfo::from_json(body).unwrap_or_default().to_wire()
        }
        request::ATTACH_FILTER => {
            let attached = FilterAttachment::from_json(body).unwrap_or_default();
            return change.add(&format!(
                "filter={} version={} group={} topic={}",
                attached.name, attached.version, attached.group, attached.topic
            ));
        }
        request::UPDATE_AND_CREATE_TOPIC_LIST
        | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST
        | request::SET_MESSAGE_REQUEST_MODE
        | request::SQS_CREATE_QUEUE
        | request::SQS_ALTER_QUEUE
        | request::SQS_PURGE_QUEUE
        | request::SQS_DELETE_QUEUE => body.to_vec(),
        _ => return,
    };
    // Remove the JSON's quotes for readability: the logger would escape each of them.
    change.add(&String::from_utf8_lossy(&logged_body).replace('"', ""));
}
