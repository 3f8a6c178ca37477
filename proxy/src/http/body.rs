//! Reads the body of an HTTP request, within limits of size, time and memory.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tokio::time::timeout;

use crate::calls::context::Context;
use crate::calls::dispatch::MAX_REQUEST_BYTES;
use crate::http::error::{Error, ErrorName, Result};
use crate::wire::memory::RequestCharge;

/// The length that the request has announced, or 0.
pub(super) fn announced_len(body: &Incoming) -> usize {
    usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX)
}

/// Reads the whole body. Memory is charged as the bytes arrive, not in advance for the announced length.
pub(crate) async fn read(
    context: &Context,
    body: &mut Incoming,
    max_len: usize,
) -> Result<(Bytes, RequestCharge)> {
    let too_large = || {
        let message = format!(
            "the request's body has more than {max_len} bytes: send less at once. For sends, maxMessageSize sets the \
             limit"
        );
        Error::new(ErrorName::TooLarge, message)
    };
    // Refuse before the first read, at which hyper would answer `Expect: 100-continue` by asking for the body.
    if announced_len(body) > max_len {
        return Err(too_large());
    }
    let reading = async {
        let mut charge = context.memory.new_request();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                Error::invalid(format!("the request's body is incomplete: {error}"))
            })?;
            let part = frame.into_data().unwrap_or_default();
            if bytes.len() + part.len() > max_len {
                return Err(too_large());
            }
            charge.add(part.len())?;
            bytes.extend_from_slice(&part);
        }
        bytes.shrink_to_fit();
        Ok((bytes.into(), charge))
    };
    let limit = context.timings.request_read_timeout;
    timeout(limit, reading).await.unwrap_or_else(|_| {
        let message = format!(
            "the request's body has not arrived within {limit:?}: check its Content-Length"
        );
        Err(Error::new(ErrorName::RequestTimeout, message))
    })
}

/// For a route whose parameters are all in the URL. Some libraries send `{}` with any POST.
pub(super) async fn read_empty(context: &Context, body: &mut Incoming) -> Result<RequestCharge> {
    let (body, charge) = read(context, body, MAX_REQUEST_BYTES).await?;
    if !matches!(body.trim_ascii(), b"" | b"{}") {
        return Err(Error::invalid(
            "this route takes no body: give any parameters in the URL, as in receive?max=10",
        ));
    }
    Ok(charge)
}

/// Parses a JSON body. The error message shows `example` as a valid body.
pub(super) fn parse_json<T: DeserializeOwned>(
    body: &[u8],
    example: &str,
) -> std::result::Result<T, String> {
    // Some editors begin a file with a byte order mark.
    let json = body.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(json).map_err(|error| {
        format!(
            "the body must be JSON in UTF-8, such as {example}: {:.400}",
            error.to_string()
        )
    })
}

/// A JSON array of at most `N` items. Parsing stops at the first surplus item, because an item can take a hundred times
/// more memory than its JSON.
pub(crate) struct AtMost<T, const N: usize>(pub(crate) Vec<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for AtMost<T, N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_seq(AtMostVisitor(PhantomData))
    }
}

struct AtMostVisitor<T, const N: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for AtMostVisitor<T, N> {
    type Value = AtMost<T, N>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "an array of at most {N} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(
        self,
        mut array: A,
    ) -> std::result::Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = array.next_element()? {
            if items.len() == N {
                return Err(de::Error::invalid_length(N + 1, &self));
            }
            items.push(item);
        }
        Ok(AtMost(items))
    }
}
