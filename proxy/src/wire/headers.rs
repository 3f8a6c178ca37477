//! The gRPC request headers that the proxy uses.

use std::time::Duration;

use http::{HeaderMap, HeaderValue};

/// Extracting the headers in one pass is cheaper than looking each up, and lets the `HeaderMap` be freed before a
/// long-running call starts to wait.
#[derive(Clone, Default)]
pub(crate) struct Headers {
    pub(crate) client_id: Header,
    pub(crate) request_id: Header,
    pub(crate) namespace: Header,
    pub(crate) language: Header,
    pub(crate) client_version: Header,
    pub(crate) date_time: Header,
    pub(crate) authorization: Header,
    pub(crate) timeout: Header,
    pub(crate) encoding: Header,
}

impl From<HeaderMap> for Headers {
    fn from(header_map: HeaderMap) -> Self {
        let mut headers = Self::default();
        for (name, value) in header_map {
            // `HeaderMap` yields no name for the second and later values of a repeated header. Ignore those values.
            let Some(name) = name else { continue };
            let header = match name.as_str() {
                "x-mq-client-id" => &mut headers.client_id,
                "x-mq-request-id" => &mut headers.request_id,
                "x-mq-namespace" => &mut headers.namespace,
                "x-mq-language" => &mut headers.language,
                "x-mq-client-version" => &mut headers.client_version,
                "x-mq-date-time" => &mut headers.date_time,
                "authorization" => &mut headers.authorization,
                "grpc-timeout" => &mut headers.timeout,
                "grpc-encoding" => &mut headers.encoding,
                _ => continue,
            };
            header.0 = Some(value);
        }
        headers
    }
}

#[derive(Clone, Default)]
pub(crate) struct Header(Option<HeaderValue>);

impl Header {
    /// The trimmed value. Empty if the header is missing or not UTF-8.
    pub(crate) fn text(&self) -> &str {
        let Some(value) = &self.0 else { return "" };
        str::from_utf8(value.as_bytes()).unwrap_or_default().trim()
    }
}

/// Returns `(access key, signature)` from an `authorization` header of this form:
///
/// `MQv2-HMAC-SHA1 Credential=KEY/…, SignedHeaders=x-mq-date-time, Signature=HEX`
pub(crate) fn parse_credential(authorization: &str) -> Option<(&str, &str)> {
    let (_, parts) = authorization.split_once(' ')?;
    let part = |name: &str| {
        parts
            .split(',')
            .find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
    };
    // Treat an empty key as no credential: the Python SDK sends one when no account is configured.
    let key = part("Credential")?
        .split('/')
        .next()
        .filter(|key| !key.is_empty())?;
    Some((key, part("Signature").unwrap_or_default()))
}

/// Parses the value of `grpc-timeout`.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_value_of_a_header_counts_and_one_that_is_no_text_is_empty() {
        let mut all = HeaderMap::new();
        all.append("x-mq-client-id", HeaderValue::from_static(" first "));
        all.append("x-mq-client-id", HeaderValue::from_static("second"));
        all.append("x-mq-namespace", HeaderValue::from_bytes(b"\xFF").unwrap());
        let headers = Headers::from(all);
        assert_eq!(headers.client_id.text(), "first");
        assert_eq!(headers.namespace.text(), "");
        assert_eq!(headers.language.text(), "");
    }

    #[test]
    fn credentials_are_read_as_each_sdk_writes_them() {
        let header_with = |credential| {
            format!(
                "MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature=AB"
            )
        };
        assert_eq!(parse_credential(&header_with("key")), Some(("key", "AB")));
        assert_eq!(
            parse_credential(&header_with("key=/region/Rocketmq")),
            Some(("key=", "AB"))
        );
        assert_eq!(parse_credential(&header_with("")), None);
        assert_eq!(parse_credential("Credential=key"), None);
    }

    #[test]
    fn time_outs_are_read_in_every_unit_and_nonsense_is_none() {
        assert_eq!(
            parse_timeout("2999871u"),
            Some(Duration::from_micros(2_999_871))
        );
        assert_eq!(
            parse_timeout("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        for text in ["", "S", "3", "-3S", "3é"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
