//! Recognises a request of SQS, checks where it comes from, and passes it to its action.

use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, Request as HttpRequest};
use hyper::body::Incoming;
use minimq_common::sqs::{ChangeKind, Error, ErrorCode, Result};
use minimq_protocol::wire::aws_signature::{ALGORITHM, TARGET_HEADER, TARGET_PREFIX};

use crate::calls::dispatch::MAX_REQUEST_BYTES;
use crate::calls::link::ConnectionContext;
use crate::http::caller::{Peer, keep_session};
use crate::http::dispatch::Answer;
use crate::http::error::Reply;
use crate::http::{body, browsers};
use crate::sqs::error::{error_response, json_response, xml_refusal};
use crate::sqs::request::Request;
use crate::sqs::settle::Settling;
use crate::sqs::{batch, changes, queues, receive, send, settle};

/// In JSON, a character of one byte can take six, as `<` does in Go's SDK.
const MAX_SEND_BYTES: usize = 6 * send::MAX_BYTES + MAX_REQUEST_BYTES;
const OTHER_LABEL: &str = "SqsOther";

#[derive(Clone, Copy)]
enum Action {
    Send,
    SendBatch,
    Receive,
    Settle(Settling),
    SettleBatch(Settling),
    GetUrl,
    GetAttributes,
    List,
    Change(ChangeKind),
}

/// Each action with its label in metrics and logs, which is its name after `Sqs`.
const ACTIONS: [(&str, Action); 14] = [
    ("SqsSendMessage", Action::Send),
    ("SqsReceiveMessage", Action::Receive),
    ("SqsDeleteMessage", Action::Settle(Settling::Delete)),
    (
        "SqsChangeMessageVisibility",
        Action::Settle(Settling::ChangeVisibility),
    ),
    ("SqsSendMessageBatch", Action::SendBatch),
    (
        "SqsDeleteMessageBatch",
        Action::SettleBatch(Settling::Delete),
    ),
    (
        "SqsChangeMessageVisibilityBatch",
        Action::SettleBatch(Settling::ChangeVisibility),
    ),
    ("SqsGetQueueUrl", Action::GetUrl),
    ("SqsGetQueueAttributes", Action::GetAttributes),
    ("SqsListQueues", Action::List),
    ("SqsCreateQueue", Action::Change(ChangeKind::Create)),
    ("SqsSetQueueAttributes", Action::Change(ChangeKind::Alter)),
    ("SqsPurgeQueue", Action::Change(ChangeKind::Purge)),
    ("SqsDeleteQueue", Action::Change(ChangeKind::Delete)),
];

fn action_name<B>(request: &HttpRequest<B>) -> Option<&str> {
    request
        .headers()
        .get(TARGET_HEADER)?
        .to_str()
        .ok()?
        .strip_prefix(TARGET_PREFIX)
}

/// Also true for other requests of Amazon's SDKs, so that they get a refusal which they can show.
pub(crate) fn is_for_sqs<B>(request: &HttpRequest<B>) -> bool {
    let authorization = request.headers().get(AUTHORIZATION);
    action_name(request).is_some()
        || authorization.is_some_and(|value| value.as_bytes().starts_with(ALGORITHM.as_bytes()))
            && !request.uri().path().starts_with("/v1/")
}

/// The answer to a request that has not reached an action.
pub(crate) fn refusal(error: Error) -> Answer {
    Answer::unadmitted(OTHER_LABEL, error_response(error))
}

/// `authority` is that of an HTTP/2 connection.
pub(crate) async fn handle_request(
    connection: &ConnectionContext,
    peer: Peer,
    authority: Option<&str>,
    request: HttpRequest<&mut Incoming>,
) -> Answer {
    let Some(name) = action_name(&request) else {
        return Answer::unadmitted(OTHER_LABEL, xml_refusal());
    };
    let Some((label, action)) = ACTIONS
        .into_iter()
        .find(|(label, _)| label.strip_prefix("Sqs") == Some(name))
    else {
        return refusal(not_offered(name));
    };
    let (head, body) = request.into_parts();
    let reply = async {
        check_access_to_port(connection, &head)?;
        let max_len = match action {
            Action::Send | Action::SendBatch => MAX_SEND_BYTES,
            _ => MAX_REQUEST_BYTES,
        };
        let body = body::read(&connection.context, body, max_len).await?;
        run(
            action,
            Request::new(connection, peer, authority, &head, body)?,
        )
        .await
    };
    match reply.await {
        Ok(reply) => Answer::of_reply(label, reply, json_response),
        Err(error) => {
            tracing::info!(method = label, peer = %peer.address.ip(), error = ?error.code, why = error.message, "refused");
            Answer::unadmitted(label, error_response(error))
        }
    }
}

fn check_access_to_port(connection: &ConnectionContext, head: &Parts) -> Result<()> {
    let keys = &connection.context.config.grpc;
    if !(keys.sqs_enable && keys.http_enable) {
        let message = "SQS is turned off at this port: it needs sqsEnable=true and httpEnable=true";
        return Err(ErrorCode::AccessDenied.because(message));
    }
    browsers::refuse_origin(&head.headers)?;
    if head.method != Method::POST || head.uri.query().is_some() {
        return Err(Error::invalid(
            "a request of SQS is a POST, with all its parameters in the body",
        ));
    }
    Ok(())
}

async fn run(action: Action, mut request: Request<'_>) -> Result<Reply> {
    // Box each action's future. Otherwise a waiting receive would take as much memory as the largest action.
    let reply = match action {
        Action::Send => Box::pin(send::send_one(&mut request)).await,
        Action::SendBatch => Box::pin(send::send_batch(&mut request)).await,
        Action::Receive => Box::pin(receive::receive(&mut request)).await,
        Action::Settle(settling) => Box::pin(settle::settle_one(&mut request, settling)).await,
        Action::SettleBatch(settling) => {
            Box::pin(settle::settle_batch(&mut request, settling)).await
        }
        Action::GetUrl => Box::pin(queues::get_url(&mut request)).await,
        Action::GetAttributes => Box::pin(queues::get_attributes(&mut request)).await,
        Action::List => Box::pin(queues::list(&mut request)).await,
        Action::Change(kind) => Box::pin(changes::change(&mut request, kind)).await,
    };
    match &reply {
        Ok(Reply::Admitted(_)) => request.call.iter().for_each(keep_session),
        Err(error) if batch::concerns_whole_request(error.code) => {}
        _ => Box::pin(queues::authorize_refusal(&request)).await?,
    }
    reply
}

fn not_offered(action: &str) -> Error {
    let remedy = match action {
        "AddPermission" | "RemovePermission" => {
            "use `mqadmin user grant` and `mqadmin user revoke`"
        }
        "TagQueue" | "UntagQueue" | "ListQueueTags" => "it keeps no tags of queues",
        "ListDeadLetterSourceQueues" => "ask each queue for its RedrivePolicy",
        "StartMessageMoveTask" | "CancelMessageMoveTask" | "ListMessageMoveTasks" => {
            "receive the messages, send them again, and then delete them"
        }
        _ => {
            return ErrorCode::InvalidAction
                .because(format!("SQS has no action \"{action:.200}\""));
        }
    };
    ErrorCode::UnsupportedOperation.because(format!("mini-MQ does not offer {action}: {remedy}"))
}
