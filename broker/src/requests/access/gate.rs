//! Authenticates and authorises each request before its handler runs. A table in `minimq_common::acl` lists the rights
//! that each request code needs.

use bytes::Bytes;
use minimq_common::acl::{
    AccessControl, AclError, Request, Requirement, Rights, ViaGateway, requirements_of,
    rights_in_fields,
};
use minimq_common::sqs::ChangeKind;
use minimq_protocol::Command;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::Source;
use minimq_protocol::header::{PROBE_FIELD, SDK_AWS_REQUEST, SDK_PEER, SdkCaller};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::wire::aws_signature;
use minimq_protocol::wire::command::{FieldTexts, UsualSend};

use super::messages;
use crate::base::Refusal;
use crate::requests::context::unwrap_forwarded;
use crate::services::Broker;

/// The fast path for sends: parses and authorises a frame in the common send format. If this returns `None`, the frame
/// takes the general path through `check`, which reports the reason of any refusal.
/// If a proxy's gateway relays the request, `source` also names the gateway's client.
pub fn allowed_send(control: &AccessControl, source: Source, frame: &Bytes) -> Option<UsualSend> {
    let mut texts = FieldTexts::default();
    let send = UsualSend::read_with_texts(frame, &mut texts)?;
    let ext_fields = send.ext_fields(&texts);
    let fields = || ext_fields.iter().copied();
    let field = |name: &str| Some(fields().find(|(key, _)| *key == name)?.1);
    let acl_request = Request {
        code: send.code,
        fields,
        body: &send.body,
        peer: source.peer,
    };
    control
        .authorize_via(
            &acl_request,
            source.gateway_client,
            rights_in_fields(send.code, field),
        )
        .ok()?;
    // End the borrow of `send`.
    drop(ext_fields);
    Some(send)
}

/// Authorises a request, and returns its sender's rights for the handler's further checks.
pub(crate) fn check(broker: &Broker, source: Source, command: &Command) -> Result<Rights, Refusal> {
    let Some(control) = &broker.access else {
        return Ok(Rights::UNLIMITED);
    };
    let code = command.code;
    let acl_request = Request {
        code,
        fields: || command.ext.iter(),
        body: &command.body,
        peer: source.peer,
    };
    // If a slave has forwarded the request, authorise the original client instead.
    if let Some((client, request)) = unwrap_forwarded(control, source, command) {
        return check(broker, client, &request);
    }
    // A proxy sends probes to see whether the broker is reachable. A probe names no account, so each would put a
    // refusal into the audit log. Answer "not supported" instead.
    if code == request::DESCRIBE_FOR_SDK && command.ext.contains(PROBE_FIELD) {
        return Err(not_supported(code));
    }
    // The send handler checks no further rights, so sends get `Rights::UNLIMITED`, which needs no allocation.
    let is_send = matches!(
        code,
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE
    );
    let required_rights = || rights_in_fields(code, |name| command.ext.get(name));
    let caller = if command.ext.contains(SDK_PEER) {
        // The proxy has made this request for a gRPC client.
        let sdk: SdkCaller<'_> = command.header().unwrap_or_default();
        let caller = control
            .identify_sdk(code, &sdk, source.peer, broker.clock.now_ms())
            .map_err(|denied| Refusal::from(denied).with_kind(RefusalKind::Unauthenticated))?;
        // A gRPC client's signature does not cover the request's content, so only certain codes accept that signature.
        if !Trait::ForSdks.applies_to(code) && !is_signed_change_of_queue(&sdk, command) {
            let why = AclError::WrongSignature(caller.name().to_owned());
            return Err(control.refuse(&caller, why).into());
        }
        caller
    } else {
        // Try a cheaper check for a send. If it fails, the send is checked again below, which reports the reason.
        if is_send
            && control
                .authorize_via(&acl_request, source.gateway_client, required_rights())
                .is_ok()
        {
            return Ok(Rights::UNLIMITED);
        }
        control.identify_via(&acl_request, source.gateway_client)?
    };
    if is_send {
        control.require(&caller, required_rights())?;
        return Ok(Rights::UNLIMITED);
    }
    let rights = Rights::of(control, caller);
    let requirements = match requirements_of(code) {
        Some(requirements) => requirements,
        None if rights.is_admin() => &[],
        // The code is unknown. Answer "not supported" rather than "denied", because clients try requests to find out
        // which features a broker has.
        None => return Err(not_supported(code)),
    };
    rights.require_named(command)?;
    for requirement in requirements {
        if let Requirement::Message(level) = *requirement {
            messages::require(broker, &rights, level, command)?;
        }
    }
    Ok(rights)
}

/// Whether this is a change of a queue, and the very one that a client of SQS has signed.
fn is_signed_change_of_queue(sdk: &SdkCaller<'_>, command: &Command) -> bool {
    match (
        ChangeKind::of_code(command.code),
        sdk.aws_text,
        command.ext.get(SDK_AWS_REQUEST),
    ) {
        (Some(kind), Some(text), Some(canonical)) => {
            aws_signature::covers(text, canonical, kind.action(), &command.body)
        }
        _ => false,
    }
}

pub(crate) fn not_supported(code: i32) -> Refusal {
    Refusal::new(
        response::REQUEST_CODE_NOT_SUPPORTED,
        format!(" request type {code} not supported"),
    )
}
