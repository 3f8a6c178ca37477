//! A small HTTP/1.1 server for built-in pages such as metrics and health checks. Each connection carries one request.
//! Every part of a request has a size limit; the caller sets a time limit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use minimq_remoting::tls::Acceptor;
use minimq_remoting::{ClientAuth, ServerTls, Stream, TlsError, TlsMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::unidentified::{EvictionToken, UnidentifiedConnections};

/// The maximum size of a request's head, in bytes.
const MAX_HEAD: usize = 64 * 1024;
const MAX_HEADERS: usize = 100;
/// How many bytes of an invalid or oversized request are still read and discarded. A browser shows the refusal only
/// after it has sent its whole request.
const MAX_DRAINED_BYTES: u64 = 64 << 20;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub struct Request {
    /// `GET`, `POST`, …
    pub method: String,
    /// The path, without what follows `?`.
    pub path: String,
    /// What follows `?`.
    pub query: String,
    pub body: Vec<u8>,
    headers: Vec<(String, String)>,
}

impl Request {
    /// Whether the method is read-only: `GET` or `HEAD`.
    #[must_use]
    pub fn reads(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD")
    }

    pub fn headers(&self, name: &str) -> impl Iterator<Item = &str> {
        let has_name = move |(known, _): &&(String, String)| known.eq_ignore_ascii_case(name);
        self.headers
            .iter()
            .filter(has_name)
            .map(|(_, value)| &**value)
    }

    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn from_head(head: &httparse::Request<'_, '_>) -> Self {
        let target = head.path.unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let name_and_value = |header: &httparse::Header<'_>| {
            let value = String::from_utf8_lossy(header.value).into_owned();
            (header.name.to_owned(), value)
        };
        Self {
            method: head.method.unwrap_or_default().to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            body: Vec::new(),
            headers: head.headers.iter().map(name_and_value).collect(),
        }
    }

    /// The length of the body, 0 without a `Content-Length`. `None` for a chunked body, or an invalid or repeated
    /// length.
    fn body_length(&self) -> Option<usize> {
        if self.headers("Transfer-Encoding").next().is_some() {
            return None;
        }
        let mut lengths = self.headers("Content-Length");
        match lengths.next() {
            None => Some(0),
            Some(length) => length.parse().ok().filter(|_| lengths.next().is_none()),
        }
    }
}

/// An HTTP response with a text body.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status code and reason, such as `200 OK`.
    pub status: &'static str,
    /// Headers other than the length.
    pub headers: Vec<(&'static str, &'static str)>,
    pub body: String,
}

impl Response {
    /// An answer with this `Content-Type`.
    pub fn new(status: &'static str, content_type: &'static str, body: impl Into<String>) -> Self {
        Self {
            status,
            headers: vec![("Content-Type", content_type)],
            body: body.into(),
        }
    }

    pub fn text(status: &'static str, body: impl Into<String>) -> Self {
        Self::new(status, "text/plain; charset=utf-8", body)
    }
}

/// Like [`Response`], but the body may also be a binary file to download.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The status and the headers. Its body is unused.
    head: Response,
    file_name: Option<String>,
    body: Vec<u8>,
}

impl Reply {
    /// A file that browsers save, with the status and the headers of `head`. In `name`, every character except letters,
    /// digits, `-` and `.` becomes `_`, so the name cannot end the header or name a folder.
    #[must_use]
    pub fn file(head: Response, name: &str, body: Vec<u8>) -> Self {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
        Self {
            head,
            file_name: Some(name.replace(|c| !is_plain(c), "_")),
            body,
        }
    }
}

impl From<Response> for Reply {
    fn from(mut head: Response) -> Self {
        Self {
            body: std::mem::take(&mut head.body).into_bytes(),
            file_name: None,
            head,
        }
    }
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
        self.reply(stream, max_body, answer)
    }

    /// As [`HttpAcceptor::exchange`], for answers that may be files.
    pub fn reply<F, A>(
        &mut self,
        stream: TcpStream,
        max_body: usize,
        answer: A,
    ) -> impl Future<Output = io::Result<()>> + use<F, A>
    where
        F: Future<Output: Into<Reply>>,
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

/// Serves one request without an `HttpAcceptor`, and so without TLS or eviction. `max_body` is the limit of a body in
/// bytes.
///
/// # Errors
/// The connection failed.
pub async fn exchange<F>(
    stream: TcpStream,
    max_body: usize,
    answer: impl FnOnce(Request) -> F,
) -> io::Result<()>
where
    F: Future<Output = Response>,
{
    exchange_on(
        Stream::Plain(stream),
        EvictionToken::default(),
        max_body,
        answer,
    )
    .await
}

