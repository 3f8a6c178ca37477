//! Checks where an HTTP request comes from, and passes it to the operation of its route.

use http::header::{HOST, ORIGIN};
use http::{Method, Request, Response};
use hyper::body::Incoming;

use crate::calls::link::ConnectionContext;
use crate::calls::settle::{Backoff, Settlement};
use crate::http::caller::{Peer, begin_call, keep_session};
use crate::http::error::{Error, ErrorName, Reply, Result, json_response};
use crate::http::query::Query;
use crate::http::recall::recall;
use crate::http::receive::receive;
use crate::http::route::{Operation, Route};
use crate::http::send::Sending;
use crate::http::settle::{delay_ms, invisible_ms, reason, settle};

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
    fn other(response: Response<Vec<u8>>) -> Self {
        Self {
            operation: "HttpOther",
            response,
            is_admitted: false,
        }
    }

    pub(crate) fn before_routing(error: Error) -> Self {
        Self::other(error.into_response())
    }
}

pub(crate) async fn handle_request(
    connection: &ConnectionContext,
    peer: Peer,
    request: Request<&mut Incoming>,
) -> Answer {
    let forbidden = |message| Answer::before_routing(Error::new(ErrorName::Forbidden, message));
    if !connection.context.config.grpc.http_enable {
        return forbidden("HTTP is turned off at this port: set httpEnable=true, or use an SDK");
    }
    // Keep browsers out. Otherwise any web page could post to a cluster that has no users, such as one on a laptop.
    // Browsers send `Origin` with every POST, even to the page's own host, so this check catches DNS rebinding too. A
    // browser's GET may lack `Origin` and pass, so no GET route may touch data.
    if request.headers().contains_key(ORIGIN) {
        return forbidden(
            "web pages may not use this port, so a request must not have the header Origin: call it from your server",
        );
    }
    let path = request.uri().path();
    if path == OPENAPI_PATH && matches!(*request.method(), Method::GET | Method::HEAD) {
        return Answer::other(json_response(OPENAPI.into()));
    }
    let route = match Route::parse(path) {
        Ok(route) => route,
        Err(error) => return Answer::before_routing(error),
    };
    let operation = route.operation.label();
    let reply = run(connection, peer, &route, request).await;
    let is_admitted = matches!(reply, Ok(Reply::Admitted(_)));
    let response = match reply {
        Ok(Reply::Admitted(json) | Reply::NothingToDo(json)) => json_response(json),
        Err(error) => {
            tracing::info!(
                method = operation,
                peer = %peer.address.ip(),
                error = ?error.name,
                why = error.message,
                "refused"
            );
            error.into_response()
        }
    };
    Answer {
        operation,
        response,
        is_admitted,
    }
}

async fn run(
    connection: &ConnectionContext,
    peer: Peer,
    route: &Route,
    request: Request<&mut Incoming>,
) -> Result<Reply> {
    let (mut head, body) = request.into_parts();
    // HTTP/2 has the host in the URL. Some senders of webhooks sign it.
    if let Some(host) = head
        .uri
        .authority()
        .and_then(|host| host.as_str().parse().ok())
    {
        head.headers.entry(HOST).or_insert(host);
    }
    if head.method != Method::POST {
        let message = "this route takes only POST, as in `curl -X POST`";
        return Err(Error::new(ErrorName::MethodNotAllowed, message));
    }
    let raw_query = head.uri.query().unwrap_or_default();
    // A webhook's query belongs to its sender, and may have any form.
    let mut query = Query::parse(if route.operation == Operation::Webhook {
        ""
    } else {
        raw_query
    })?;
    let call = begin_call(connection, peer, &head.headers, &route.group)?;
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
