//! The HTTP request that downloads the name servers' addresses.

use std::io::Read;
use std::time::Duration;

use super::ENDPOINT;
use crate::error::{Error, Result};

/// Maximum size in bytes of the response's headers, and separately of its body.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

/// Returns the first line of the response's body, which lists the addresses. Any status but 200 is an error.
pub(crate) async fn fetch_endpoint(url: &str, timeout: Duration) -> Result<String> {
    if !url.starts_with("http://") {
        return Err(Error::invalid(
            ENDPOINT,
            format!("{url} is not an http:// URL"),
        ));
    }
    let io_error = |source| Error::io(format!("asking {url} for name servers"), source);
    let target = url.to_owned();
    let exchange = tokio::task::spawn_blocking(move || http_get(&target, timeout));
    // This timeout also covers the wait for a blocking thread. `http_get` needs its own, to free that thread.
    // The nested results are, from the outside: the timeout, the blocking task, and the HTTP request.
    match tokio::time::timeout(timeout, exchange).await {
        Ok(Ok(Ok((status, body)))) => parse_address_list(status, &body).ok_or_else(|| {
            Error::bad_answer(url, format!("no name servers (HTTP status {status})"))
        }),
        Err(_) | Ok(Ok(Err(ureq::Error::Timeout(_)))) => Err(Error::Timeout {
            what: format!("no answer from {url}"),
            after: timeout,
        }),
        Ok(Ok(Err(ureq::Error::Protocol(error)))) => Err(Error::bad_answer(url, error)),
        Ok(Ok(Err(error))) => Err(io_error(error.into_io())),
        Ok(Err(error)) => Err(io_error(std::io::Error::other(error))),
    }
}

/// Returns status and body. Blocks, ignores proxy variables, and does not follow redirects.
fn http_get(url: &str, timeout: Duration) -> std::result::Result<(u16, String), ureq::Error> {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .max_response_header_size(MAX_RESPONSE_BYTES as usize)
        .timeout_global(Some(timeout))
        .build()
        .new_agent();
    let answer = agent.get(url).header("Connection", "close").call()?;
    let status = answer.status().as_u16();
    let mut body = Vec::new();
    let reader = answer.into_body().into_reader();
    reader.take(MAX_RESPONSE_BYTES).read_to_end(&mut body)?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

fn parse_address_list(status: u16, body: &str) -> Option<String> {
    let line = body.trim().lines().next()?.trim();
    (status == 200).then(|| line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_good_http_answer_gives_a_list() {
        assert_eq!(
            parse_address_list(200, " h:1;h:2\nmore").as_deref(),
            Some("h:1;h:2")
        );
        assert_eq!(parse_address_list(404, "h:1"), None);
        assert_eq!(parse_address_list(200, "  "), None);
    }

    #[tokio::test]
    async fn a_silent_endpoint_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/nsaddr", silent.local_addr().unwrap());
        let result = fetch_endpoint(&url, Duration::from_millis(50)).await;
        assert!(matches!(result, Err(Error::Timeout { .. })), "{result:?}");
    }
}