async fn exchange_on<F>(
    mut stream: Stream,
    eviction: EvictionToken,
    max_body: usize,
    answer: impl FnOnce(Request) -> F,
) -> io::Result<()>
where
    F: Future<Output: Into<Reply>>,
{
    let request_or_refusal = match read_request(&mut stream, max_body).await? {
        None => return Ok(()),
        Some(read) => read,
    };
    // For a valid request, `then_some` drops `eviction`, so the acceptor can no longer evict the connection. After a
    // refusal, the connection stays evictable while its input is drained.
    let _evictable_while_draining = request_or_refusal.is_err().then_some(eviction);
    let is_refused = request_or_refusal.is_err();
    let with_body = request_or_refusal
        .as_ref()
        .is_ok_and(|request| request.method != "HEAD")
        || is_refused;
    let reply: Reply = match request_or_refusal {
        Ok(request) => answer(request).await.into(),
        Err(refusal) => refusal.into(),
    };
    let mut text = format!("HTTP/1.1 {}\r\n", reply.head.status);
    for (name, value) in &reply.head.headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    if let Some(name) = &reply.file_name {
        text.push_str(&format!(
            "Content-Disposition: attachment; filename=\"{name}\"\r\n"
        ));
    }
    let length = reply.body.len();
    text.push_str(&format!(
        "Content-Length: {length}\r\nConnection: close\r\n\r\n"
    ));
    stream.write_all(text.as_bytes()).await?;
    if with_body {
        stream.write_all(&reply.body).await?;
    }
    stream.shutdown().await?;
    if is_refused {
        tokio::io::copy(&mut stream.take(MAX_DRAINED_BYTES), &mut tokio::io::sink()).await?;
    }
    Ok(())
}

/// Returns `Some(Err(response))` for an invalid request, and `None` if the client closed the connection before the
/// request was complete.
async fn read_request(
    stream: &mut Stream,
    max_body: usize,
) -> io::Result<Option<Result<Request, Response>>> {
    let mut bytes = Vec::new();
    let (mut request, head_len) = loop {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        match parsed.parse(&bytes) {
            Ok(httparse::Status::Complete(head_len)) => {
                break (Request::from_head(&parsed), head_len);
            }
            Ok(httparse::Status::Partial) if bytes.len() < MAX_HEAD => {}
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                let text = format!("at most {MAX_HEAD} bytes and {MAX_HEADERS} headers are read\n");
                let status = "431 Request Header Fields Too Large";
                return Ok(Some(Err(Response::text(status, text))));
            }
            Err(_) => {
                let text = "this is no HTTP request\n";
                return Ok(Some(Err(Response::text("400 Bad Request", text))));
            }
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(None);
        }
    };
    let Some(length) = request.body_length() else {
        let text = "say with one Content-Length how long the body is\n";
        return Ok(Some(Err(Response::text("411 Length Required", text))));
    };
    if length > max_body {
        let text = format!("a body has at most {max_body} bytes here\n");
        return Ok(Some(Err(Response::text("413 Content Too Large", text))));
    }
    request.body = bytes.split_off(head_len);
    while request.body.len() < length {
        if stream.read_buf(&mut request.body).await? == 0 {
            return Ok(None);
        }
    }
    request.body.truncate(length);
    Ok(Some(Ok(request)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these bytes to a server that answers with what it received, and returns the answer.
    async fn answer(sent: &[u8]) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let echo = |request: Request| async move {
            let body = String::from_utf8_lossy(&request.body).into_owned();
            let text = format!(
                "{} {} {} {body}",
                request.method, request.path, request.query
            );
            Response::text("200 OK", text)
        };
        let max_body = 10;
        let server_side = exchange(stream, max_body, echo);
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
        let many_headers = format!(
            "GET / HTTP/1.1\r\n{}\r\n",
            "A: a\r\n".repeat(MAX_HEADERS + 1)
        );
        for (sent, status) in [
            (b"\x00\x00\x01".as_slice(), "400 "),
            (&long_head, "431 "),
            (many_headers.as_bytes(), "431 "),
            (
                b"POST / HTTP/1.1\r\nContent-Length: 11\r\n\r\n12345678901",
                "413 ",
            ),
            (b"POST / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", "411 "),
            (
                b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
                "411 ",
            ),
            (
                b"POST / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n12",
                "411 ",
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
