//! Serves built-in pages, such as metrics and the console, with hyper. Each connection carries one request. Every part
//! of a request has a size limit; the caller sets a time limit.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub use http::StatusCode;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use http::{HeaderValue, Method};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{ClientAuth, ServerTls, Stream, TlsError, TlsMode};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::unidentified::{EvictionToken, UnidentifiedConnections};

/// The maximum size of a request's head, in bytes.
const MAX_HEAD: usize = 64 * 1024;
/// How many bytes of an invalid or oversized request are still read and discarded. A browser shows the refusal only
/// after it has sent its whole request.
const MAX_DRAINED_BYTES: u64 = 64 << 20;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub type Request = http::Request<Bytes>;
pub type Response = http::Response<Bytes>;

/// Whether the method is read-only: `GET` or `HEAD`.
pub fn only_reads(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

/// The values of a header. One that is not ASCII counts as empty.
pub fn header_values<'r>(
    request: &'r Request,
    name: &str,
) -> impl Iterator<Item = &'r str> + use<'r> {
    let values = request.headers().get_all(name).into_iter();
    values.map(|value| value.to_str().unwrap_or_default())
}

pub fn response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Response {
    response(status, "text/plain; charset=utf-8", body)
}

/// Makes browsers save the body as a file. In `name`, every character except letters, digits, `-` and `.` becomes `_`,
/// so the name cannot end the header or name a folder.
pub fn as_download(mut response: Response, name: &str) -> Response {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
    let value = format!(
        "attachment; filename=\"{}\"",
        name.replace(|c| !is_plain(c), "_")
    );
    let value = HeaderValue::try_from(value).expect("the name has only plain characters");
    response.headers_mut().insert(CONTENT_DISPOSITION, value);
    response
}

/// Serves the connections of one port: does the TLS handshake, and limits the number of connections that have not sent
/// a request yet.
#[derive(Default)]
pub struct HttpAcceptor {
    tls: Option<Arc<Acceptor>>,
    awaiting_request: UnidentifiedConnections,
}

impl HttpAcceptor {
    /// Uses TLS only if the mode is `enforcing`. Client certificates are not requested, because health probes and
    /// browsers have none.
    ///
    /// # Errors
    /// The certificate cannot be used.
    pub fn new(tls: ServerTls) -> Result<Self, TlsError> {
        let tls = match tls.mode {
            TlsMode::Enforcing => Acceptor::new(ServerTls {
                client_auth: ClientAuth::None,
                ..tls
            })?,
            TlsMode::Disabled | TlsMode::Permissive => None,
        };
        Ok(Self {
            tls,
            ..Self::default()
        })
    }

    /// As [`HttpAcceptor::new`], but reads the TLS settings from the configuration. `value` looks up a `tls.*` key.
    ///
    /// # Errors
    /// The certificate cannot be used.
    pub fn of_keys(value: impl Fn(&str) -> Option<String>) -> Result<Self, TlsError> {
        Self::new(ServerTls::from_keys(value))
    }

    /// `http` or `https`.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// Returns a future that serves one request on `stream` with `answer`. Until the request has arrived, the
    /// connection may be closed to make room for newer ones.
    pub fn exchange<F, A>(
        &mut self,
        stream: TcpStream,
        max_body: usize,
        answer: A,
    ) -> impl Future<Output = io::Result<()>> + use<F, A>
    where
        F: Future<Output = Response>,
        A: FnOnce(Request) -> F,
    {
        let (tls, eviction) = (self.tls.clone(), self.awaiting_request.add());
        // The acceptor evicts this connection by cancelling the token, which ends the future below. The acceptor holds
        // the token weakly, so it can evict only while `eviction` lives. `cancellation` is a clone of the token and not
        // of its `Arc`, so it does not keep the connection evictable.
        let cancellation = (*eviction).clone();
        let exchange = async move {
            let stream = match tls {
                Some(tls) => tls.accept(stream, HANDSHAKE_TIMEOUT).await?,
                None => Stream::Plain(stream),
            };
            exchange_on(stream, eviction, max_body, answer).await
        };
        async move {
            cancellation
                .run_until_cancelled(exchange)
                .await
                .unwrap_or(Ok(()))
        }
    }
}

