//! Who makes an HTTP request, and the session in which it runs.
//!
//! Many HTTP clients connect anew for each request. So all requests of one account, address, group and worker share a
//! session, and with it the connections to the brokers. Sharing a session grants no rights, because each request to a
//! broker is signed with the credentials of its own HTTP request.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use minimq_common::clock::Clock;
use minimq_protocol::Language;
use minimq_protocol::wire::signature::sign_date;
use tokio::time::Instant;

use crate::calls::call::{Call, MissingTopic};
use crate::calls::link::ConnectionContext;
use crate::http::error::{Error, ErrorName, Result};
use crate::http::query::Query;
use crate::sessions::member::{Identity, Member};
use crate::wire::signature::{Signature, Signed};

/// With the longest address and group, a client id then stays within its 255 bytes.
const MAX_WORKER_LEN: usize = 64;

#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    pub(crate) is_encrypted: bool,
}

/// The name that a worker gives itself. It ends up in logs and in suggested commands, so it has only plain characters.
fn worker_name(query: &mut Query) -> Result<Option<String>> {
    let expected = format_args!("at most {MAX_WORKER_LEN} characters of a-zA-Z0-9_.:-");
    query.parsed("worker", expected, |name| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.:-".contains(&byte);
        (name.len() <= MAX_WORKER_LEN && name.bytes().all(is_plain)).then(|| name.to_owned())
    })
}

/// Reads the request's credentials, and opens its session. `group` is empty unless a worker is calling.
pub(super) fn begin_call(
    connection: &ConnectionContext,
    peer: Peer,
    headers: &HeaderMap,
    group: &str,
    query: &mut Query,
) -> Result<Call> {
    let context = &connection.context;
    let host = peer.address.ip();
    let mut access_key = None;
    let mut signature = None;
    if let Some(authorization) = headers.get(AUTHORIZATION) {
        if !(peer.is_encrypted || host.is_loopback() || context.config.grpc.http_plain_passwords) {
            return Err(Error::new(
                ErrorName::Forbidden,
                "a password from another machine needs TLS: use https://. If a balancer ends TLS, set \
                 httpAllowPasswordsWithoutTls=true",
            ));
        }
        let (user, password) = parse_basic(authorization.as_bytes()).ok_or_else(|| {
            Error::new(
                ErrorName::Unauthenticated,
                "the header Authorization must have the scheme Basic, with user and password in UTF-8, as `curl -u USER:PASSWORD` sends it",
            )
        })?;
        let date = Clock::system().now_ms().to_string();
        access_key = Some(user);
        signature = Some(Signature {
            hex: sign_date(&password, &date),
            of: Signed::Date(date),
        });
    }
    let identity = Identity {
        client_id: match group {
            "" => format!("{host}@http"),
            _ => match worker_name(query)? {
                Some(worker) => format!("{host}@http-{group}@{worker}"),
                None => format!("{host}@http-{group}"),
            },
        },
        access_key,
    };
    let session = context.sessions.open(&identity, || {
        Member::new(&identity, Language::Http, "v1".to_owned())
    })?;
    Ok(Call::for_http(
        connection,
        session,
        signature,
        MissingTopic::Create,
    ))
}

/// Returns the user and the password.
fn parse_basic(authorization: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = str::from_utf8(authorization).ok()?.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    // Refuse control characters, because brokers write the name to their audit log.
    (scheme.eq_ignore_ascii_case("basic") && !user.contains(char::is_control))
        .then(|| (user.to_owned(), password.to_owned()))
}

/// Called after a broker has allowed a request. Keeps the session alive, and from time to time renews the client's
/// registration at the brokers, as an SDK's heartbeats would.
pub(crate) fn keep_session(call: &Call) {
    let context = &call.context;
    context.sessions.linger(call.session.clone());
    let mut activity = call.session.member.activity.lock();
    let last_renewal = activity.renewed.get_or_insert_with(Instant::now);
    if last_renewal.elapsed() < context.timings.http_heartbeat {
        return;
    }
    *last_renewal = Instant::now();
    // Forget the published topics. The next send to each topic then registers again, and so fetches the topic's current
    // settings.
    activity.published.clear();
    if activity.group.is_some() {
        let call = call.with_timeout(context.timings.short_timeout);
        tokio::spawn(async move { call.send_heartbeat().await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_have_any_character_and_a_user_no_line_break() {
        let parse = |scheme: &str, text: &str| {
            parse_basic(format!("{scheme} {}", STANDARD.encode(text)).as_bytes())
        };
        let account = Some(("app".to_owned(), "ü: x".to_owned()));
        assert_eq!(parse("Basic", "app:ü: x"), account);
        assert_eq!(parse("basic", "app:ü: x"), account);
        assert_eq!(parse("Bearer", "app:x"), None);
        assert_eq!(parse("Basic", "app"), None);
        assert_eq!(parse("Basic", "a\nb:x"), None);
    }
}
