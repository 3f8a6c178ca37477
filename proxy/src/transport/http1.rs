//! Serves one HTTP/1.1 connection of the proxy.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use minimq_remoting::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::http::dispatch::Answer;
use crate::http::error::{Error, ErrorName};
use crate::transport::connection::Connection;
use crate::transport::peeked::{Correction, Peeked};
use crate::transport::plain_http::{answer, count};
use crate::wire::memory::CONNECTION_BYTES;

pub(super) async fn serve(connection: &Arc<Connection>, mut stream: Peeked) {
    let context = &connection.proxy.context;
    let read_timeout = context.timings.http_idle;
    // hyper's refusal of a malformed request gives no reason. Withhold it, so that a better one can be written below.
    stream.correction = Correction::WithholdEmptyRefusal;
    let mut serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(read_timeout)
        // This limits the request line and the headers to the memory that each connection is charged.
        .max_buf_size(CONNECTION_BYTES)
        .serve_connection(
            TokioIo::new(stream),
            service_fn(|request| answer(connection.clone(), request)),
        );
    let failure = connection
        .supervise(&mut serving, |serving| {
            Pin::new(&mut **serving.get_mut()).graceful_shutdown();
        })
        .await;
    let parts = serving.into_parts();
    let Peeked {
        mut stream,
        correction,
        ..
    } = parts.io.into_inner();
    // Answer if hyper's own refusal was withheld, or if a partly read request has timed out. An idle connection times
    // out too, but then there is no request to answer.
    let needs_answer = |failure: &hyper::Error| {
        matches!(correction, Correction::RefusalWithheld)
            || (failure.is_timeout() && !parts.read_buf.is_empty())
    };
    let refusal = failure
        .filter(needs_answer)
        .map(|failure| Answer::before_routing(explain(&failure, read_timeout)));
    let closing = async {
        if let Some(refusal) = refusal {
            let response = count(connection, refusal);
            write_last(&mut stream, response).await?;
        }
        // A client's pool sees this, and connects again. Otherwise its next request would be discarded below.
        stream.shutdown().await?;
        // Read and discard the rest of the request, because many clients read the answer only after they have written
        // everything. Closing a socket with unread bytes would reset it, and the client would not learn why an
        // oversized request was refused.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let closing = timeout(context.timings.drain, closing);
    context.stopping.run_until_cancelled(closing).await;
}

fn explain(failure: &hyper::Error, read_timeout: Duration) -> Error {
    if failure.is_timeout() {
        let message = format!(
            "the headers did not arrive within {read_timeout:?}: send them at once, and end them with an empty line"
        );
        Error::new(ErrorName::RequestTimeout, message)
    } else if failure.is_parse_too_large() {
        let message = format!(
            "a request may have 100 headers, and with its URL they may take {} KiB: send fewer or shorter ones",
            CONNECTION_BYTES / 1024
        );
        Error::new(ErrorName::TooLarge, message)
    } else {
        let message = format!(
            "this is not valid HTTP/1.1 ({failure}). In a URL, percent-encode spaces and characters such as > and \""
        );
        Error::new(ErrorName::InvalidRequest, message)
    }
}

/// Writes the connection's last response directly to the socket, because hyper no longer serves the connection.
async fn write_last(stream: &mut Stream, response: Response<Vec<u8>>) -> io::Result<()> {
    let head = format!(
        "HTTP/1.1 {}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        response.status(),
        response.body().len()
    );
    let bytes = [head.as_bytes(), response.body()].concat();
    stream.write_all(&bytes).await
}
