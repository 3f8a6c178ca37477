//! Checks where an HTTP request comes from, and passes it to the operation of its route.

use http::header::ALLOW;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response};
use hyper::body::Incoming;

use crate::calls::link::ConnectionContext;
use crate::calls::settle::{Backoff, Settlement};
use crate::http::browsers;
use crate::http::caller::{Peer, begin_call, keep_session};
use crate::http::error::{Error, ErrorName, Reply, Result, json_response};
use crate::http::query::Query;
use crate::http::recall::recall;
use crate::http::receive::receive;
use crate::http::route::{Operation, Route};
use crate::http::send::Sending;
use crate::http::settle::{delay_ms, invisible_ms, reason, settle};
use crate::http::status::status;

const OTHER_LABEL: &str = "HttpOther";
const OPENAPI_PATH: &str = "/v1/openapi.json";
const OPENAPI: &str = include_str!("openapi.json");

pub(crate) struct Answer {
    /// The operation's name in metrics.
    pub(crate) operation: &'static str,
    pub(crate) response: Response<Vec<u8>>,
    /// Whether a broker has allowed the request.
    pub(crate) is_admitted: bool,
}

impl Answer {
    /// An answer for which no broker has checked the client's rights.
    pub(crate) fn unadmitted(operation: &'static str, response: Response<Vec<u8>>) -> Self {
        Self {
            operation,
            response,
            is_admitted: false,
        }
    }

    /// `respond` makes the response from the reply's JSON.
    pub(crate) fn of_reply(
        operation: &'static str,
        reply: Reply,
        respond: fn(Vec<u8>) -> Response<Vec<u8>>,
    ) -> Self {
        match reply {
            Reply::NothingToDo(json) => Self::unadmitted(operation, respond(json)),
            Reply::Admitted(json) => Self {
                operation,
                response: respond(json),
                is_admitted: true,
            },
        }
    }

    pub(crate) fn before_routing(error: Error) -> Self {
        Self::unadmitted(OTHER_LABEL, error.into_response())
    }
}

pub(crate) async fn handle_request(
    connection: &ConnectionContext,
    peer: Peer,
    request: Request<&mut Incoming>,
) -> Answer {
    if !connection.context.config.grpc.http_enable {
        let message = "HTTP is turned off at this port: set httpEnable=true, or use an SDK";
        return Answer::before_routing(Error::new(ErrorName::Forbidden, message));
    }
    if let Err(error) = browsers::refuse_origin(request.headers()) {
        return Answer::before_routing(error);
    }
    let path = request.uri().path();
    if path == OPENAPI_PATH && matches!(*request.method(), Method::GET | Method::HEAD) {
        return Answer::unadmitted(OTHER_LABEL, json_response(OPENAPI.into()));
    }
    let route = match Route::parse(path) {
        Ok(route) => route,
        Err(error) => return Answer::before_routing(error),
    };
    let operation = route.operation.label();
    let mut answer = match run(connection, peer, &route, request).await {
        Ok(reply) => Answer::of_reply(operation, reply, json_response),
        Err(error) => {
            tracing::info!(
                method = operation,
                peer = %peer.address.ip(),
                error = ?error.name,
                why = error.message,
                "refused"
            );
            Answer::unadmitted(operation, error.into_response())
        }
    };
    if route.operation == Operation::Status {
        let headers = answer.response.headers_mut();
        browsers::keep_private(headers);
        headers.insert(ALLOW, HeaderValue::from_static("GET, POST"));
    }
    answer
}

/// Only `status` takes GET too, because autoscalers use nothing else.
fn check_method(
    connection: &ConnectionContext,
    peer: Peer,
    operation: Operation,
    head: &Parts,
) -> Result<()> {
    // Where passwords may come without TLS, a balancer has ended it.
    let has_used_tls = peer.is_encrypted || connection.context.config.grpc.http_plain_passwords;
    let message = match (&head.method, operation) {
        (&Method::POST, _) => return Ok(()),
        (&Method::GET, Operation::Status) if has_used_tls => return Ok(()),
        (&Method::GET, Operation::Status) => return browsers::refuse_rebinding(&head.headers),
        (_, Operation::Status) => "this route takes only GET and POST",
        _ => "this route takes only POST, as in `curl -X POST`",
    };
    Err(Error::new(ErrorName::MethodNotAllowed, message))
}

async fn run(
    connection: &ConnectionContext,
    peer: Peer,
    route: &Route,
    request: Request<&mut Incoming>,
) -> Result<Reply> {
    let (head, body) = request.into_parts();
    check_method(connection, peer, route.operation, &head)?;
    let raw_query = head.uri.query().unwrap_or_default();
    // A webhook's query belongs to its sender, and may have any form.
    let mut query = Query::parse(if route.operation == Operation::Webhook {
        ""
    } else {
        raw_query
    })?;
    // In the session of the group's workers, a monitor's requests would keep a worker that has ended among the members.
    let joined_group = match route.operation {
        Operation::Status => "",
        _ => &route.group,
    };
    let call = begin_call(connection, peer, &head.headers, joined_group, &mut query)?;
    let sending = Sending {
        call: &call,
        topic: &route.topic,
        headers: &head.headers,
        host: peer.address.ip(),
    };
    // Box each operation's future. Otherwise a waiting receive would take as much memory as the largest operation.
    let run_settle = async |settlement, query: Query, body| {
        // Refuses the parameters that the operation does not take.
        query.finish()?;
        Box::pin(settle(&call, route, settlement, body)).await
    };
    let reply = match route.operation {
        Operation::Send => Reply::Admitted(Box::pin(sending.send_one(query, body)).await?),
        Operation::SendBatch => Box::pin(sending.send_batch(query, body)).await?,
        Operation::Webhook => {
            Reply::Admitted(Box::pin(sending.send_webhook(raw_query, body)).await?)
        }
        Operation::Recall => Reply::Admitted(Box::pin(recall(&call, route, query, body)).await?),
        Operation::Receive => Reply::Admitted(Box::pin(receive(&call, route, query, body)).await?),
        Operation::Status => Reply::Admitted(Box::pin(status(&call, route, query, body)).await?),
        Operation::Acknowledge => run_settle(Settlement::Acknowledge, query, body).await?,
        Operation::Extend => {
            let invisible_ms = invisible_ms(&mut query)?;
            run_settle(Settlement::Extend { invisible_ms }, query, body).await?
        }
        Operation::Release => {
            let delay_ms = delay_ms(&mut query)?.unwrap_or(0);
            run_settle(Settlement::Release { delay_ms }, query, body).await?
        }
        Operation::Retry => {
            let backoff = delay_ms(&mut query)?.map_or(Backoff::GroupPolicy, Backoff::Millis);
            let reason = reason(&mut query)?;
            run_settle(Settlement::Retry { backoff, reason }, query, body).await?
        }
        Operation::Reject => {
            let reason = reason(&mut query)?;
            run_settle(Settlement::Reject { reason }, query, body).await?
        }
    };
    if matches!(reply, Reply::Admitted(_)) {
        keep_session(&call);
    }
    Ok(reply)
}
