//! Keeps web pages out. Otherwise any page could use a cluster that has no users, such as one on a laptop.
//!
//! Browsers send `Origin` with every request whose answer another site's page may read, and with every POST. That
//! leaves the GET of a page whose own DNS name has been pointed at this port, which is called *DNS rebinding*.

use std::net::IpAddr;

use http::header::{CACHE_CONTROL, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue};

use crate::http::error::{Error, ErrorName, Result};

pub(crate) fn refuse_origin(headers: &HeaderMap) -> Result<()> {
    if !headers.contains_key(ORIGIN) {
        return Ok(());
    }
    Err(Error::new(
        ErrorName::Forbidden,
        "web pages may not use this port, so a request must not have the header Origin: call it from your server",
    ))
}

/// For a GET without TLS. With TLS, a page's name would not match the certificate. HTTP/2 has no `Host`, and passes,
/// because browsers speak it only with TLS.
pub(super) fn refuse_rebinding(headers: &HeaderMap) -> Result<()> {
    if headers.get_all(HOST).iter().all(is_beyond_dns) {
        return Ok(());
    }
    Err(Error::new(
        ErrorName::Forbidden,
        "a GET to a host name could come from a web page: use https://, an IP address, or POST",
    ))
}

fn is_beyond_dns(host: &HeaderValue) -> bool {
    Authority::try_from(host.as_bytes()).is_ok_and(|authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

/// For the answer to a GET. A page that embeds it cannot even tell it from a refusal, and no cache keeps it.
pub(super) fn keep_private(headers: &mut HeaderMap) {
    let same_origin = HeaderValue::from_static("same-origin");
    headers.insert("cross-origin-resource-policy", same_origin);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}
