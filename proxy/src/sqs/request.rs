//! One request of SQS: its body, who has signed it, and the session in which it runs.

use std::fmt::Write;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::request::Parts;
use minimq_common::sqs::{Error, ErrorCode, QueueName, Result};
use minimq_protocol::Language;
use minimq_protocol::wire::aws_signature::{self, ALGORITHM, SCOPE_SUFFIX, TARGET_HEADER};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::calls::call::{Call, MissingTopic};
use crate::calls::link::ConnectionContext;
use crate::http::caller::Peer;
use crate::sessions::member::{Identity, Member};
use crate::wire::memory::RequestCharge;
use crate::wire::signature::{Signature, Signed};

/// The region in the ARNs that an unsigned request gets.
const DEFAULT_REGION: &str = "us-east-1";
/// For the access key and the scope together, and for the host. Brokers get the former, and each listed URL repeats the
/// latter.
const MAX_NAME_BYTES: usize = 512;
const MAX_SIGNED_HEADERS: usize = 100;
const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(super) struct Request<'c> {
    pub(super) connection: &'c ConnectionContext,
    pub(super) peer: Peer,
    pub(super) body: Bytes,
    pub(super) charge: RequestCharge,
    /// The host and port that the client has dialled.
    host: String,
    credential: Option<Credential>,
    /// The call that the action has opened.
    pub(super) call: Option<Call>,
    /// The queue whose settings the action has taken from the cache, without a check of the caller's rights.
    pub(super) unchecked_queue: Option<QueueName>,
}

struct Credential {
    access_key: String,
    region: String,
    canonical_request: String,
    signature: Signature,
}

impl<'c> Request<'c> {
    /// `authority` stands for the header `Host` in HTTP/2.
    pub(super) fn new(
        connection: &'c ConnectionContext,
        peer: Peer,
        authority: Option<&str>,
        head: &Parts,
        (body, charge): (Bytes, RequestCharge),
    ) -> Result<Self> {
        let host = text_of(head, HOST.as_str())
            .or(authority)
            .filter(|host| host.len() <= MAX_NAME_BYTES);
        let host = host.ok_or_else(|| {
            Error::invalid("the request needs the header Host, with a host and a port")
        })?;
        let credential = head.headers.contains_key(AUTHORIZATION).then(|| {
            Credential::of(head, host, &body).ok_or_else(|| {
                ErrorCode::IncompleteSignature.because(format!(
                    "sign the request with {ALGORITHM} for the service sqs, and include the headers Host, X-Amz-Date \
                     and X-Amz-Target"
                ))
            })
        });
        Ok(Self {
            credential: credential.transpose()?,
            host: host.to_owned(),
            connection,
            peer,
            body,
            charge,
            call: None,
            unchecked_queue: None,
        })
    }

    /// Opens the session that all requests of this user and address share.
    pub(super) fn open_call(&mut self) -> Result<Call> {
        self.open(format!("{}@sqs", self.peer.address.ip()))
    }

    /// Like `open_call`, for a member of the queue's group.
    pub(super) fn open_consumer_call(&mut self, queue: &QueueName) -> Result<Call> {
        self.open(format!("{}@sqs-{}", self.peer.address.ip(), queue.topic()))
    }

    fn open(&mut self, client_id: String) -> Result<Call> {
        let credential = self.credential.as_ref();
        let identity = Identity {
            client_id,
            access_key: credential.map(|credential| credential.access_key.clone()),
        };
        let new_member = || Member::new(&identity, Language::Http, "sqs".to_owned());
        let session = self
            .connection
            .context
            .sessions
            .open(&identity, new_member)?;
        let signature = credential.map(|credential| credential.signature.clone());
        let call = Call::for_http(self.connection, session, signature, MissingTopic::Refuse);
        Ok(self.call.insert(call).clone())
    }

    pub(super) fn url_of(&self, queue: &QueueName) -> String {
        let scheme = if self.peer.is_encrypted {
            "https"
        } else {
            "http"
        };
        queue.url(&format!("{scheme}://{}", self.host))
    }

    pub(super) fn region(&self) -> &str {
        self.credential
            .as_ref()
            .map_or(DEFAULT_REGION, |credential| &credential.region)
    }

    /// `None` if the request is not signed.
    pub(super) fn canonical_form(&self) -> Option<&str> {
        Some(&self.credential.as_ref()?.canonical_request)
    }
}

impl Credential {
    /// Reads `AWS4-HMAC-SHA256 Credential=KEY/DAY/REGION/sqs/aws4_request, SignedHeaders=A;B, Signature=HEX`.
    fn of(head: &Parts, host: &str, body: &[u8]) -> Option<Self> {
        let fields = text_of(head, AUTHORIZATION.as_str())?.strip_prefix(ALGORITHM)?;
        let field = |name: &str| {
            fields
                .split(',')
                .find_map(|field| field.trim().strip_prefix(name))
        };
        // Brokers write the access key to their audit log.
        let is_plain =
            |text: &&str| text.len() <= MAX_NAME_BYTES && !text.contains(char::is_control);
        let key_and_scope = field("Credential=").filter(is_plain)?;
        let (key_and_day, region) = key_and_scope.strip_suffix(SCOPE_SUFFIX)?.rsplit_once('/')?;
        let (access_key, _day) = key_and_day.rsplit_once('/')?;
        let scope = &key_and_scope[access_key.len() + 1..];
        let canonical_request = canonical_request(head, host, field("SignedHeaders=")?, body)?;
        let time = text_of(head, "x-amz-date").filter(is_plain)?;
        Some(Self {
            access_key: access_key.to_owned(),
            region: region.to_owned(),
            signature: Signature {
                of: Signed::AwsText(aws_signature::text_to_sign(time, scope, &canonical_request)),
                hex: field("Signature=").filter(is_plain)?.to_owned(),
            },
            canonical_request,
        })
    }
}

/// `None` if a signed header is missing, or if the signature does not cover the action. Several actions take the same
/// body, so one could then be replayed as another.
fn canonical_request(
    head: &Parts,
    host: &str,
    signed_headers: &str,
    body: &[u8],
) -> Option<String> {
    let names = || signed_headers.split(';');
    // A name that was listed many times would multiply its value.
    let is_ascending = names().is_sorted_by(|first, second| first < second);
    if !is_ascending
        || names().count() > MAX_SIGNED_HEADERS
        || names().all(|name| name != TARGET_HEADER)
    {
        return None;
    }
    let path = utf8_percent_encode(head.uri.path(), ESCAPED_IN_PATH);
    let mut text = String::with_capacity(512);
    write!(
        text,
        "{}\n{path}\n{}\n",
        head.method,
        head.uri.query().unwrap_or_default()
    )
    .ok()?;
    for name in names() {
        let value = if name == HOST {
            host
        } else {
            text_of(head, name)?
        };
        text.extend([name, ":"]);
        for (index, word) in value.split_ascii_whitespace().enumerate() {
            text.extend([if index == 0 { "" } else { " " }, word]);
        }
        text.push('\n');
    }
    text.extend(["\n", signed_headers, "\n", &aws_signature::hash(body)]);
    Some(text)
}

fn text_of<'h>(head: &'h Parts, name: &str) -> Option<&'h str> {
    str::from_utf8(head.headers.get(name)?.as_bytes()).ok()
}