async fn exchange_on<F: Future<Output = Response>>(
    mut stream: Stream,
    eviction: EvictionToken,
    max_body: usize,
    answer: impl FnOnce(Request) -> F,
) -> io::Result<()> {
    // A valid request takes both, and drops `eviction`, so that the acceptor can no longer evict the connection.
    let unanswered = Mutex::new(Some((answer, eviction)));
    let service = service_fn(|request: http::Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let response = match read_body(body, max_body).await {
            Ok(body) => {
                let (answer, _) = unanswered
                    .lock()
                    .take()
                    .expect("a connection has one request");
                answer(Request::from_parts(head, body)).await
            }
            Err(refusal) => refusal,
        };
        Ok::<_, Infallible>(response.map(Full::new))
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    let is_refused = unanswered.lock().is_some();
    if is_refused {
        // The peer of an answer that hyper has written itself waits for the end of the stream.
        let _ = tokio::io::AsyncWriteExt::shutdown(&mut stream).await;
        tokio::io::copy(&mut stream.take(MAX_DRAINED_BYTES), &mut tokio::io::sink()).await?;
        return Ok(());
    }
    served.map_err(io::Error::other)
}

async fn read_body(body: Incoming, max_body: usize) -> Result<Bytes, Response> {
    let too_large = || {
        text(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("a body has at most {max_body} bytes here\n"),
        )
    };
    if body.size_hint().lower() > max_body as u64 {
        return Err(too_large());
    }
    match Limited::new(body, max_body).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(too_large()),
        Err(error) => Err(text(StatusCode::BAD_REQUEST, format!("{error}\n"))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Sends these bytes to a server that answers with what it received, and returns the answer.
    async fn answer(sent: &[u8]) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let echo = |request: Request| async move {
            let body = String::from_utf8_lossy(request.body()).into_owned();
            let (path, query) = (
                request.uri().path(),
                request.uri().query().unwrap_or_default(),
            );
            text(
                StatusCode::OK,
                format!("{} {path} {query} {body}", request.method()),
            )
        };
        let max_body = 10;
        let mut acceptor = HttpAcceptor::default();
        let server_side = acceptor.exchange(stream, max_body, echo);
        let client_side = async {
            client.write_all(sent).await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            drop(client);
            answer
        };
        let (served, answer) = tokio::join!(server_side, client_side);
        served.unwrap();
        answer
    }

    #[tokio::test]
    async fn a_request_is_read_whole_and_answered() {
        let get = answer(b"GET /a?b=c HTTP/1.1\r\nHost: h\r\n\r\n").await;
        assert!(get.starts_with("HTTP/1.1 200 OK\r\n"), "{get}");
        assert!(get.ends_with("\r\n\r\nGET /a b=c "), "{get}");
        let post = answer(b"POST /a HTTP/1.1\r\ncontent-length: 3\r\n\r\nx=1 and more").await;
        assert!(post.ends_with("POST /a  x=1"), "{post}");
        let head = answer(b"HEAD / HTTP/1.1\r\n\r\n").await;
        // The length is that of the omitted body, "HEAD /  ".
        assert!(
            head.contains("Content-Length: 8\r\n") && head.ends_with("\r\n\r\n"),
            "{head}"
        );
    }

    #[tokio::test]
    async fn what_is_wrong_or_too_long_is_refused_with_the_reason() {
        let long_head = [b"GET / HTTP/1.1\r\nA: ".as_slice(), &[b'a'; MAX_HEAD]].concat();
        let many_headers = format!("GET / HTTP/1.1\r\n{}\r\n", "A: a\r\n".repeat(101));
        for (sent, status) in [
            (b"\x00\x00\x01".as_slice(), "400 "),
            (&long_head, "431 "),
            (many_headers.as_bytes(), "431 "),
            (
                b"POST / HTTP/1.1\r\nContent-Length: 11\r\n\r\n12345678901",
                "413 ",
            ),
            (b"POST / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", "400 "),
            (
                b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nb\r\n12345678901\r\n0\r\n\r\n",
                "413 ",
            ),
            (
                b"POST / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n12",
                "400 ",
            ),
        ] {
            let answer = answer(sent).await;
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}")),
                "{answer}"
            );
        }
    }
}
