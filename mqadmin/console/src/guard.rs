//! Checks each HTTP request to the web console. Refuses cross-site request forgery (by the `Origin` header) and DNS
//! rebinding (by the `Host` header). If the console has an account, the browser must also sign in with Basic
//! authentication.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use minimq_client::Credentials;
use minimq_common::http;
use minimq_common::http::Request;

pub(super) struct Guard {
    /// Whether the console listens on a non-loopback address. Then any IP address is accepted in the `Host` header.
    pub(super) is_exposed: bool,
    /// The host name of an HTTP reverse proxy in front of the console.
    pub(super) proxy_name: Option<String>,
    /// The console's own account, with which every visitor must sign in.
    pub(super) account: Option<Credentials>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    ForeignHost,
    /// A page of another site sent the request.
    ForeignOrigin,
    /// The visitor has not signed in.
    NoAccount,
    /// The request names another account, or has a wrong secret key.
    WrongAccount,
    /// No broker has answered, so the module `logins` could not check the visitor's account.
    Unverified,
}

pub(super) struct BasicCredentials {
    pub(super) access_key: String,
    pub(super) secret_key: String,
}

pub(super) fn basic_credentials(request: &Request) -> Result<BasicCredentials, Refusal> {
    let header = single_header(request, "Authorization").ok_or(Refusal::NoAccount)?;
    let decode = || {
        let bytes = STANDARD.decode(header.strip_prefix("Basic ")?).ok()?;
        let (access, secret) = str::from_utf8(&bytes).ok()?.split_once(':')?;
        Some(BasicCredentials {
            access_key: access.to_owned(),
            secret_key: secret.to_owned(),
        })
    };
    decode().ok_or(Refusal::WrongAccount)
}

/// The value of a header that occurs exactly once.
fn single_header<'r>(request: &'r Request, name: &str) -> Option<&'r str> {
    let mut all = http::header_values(request, name);
    let first = all.next()?;
    all.next().is_none().then_some(first)
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

impl Guard {
    pub(super) fn check(&self, request: &Request) -> Result<(), Refusal> {
        let host = single_header(request, "Host").filter(|host| self.is_allowed_host(host));
        let host = host.ok_or(Refusal::ForeignHost)?;
        // Browsers always send `Origin` when they post a form. Other programs send none, and skip this check.
        let is_read_only = http::only_reads(request);
        if !is_read_only && http::header_values(request, "Origin").next().is_some() {
            let origin =
                single_header(request, "Origin").and_then(|origin| origin.split_once("://"));
            // Also accept the proxy's name as the origin: a proxy may put the console's own address into `Host`, or
            // leave out its port.
            let is_proxy = |origin_host| {
                self.proxy_name
                    .as_ref()
                    .is_some_and(|proxy| proxy.eq_ignore_ascii_case(without_port(origin_host)))
            };
            if !origin.is_some_and(|(_, origin_host)| {
                origin_host.eq_ignore_ascii_case(host) || is_proxy(origin_host)
            }) {
                return Err(Refusal::ForeignOrigin);
            }
        }
        let Some(account) = &self.account else {
            return Ok(());
        };
        let keys = basic_credentials(request)?;
        let is_valid = account.are(&keys.access_key, &keys.secret_key);
        is_valid.then_some(()).ok_or(Refusal::WrongAccount)
    }

    /// Whether a `Host` header names this console. The port is ignored, because a tunnel may change it.
    fn is_allowed_host(&self, host: &str) -> bool {
        let name = without_port(host);
        let bare_ipv6 = name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'));
        match bare_ipv6.unwrap_or(name).parse::<IpAddr>() {
            Ok(address) => address.is_loopback() || self.is_exposed,
            Err(_) => {
                let proxy_name = self.proxy_name.as_deref();
                std::iter::once("localhost")
                    .chain(proxy_name)
                    .any(|allowed| allowed.eq_ignore_ascii_case(name))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard() -> Guard {
        Guard {
            is_exposed: false,
            proxy_name: None,
            account: None,
        }
    }

    fn check_headers(guard: &Guard, headers: &[(&str, &str)]) -> Result<(), Refusal> {
        let mut request = Request::default();
        *request.method_mut() = ::http::Method::POST;
        for (name, value) in headers {
            request.headers_mut().append(
                name.parse::<::http::HeaderName>().unwrap(),
                value.parse().unwrap(),
            );
        }
        guard.check(&request)
    }

    #[test]
    fn only_requests_for_this_machine_are_answered() {
        for local in [
            "127.0.0.1:9877",
            "127.0.0.1",
            "localhost:8000",
            "LOCALHOST",
            "[::1]:9877",
        ] {
            assert_eq!(
                check_headers(&guard(), &[("Host", local)]),
                Ok(()),
                "{local}"
            );
        }
        for foreign in [
            "rebound.example:9877",
            "192.0.2.7:9877",
            "localhost.example",
            "127.0.0.1.example",
            "user@127.0.0.1:9877",
            "",
            "::",
        ] {
            let refused = Err(Refusal::ForeignHost);
            assert_eq!(
                check_headers(&guard(), &[("Host", foreign)]),
                refused,
                "{foreign}"
            );
        }
        assert_eq!(check_headers(&guard(), &[]), Err(Refusal::ForeignHost));
        let two = [("Host", "localhost"), ("Host", "rebound.example")];
        assert_eq!(check_headers(&guard(), &two), Err(Refusal::ForeignHost));
        let proxied = Guard {
            proxy_name: Some("mq.example".to_owned()),
            ..guard()
        };
        assert_eq!(check_headers(&proxied, &[("Host", "mq.example")]), Ok(()));
        let exposed = Guard {
            is_exposed: true,
            ..guard()
        };
        assert_eq!(
            check_headers(&exposed, &[("Host", "192.0.2.7:9877")]),
            Ok(())
        );
        let rebound = check_headers(&exposed, &[("Host", "rebound.example")]);
        assert_eq!(rebound, Err(Refusal::ForeignHost));
    }

    #[test]
    fn only_pages_of_this_console_can_change_something() {
        let from = |origin| {
            let headers = [("Host", "localhost:9877"), ("Origin", origin)];
            check_headers(&guard(), &headers)
        };
        assert_eq!(from("http://localhost:9877"), Ok(()));
        assert_eq!(from("https://localhost:9877"), Ok(()));
        for foreign in ["http://localhost:9878", "https://other.example", "null", ""] {
            assert_eq!(from(foreign), Err(Refusal::ForeignOrigin), "{foreign}");
        }
    }

    #[test]
    fn a_console_with_an_account_requires_it() {
        let guard = Guard {
            account: Some(Credentials::new("operator", "open:sesame")),
            ..guard()
        };
        let sign_in = |given: &str| {
            let headers = [("Host", "localhost"), ("Authorization", given)];
            check_headers(&guard, &headers)
        };
        let basic = |text: &str| format!("Basic {}", STANDARD.encode(text));
        assert_eq!(
            check_headers(&guard, &[("Host", "localhost")]),
            Err(Refusal::NoAccount)
        );
        assert_eq!(sign_in(&basic("operator:open:sesame")), Ok(()));
        for wrong in [
            basic("operator:open"),
            basic("other:open:sesame"),
            basic("operator"),
            "Basic !".to_owned(),
            "Bearer operator:open:sesame".to_owned(),
        ] {
            assert_eq!(sign_in(&wrong), Err(Refusal::WrongAccount), "{wrong}");
        }
    }
}
